#!/usr/bin/env bash
# Leader election with the v3 API. Each candidate adds a key that is named after its lease, and
# keeps renewing that lease. The owner of the oldest key leads. v3.py shows how a candidate waits.
set -euo pipefail
export ETCDCTL_API=3

# The oldest key has the lowest create revision.
leader() {
    etcdctl get --prefix --sort-by=CREATE --limit=1 --print-value-only /election/db/
}

lease_a=$(etcdctl lease grant 60 | cut -d ' ' -f 2)
lease_b=$(etcdctl lease grant 60 | cut -d ' ' -f 2)
etcdctl put --lease="$lease_a" "/election/db/$lease_a" host-a > /dev/null
etcdctl put --lease="$lease_b" "/election/db/$lease_b" host-b > /dev/null
echo "$(leader) leads"

# host-a resigns.
etcdctl lease revoke "$lease_a" > /dev/null
echo "$(leader) leads"

etcdctl lease revoke "$lease_b" > /dev/null
