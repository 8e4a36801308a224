#!/usr/bin/env bash
# Leader election with the v2 API. Each candidate adds a key with a TTL to a queue, and keeps
# renewing it. The owner of the oldest key leads. v2.py shows how a candidate waits.
set -euo pipefail
export ETCDCTL_API=2
endpoints=${ETCDCTL_ENDPOINTS:-http://127.0.0.1:2379}
keys=${endpoints%%,*}/v2/keys

# Prints the candidate's key. POST creates keys with increasing names.
candidate() {
    curl -fsS -X POST "$keys/election/db" -d ttl=60 -d value="$1" |
        sed 's/.*"key":"\([^"]*\)".*/\1/'
}

leader() {
    etcdctl get "$(etcdctl ls --sort /election/db | sed -n 1p)"
}

key_a=$(candidate host-a)
key_b=$(candidate host-b)
echo "$(leader) leads"

# host-a resigns.
etcdctl rm "$key_a" > /dev/null
echo "$(leader) leads"

etcdctl rm "$key_b" > /dev/null
