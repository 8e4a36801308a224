#!/usr/bin/env bash
# Reads a v3 key over HTTP. Each RPC has a path under /v3/, and byte fields are base64-encoded.
set -euo pipefail
export ETCDCTL_API=3
endpoints=${ETCDCTL_ENDPOINTS:-http://127.0.0.1:2379}

etcdctl put /services/web/web-1 10.0.0.1:8080 > /dev/null

key=$(printf /services/web/web-1 | base64)
curl -sS "${endpoints%%,*}/v3/kv/range" -d "{\"key\":\"$key\"}"
echo

etcdctl del /services/web/web-1 > /dev/null
