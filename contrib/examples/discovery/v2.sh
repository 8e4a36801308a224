#!/usr/bin/env bash
# Discovery with the v2 API: note the store's index, list the services, and watch after that index.
set -euo pipefail
export ETCDCTL_API=2
endpoints=${ETCDCTL_ENDPOINTS:-http://127.0.0.1:2379}
keys=${endpoints%%,*}/v2/keys

etcdctl set /services/web/web-1 10.0.0.1:8080 > /dev/null

# The index is read first, so a change between the two reads is seen twice instead of never.
index=$(curl -sS -D - -o /dev/null "$keys/services/web" | tr -d '\r' |
    sed -n 's/^X-Etcd-Index: //p')
for key in $(etcdctl ls --sort /services/web); do
    echo "listed $key at $(etcdctl get "$key")"
done

# This service registers before the watch starts, and the watch still reports it.
etcdctl set /services/web/web-2 10.0.0.2:8080 > /dev/null

# The watch prints "[ACTION] KEY" and the value. With --forever, it continues after one change.
change=$(etcdctl watch --after-index "$index" --recursive /services/web)
{ read -r _ key; read -r address; } <<< "$change"
echo "watched $key at $address"

etcdctl rm /services/web/web-1 > /dev/null
etcdctl rm /services/web/web-2 > /dev/null
