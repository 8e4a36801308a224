#!/usr/bin/env bash
# A lock with the v2 API. The client that creates the key holds the lock until the key is deleted or
# expires. The key's modifiedIndex can serve as a fencing token.
set -euo pipefail
export ETCDCTL_API=2

# `mk` creates a key only if it does not exist. Its error shows the store's index in brackets.
take() {
    local output
    if output=$(etcdctl mk --ttl 60 /locks/backup "$1" 2>&1); then
        echo "$1 takes the lock"
    elif [[ $output =~ 'Key already exists'.*\[([0-9]+)\] ]]; then
        index=${BASH_REMATCH[1]}
        echo "$1 must wait"
    else
        echo "$output" >&2
        exit 1
    fi
}

# Compares the value, so that a client cannot release another client's lock.
release() {
    etcdctl rm --with-value "$1" /locks/backup > /dev/null
}

take host-a
take host-b
release host-a

# host-b watches after the index of its failed attempt, so it cannot miss a release. It then tries
# again. A real client repeats this until it succeeds.
etcdctl watch --after-index "$index" /locks/backup > /dev/null
take host-b
release host-b
