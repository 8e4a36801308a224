#!/usr/bin/env bash
# Service registration with the v3 API.
#
# A service attaches its keys to a lease. One renewal covers all of them, and they expire together.
set -euo pipefail
export ETCDCTL_API=3

addresses() {
    etcdctl get --prefix --print-value-only /services/web/
}

# web-1 renews its lease. Without --once, keep-alive renews it until you stop it.
lease=$(etcdctl lease grant 60 | cut -d ' ' -f 2)
etcdctl put --lease="$lease" /services/web/web-1 10.0.0.1:8080 > /dev/null
etcdctl lease keep-alive --once "$lease" > /dev/null

# web-2 never renews its lease, as if it had crashed.
abandoned=$(etcdctl lease grant 3 | cut -d ' ' -f 2)
etcdctl put --lease="$abandoned" /services/web/web-2 10.0.0.2:8080 > /dev/null
while [[ $(addresses) == *10.0.0.2:8080* ]]; do
    sleep 0.5
done
echo "after web-2 expires: [$(addresses)]"

# On a graceful shutdown, a service revokes its lease, which deletes its keys immediately.
etcdctl lease revoke "$lease" > /dev/null
echo "after web-1 stops: [$(addresses)]"
