#!/usr/bin/env bash
# Discovery with the v3 API: list the services at one revision, and watch from the next.
set -euo pipefail
export ETCDCTL_API=3

etcdctl put /services/web/web-1 10.0.0.1:8080 > /dev/null

revision=$(etcdctl get --prefix /services/web/ -w json | sed 's/.*"revision":\([0-9]*\).*/\1/')
etcdctl get --prefix --rev="$revision" /services/web/ | while read -r key && read -r address; do
    echo "listed $key at $address"
done

# This service registers before the watch starts, and the watch still reports it.
etcdctl put /services/web/web-2 10.0.0.2:8080 > /dev/null

# An event has three lines: PUT or DELETE, the key and the value. A real client keeps reading.
exec 3< <(exec etcdctl watch --prefix --rev=$((revision + 1)) /services/web/)
watcher=$!
{ read -r _; read -r key; read -r address; } <&3
kill "$watcher"
echo "watched $key at $address"

etcdctl del /services/web/web-1 > /dev/null
etcdctl del /services/web/web-2 > /dev/null
