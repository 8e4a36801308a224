{{/* Resolves clusterState=auto to new or existing. */}}
{{- define "quoin.clusterState" -}}
{{- if eq .Values.clusterState "auto" -}}
  {{- $name := include "quoin.name" . -}}
  {{- $record := lookup "v1" "ConfigMap" .Release.Namespace $name -}}
  {{- $previous := dig "data" "clusterState" "" $record -}}
  {{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
  {{- /* An upgrade may be the fix for an install whose pods have never started. */ -}}
  {{- $isUnfounded := and (eq $previous "new") (not (dig "status" "readyReplicas" 0 $live)) -}}
  {{- $isRestored := or .Values.restore.from .Values.restore.snapshot -}}
  {{- $isFresh := and .Release.IsInstall (not (include "quoin.existingClaims" .)) -}}
  {{- ternary "new" "existing" (and (or $isFresh $isUnfounded) (not $isRestored)) -}}
{{- else -}}
  {{- .Values.clusterState -}}
{{- end -}}
{{- end -}}
