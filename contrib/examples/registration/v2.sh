#!/usr/bin/env bash
# Service registration with the v2 API, in which the TTL belongs to the key.
set -euo pipefail
export ETCDCTL_API=2
endpoints=${ETCDCTL_ENDPOINTS:-http://127.0.0.1:2379}
keys=${endpoints%%,*}/v2/keys

addresses() {
    for key in $(etcdctl ls --sort /services/web); do
        etcdctl get "$key"
    done
}

# web-1 renews its key. `refresh` does that without notifying watchers. With `prevExist`, the
# renewal fails if the key has expired, and the service must then register again.
etcdctl set --ttl 60 /services/web/web-1 10.0.0.1:8080 > /dev/null
curl -fsS -X PUT "$keys/services/web/web-1" -d ttl=60 -d refresh=true -d prevExist=true > /dev/null

# web-2 never renews its key, as if it had crashed.
etcdctl set --ttl 1 /services/web/web-2 10.0.0.2:8080 > /dev/null
while etcdctl get /services/web/web-2 &> /dev/null; do
    sleep 0.5
done
echo "after web-2 expires: [$(addresses)]"

# On a graceful shutdown, a service deletes its key.
etcdctl rm /services/web/web-1 > /dev/null
echo "after web-1 stops: [$(addresses)]"
