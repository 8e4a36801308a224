{{/*
Two ConfigMaps decide whether blank pods may found a cluster. Both outlive the release, as its
volumes do.

- NAME holds clusterState. A rollback can turn it back to new.
- NAME-founded overrides it. Hooks create this record, so it belongs to no revision.

Existing claims may hold a cluster, unless NAME shows that their install never got that far.
*/}}

{{/* Resolves clusterState=auto to new or existing. */}}
{{- define "quoin.clusterState" -}}
{{- $isFresh := and .Release.IsInstall (not (include "quoin.existingClaims" .)) -}}
{{- if ne .Values.clusterState "auto" -}}
  {{- .Values.clusterState -}}
{{- else if or .Values.restore.from .Values.restore.snapshot -}}
  existing
{{- else if or $isFresh (include "quoin.isUnfounded" .) -}}
  new
{{- else -}}
  existing
{{- end -}}
{{- end -}}

{{/* Is not empty if the last revision could found a cluster, and nothing shows that it did. */}}
{{- define "quoin.isUnfounded" -}}
{{- $name := include "quoin.name" . -}}
{{- $previous := dig "data" "clusterState" "" (lookup "v1" "ConfigMap" .Release.Namespace $name) -}}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- $hasRun := or (include "quoin.hasRecord" .) (dig "status" "readyReplicas" 0 $live) -}}
{{- /* The pods also run while their StatefulSet is replaced to grow the volumes. */ -}}
{{- range until (int .Values.replicaCount) -}}
  {{- $hasRun = or $hasRun (include "quoin.isReady" (list $ (printf "%s-%d" $name .))) -}}
  {{- /* Only a node with a cluster passes its startup probe, even without a quorum. */ -}}
  {{- $pod := lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $name .) -}}
  {{- range dig "status" "containerStatuses" list $pod -}}
    {{- $hasRun = or $hasRun (and (eq .name "etcd") .started) -}}
  {{- end -}}
{{- end -}}
{{- if and (eq $previous "new") (not $hasRun) }}true{{ end -}}
{{- end -}}

{{- define "quoin.hasRecord" -}}
{{- $name := print (include "quoin.name" .) "-founded" -}}
{{- if (lookup "v1" "ConfigMap" .Release.Namespace $name).data }}true{{ end -}}
{{- end -}}

{{/*
Is empty without access to the cluster, as under plain `helm template`, whose users apply hooks at
other times than Helm does. With --dry-run=server, `helm template` has access and renders the hooks.
*/}}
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

{{/*
Starts a Secret that the volumes depend on, and ends within its annotations. Takes a list of the
root context, a suffix of the name and the usual type.

Without access to the cluster, generated data must replace no Secret. `immutable` protects those of
such a rendering. The type, which can never change, protects the mutable ones that Helm installs.
*/}}
{{- define "quoin.keptSecret" -}}
{{- $root := first . -}}
{{- $suffix := index . 1 -}}
{{- $name := print (include "quoin.name" $root) $suffix -}}
{{- $isGiven := and (eq $suffix "-auth") $root.Values.auth.rootPassword -}}
apiVersion: v1
kind: Secret
{{- if include "quoin.isLive" $root }}
type: {{ (lookup "v1" "Secret" $root.Release.Namespace $name).type | default (last .) }}
{{- else }}
# Without access to the cluster, each rendering generates other secrets, which the running members
# would not accept. If the API server rejects this Secret, name it as an existingSecret.
immutable: true
type: {{ if $isGiven }}{{ last . }}{{ else }}quoin/rendered{{ end }}
{{- end }}
metadata:
  {{- include "quoin.metadata" (list $root $suffix) | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
{{- end -}}

{{/*
Fills in an empty tls.client.source. A release without client TLS keeps that, because its clients
could not connect otherwise. Each template that reads the value includes this first.
*/}}
{{- define "quoin.defaultClientTls" -}}
{{- if not .Values.tls.client.source -}}
  {{- $previous := (lookup "v1" "ConfigMap" .Release.Namespace (include "quoin.name" .)).data -}}
  {{- $isPlain := and $previous (eq (get ($previous | default dict) "clientTls" | default "none") "none") -}}
  {{- $_ := set .Values.tls.client "source" ($isPlain | empty | ternary "generated" "none") -}}
{{- end -}}
{{- end -}}
