{{/* Resolves clusterState=auto to new or existing. */}}
{{- define "quoin.clusterState" -}}
{{- if eq .Values.clusterState "auto" -}}
  {{- $name := include "quoin.name" . -}}
  {{- $record := lookup "v1" "ConfigMap" .Release.Namespace $name -}}
  {{- $previous := dig "data" "clusterState" "" $record -}}
  {{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
  {{- /* An upgrade may be the fix for an install whose pods have never started. */ -}}
  {{- $founded := lookup "v1" "ConfigMap" .Release.Namespace (print $name "-founded") -}}
  {{- $hasRun := or $founded (dig "status" "readyReplicas" 0 $live) -}}
  {{- $isUnfounded := and (eq $previous "new") (not $hasRun) -}}
  {{- $isRestored := or .Values.restore.from .Values.restore.snapshot -}}
  {{- $isFresh := and .Release.IsInstall (not (include "quoin.existingClaims" .)) -}}
  {{- ternary "new" "existing" (and (or $isFresh $isUnfounded) (not $isRestored)) -}}
{{- else -}}
  {{- .Values.clusterState -}}
{{- end -}}
{{- end -}}

{{/* Is empty under `helm template`, whose users apply hooks at other times than Helm does. */}}
{{- define "quoin.isLive" -}}
{{- if lookup "v1" "PersistentVolumeClaim" .Release.Namespace "" }}true{{ end -}}
{{- end -}}

{{/* Is not empty if this revision waits for the founding, and then forbids another. */}}
{{- define "quoin.recordsFounding" -}}
{{- $client := .Values.tls.client -}}
{{- $lacksCertificate := and $client.requireCertificate (eq $client.source "existingSecret") -}}
{{- $isNew := and (eq .Values.clusterState "auto") (eq (include "quoin.clusterState" .) "new") -}}
{{- if and $isNew (not $lacksCertificate) }}{{ include "quoin.isLive" . }}{{ end -}}
{{- end -}}
