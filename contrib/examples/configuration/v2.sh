#!/usr/bin/env bash
# Configuration with live reload, with the v2 API: read a setting, and run a command on each change.
set -euo pipefail
export ETCDCTL_API=2
endpoints=${ETCDCTL_ENDPOINTS:-http://127.0.0.1:2379}
keys=${endpoints%%,*}/v2/keys
key=/config/app/log-level

etcdctl set "$key" info > /dev/null

# The index is read first, so a change between the two reads is seen twice instead of never.
index=$(curl -sS -D - -o /dev/null "$keys/config/app" | tr -d '\r' | sed -n 's/^X-Etcd-Index: //p')
echo "start: $key is $(etcdctl get "$key")"

etcdctl set "$key" debug > /dev/null

# A real command would rewrite a file, and signal the service with `kill -HUP`.
# shellcheck disable=SC2016  # The command's own shell expands the variables.
reload='echo "reload: $ETCD_WATCH_KEY is $ETCD_WATCH_VALUE"'
exec 3< <(exec etcdctl exec-watch --after-index "$index" --recursive /config/app -- sh -c "$reload")
watcher=$!

grep -m 1 '^reload:' <&3
kill "$watcher"

etcdctl rm "$key" > /dev/null
