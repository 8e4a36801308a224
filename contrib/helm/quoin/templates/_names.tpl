{{/* Names, addresses and labels. */}}

{{/* 40 characters leave room for the suffixes of a StatefulSet and of its revision label. */}}
{{- define "quoin.name" -}}
{{- $suffix := ternary "" "-quoin" (contains "quoin" .Release.Name) -}}
{{- $name := .Values.fullnameOverride | default (print .Release.Name $suffix) -}}
{{- if gt (len $name) 40 -}}
{{- fail (print "the name " $name " is longer than 40 characters; set fullnameOverride") -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{/* The domain of the pods' host names. */}}
{{- define "quoin.domain" -}}
{{ include "quoin.name" . }}-headless.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{/* The cluster token is not a value, because blank pods with another token could not join. */}}
{{- define "quoin.token" -}}
{{ include "quoin.name" . }}.{{ .Release.Namespace }}
{{- end -}}

{{- define "quoin.voters" -}}
{{ .Values.voters | default .Values.replicaCount | int }}
{{- end -}}

{{/* Takes tls.peer or tls.client. */}}
{{- define "quoin.scheme" -}}
{{ ternary "http" "https" (eq .source "none") }}
{{- end -}}

{{/* Takes a list of the root context and a pod name. */}}
{{- define "quoin.peerUrl" -}}
{{- $root := first . -}}
{{- $scheme := include "quoin.scheme" $root.Values.tls.peer -}}
{{ $scheme }}://{{ last . }}.{{ include "quoin.domain" $root }}:2380
{{- end -}}

{{- define "quoin.selector" -}}
app.kubernetes.io/name: quoin
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "quoin.labels" -}}
{{ include "quoin.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end -}}

{{/* Takes a list of the root context and a suffix of the name. */}}
{{- define "quoin.metadata" -}}
{{- $root := first . -}}
name: {{ include "quoin.name" $root }}{{ last . }}
namespace: {{ $root.Release.Namespace | quote }}
labels:
  {{- include "quoin.labels" $root | nindent 2 }}
{{- end -}}

{{/* The DNS names of the certificates, as YAML. */}}
{{- define "quoin.certificateNames" -}}
{{- $domain := include "quoin.domain" . -}}
{{- $name := include "quoin.name" . -}}
{{- $server := list (print "*." $domain) $domain "localhost" -}}
{{- range list $name (print $name "-replica") -}}
{{- $host := print . "." $.Release.Namespace -}}
{{- $server = concat $server (list . $host (print $host ".svc")) -}}
{{- $server = append $server (print $host ".svc." $.Values.clusterDomain) -}}
{{- end -}}
peer: {{ list (print "*." $domain) $domain | toJson }}
server: {{ concat $server .Values.tls.client.extraNames | toJson }}
client: [quoin-client]
{{- end -}}

{{/* Lists the data claims of this name that exist, including those of an uninstalled release. */}}
{{- define "quoin.existingClaims" -}}
{{- $pattern := printf "^data-%s-(replica-)?[0-9]+$" (include "quoin.name" .) -}}
{{- $names := list -}}
{{- range (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "").items -}}
{{- if regexMatch $pattern .metadata.name }}{{ $names = append $names .metadata.name }}{{ end -}}
{{- end -}}
{{- join ", " $names -}}
{{- end -}}
