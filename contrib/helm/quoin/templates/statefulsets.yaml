{{- include "quoin.defaultClientTls" . -}}
{{- $members := dict "root" . "role" "member" "suffix" "" "count" .Values.replicaCount }}
{{ include "quoin.servers" $members }}
{{- with .Values.readReplicas.count }}
---
{{ include "quoin.servers" (dict "root" $ "role" "replica" "suffix" "-replica" "count" .) }}
{{- end }}
