{{- if and .Values.auth.enabled (not .Values.auth.existingSecret) }}
{{- $name := print (include "quoin.name" .) "-auth" }}
{{- $stored := dig "data" "password" "" (lookup "v1" "Secret" .Release.Namespace $name) | b64dec }}
{{- $record := lookup "v1" "ConfigMap" .Release.Namespace (include "quoin.name" .) }}
{{- $mayHaveCluster := or (and .Release.IsUpgrade $record) (include "quoin.existingClaims" .) }}
{{- if and $mayHaveCluster (not $stored) (not .Values.auth.rootPassword) }}
{{- fail (print "the Secret " $name " is missing, and the volumes may hold a cluster, which would "
  "not accept a new password; give its root password in auth.existingSecret or auth.rootPassword, "
  "or set auth.enabled=false if it has none. If no pod has ever run, give any password there, or "
  "uninstall and delete the claims") }}
{{- end }}
{{- $password := .Values.auth.rootPassword | default $stored | default (randAlphaNum 32) }}
{{- if and $stored (ne $password $stored) }}
{{- fail (print "auth.rootPassword differs from the Secret " $name ", and Helm cannot change the "
  "password; run `etcdctl user passwd root`, and replace auth.rootPassword with "
  "auth.existingSecret") }}
{{- end }}
{{ include "quoin.keptSecret" (list . "-auth" "Opaque") }}
data:
  password: {{ b64enc $password | quote }}
{{- end }}
