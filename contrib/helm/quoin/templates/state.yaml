{{- /* Records what the next upgrade needs to know about this one. */ -}}
{{- include "quoin.checkValues" . }}
{{- $name := include "quoin.name" . }}
{{- $previous := (lookup "v1" "ConfigMap" .Release.Namespace $name).data | default dict }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- if and $previous $live }}
{{- include "quoin.checkUpgrade" (dict "root" . "previous" $previous "live" $live) }}
{{- end }}
{{- $state := .Values.clusterState }}
{{- if eq $state "auto" }}
{{- /* An upgrade may be the fix for an install whose pods have never started. */}}
{{- $isUnfounded := and (eq (get $previous "clusterState") "new")
  (not (dig "status" "readyReplicas" 0 $live)) }}
{{- $isRestored := or .Values.restore.from .Values.restore.snapshot }}
{{- $isFresh := and .Release.IsInstall (not (include "quoin.existingClaims" .)) }}
{{- $state = ternary "new" "existing" (and (or $isFresh $isUnfounded) (not $isRestored)) }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "quoin.metadata" (list . "") | nindent 2 }}
data:
  clusterState: {{ $state }}
  voters: {{ include "quoin.voters" . | quote }}
  peerTls: {{ .Values.tls.peer.source }}
  clusterDomain: {{ quote .Values.clusterDomain }}
  auth: {{ quote .Values.auth.enabled }}
