#!/usr/bin/env bash
# Configuration with live reload, with the v3 API: read a setting, and run a command on each change.
set -euo pipefail
export ETCDCTL_API=3
key=/config/app/log-level

etcdctl put "$key" info > /dev/null

revision=$(etcdctl get "$key" -w json | sed 's/.*"revision":\([0-9]*\).*/\1/')
echo "start: $key is $(etcdctl get --rev="$revision" --print-value-only "$key")"

etcdctl put "$key" debug > /dev/null

# A real command would rewrite a file, and signal the service with `kill -HUP`.
# shellcheck disable=SC2016  # The command's own shell expands the variables.
reload='echo "reload: $ETCD_WATCH_KEY is $ETCD_WATCH_VALUE"'
exec 3< <(exec etcdctl watch --rev=$((revision + 1)) "$key" -- sh -c "$reload")
watcher=$!

# The watch also prints each event, and passes the key and the value in quotes.
grep -m 1 '^reload:' <&3 | tr -d '"'
kill "$watcher"

etcdctl del "$key" > /dev/null
