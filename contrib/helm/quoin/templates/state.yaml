{{- /* Records what the next upgrade needs to know about this one. */ -}}
{{- include "quoin.checkValues" . }}
{{- include "quoin.checkName" . }}
{{- $name := include "quoin.name" . }}
{{- $previous := (lookup "v1" "ConfigMap" .Release.Namespace $name).data | default dict }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- if and $previous $live }}
{{- include "quoin.checkUpgrade" (dict "root" . "previous" $previous "live" $live) }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "quoin.metadata" (list . "") | nindent 2 }}
data:
  clusterState: {{ include "quoin.clusterState" . }}
  voters: {{ include "quoin.voters" . | quote }}
  peerTls: {{ .Values.tls.peer.source }}
  clusterDomain: {{ quote .Values.clusterDomain }}
  auth: {{ quote .Values.auth.enabled }}
