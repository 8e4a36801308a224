#!/usr/bin/env bash
# A lock with the v3 API. The client that creates the key holds the lock until its lease is revoked
# or expires. The key's create revision can serve as a fencing token.
set -euo pipefail
export ETCDCTL_API=3

# Takes a name and a lease. Creates the key if it does not exist, and otherwise reads the holder.
take() {
    local result
    result=$(etcdctl txn <<EOF
create("/locks/backup") = "0"

put --lease=$2 /locks/backup $1

get /locks/backup

EOF
    )
    if [[ $result == SUCCESS* ]]; then
        echo "$1 takes the lock"
    else
        echo "$1 must wait"
    fi
}

lease_a=$(etcdctl lease grant 60 | cut -d ' ' -f 2)
lease_b=$(etcdctl lease grant 60 | cut -d ' ' -f 2)
take host-a "$lease_a"

# host-b notes the revision before its attempt, so that its watch cannot miss a release.
revision=$(etcdctl get /locks/backup -w json | sed 's/.*"revision":\([0-9]*\).*/\1/')
take host-b "$lease_b"

# host-a releases the lock.
etcdctl lease revoke "$lease_a" > /dev/null

# host-b waits for the deletion, and tries again. A real client repeats this until it succeeds.
exec 3< <(exec etcdctl watch --rev=$((revision + 1)) /locks/backup)
watcher=$!
grep -qx DELETE <&3
kill "$watcher"
take host-b "$lease_b"

etcdctl lease revoke "$lease_b" > /dev/null
