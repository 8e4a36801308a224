{{- include "quoin.defaultClientTls" . -}}
{{- /* Records what the next upgrade or install needs to know about this one. */ -}}
{{- include "quoin.checkValues" . }}
{{- include "quoin.checkName" . }}
{{- $name := include "quoin.name" . }}
{{- $previous := (lookup "v1" "ConfigMap" .Release.Namespace $name).data | default dict }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- if and $previous .Release.IsUpgrade }}
{{- /* The StatefulSet is missing in the upgrade that grows the volumes. */}}
{{- $replicas := $previous.replicas | default $previous.voters | int }}
{{- $live = $live | default (dict "spec" (dict "replicas" $replicas)) }}
{{- end }}
{{- if and $previous $live }}
{{- include "quoin.checkUpgrade" (dict "root" . "previous" $previous "live" $live) }}
{{- else if and $previous.persistence (include "quoin.isUnfounded" .) }}
{{- include "quoin.checkPendingClaims" (dict "root" . "previous" $previous) }}
{{- else if $previous }}
{{- include "quoin.checkReinstall" (dict "root" . "previous" $previous) }}
{{- end }}
{{- include "quoin.checkVolumes" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "quoin.metadata" (list . "") | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
data:
  clusterState: {{ include "quoin.clusterState" . }}
  voters: {{ include "quoin.voters" . | quote }}
  replicas: {{ quote .Values.replicaCount }}
  peerTls: {{ .Values.tls.peer.source }}
  clientTls: {{ .Values.tls.client.source }}
  clusterDomain: {{ quote .Values.clusterDomain }}
  auth: {{ quote .Values.auth.enabled }}
  persistence: {{ toJson .Values.persistence | quote }}
