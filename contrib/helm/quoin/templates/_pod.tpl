{{/* The parts that the members, read replicas, witness and jobs share. */}}

{{- define "quoin.pod" -}}
automountServiceAccountToken: false
{{- /* A Service named etcd would add ETCD_* variables, which the server reads as settings. */}}
enableServiceLinks: false
securityContext:
  {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- range $key := list "serviceAccountName" "priorityClassName" "nodeSelector" "tolerations" }}
{{- with get $.Values $key }}
{{ $key }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- end -}}

{{- define "quoin.container" -}}
{{- $image := .Values.image -}}
{{- $version := print ":" ($image.tag | default .Chart.AppVersion) -}}
{{- with $image.digest }}{{ $version = print "@" . }}{{ end -}}
image: {{ print (required "set image.repository" $image.repository) $version | quote }}
imagePullPolicy: {{ $image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end -}}

{{/* Takes a list of the root context and a size. */}}
{{- define "quoin.claim" -}}
accessModes: [ReadWriteOnce]
{{- with (first .).Values.persistence.storageClass }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests:
    storage: {{ last . | quote }}
{{- end -}}

{{/* Takes a list of the root context and "peer", "server" or "client". */}}
{{- define "quoin.tlsVolume" -}}
{{- $root := first . -}}
{{- $tls := ternary $root.Values.tls.peer $root.Values.tls.client (eq (last .) "peer") -}}
{{- $own := printf "%s-%s-tls" (include "quoin.name" $root) (last .) -}}
- name: {{ last . }}-tls
  secret:
    secretName: {{ $tls.existingSecret | default $own | quote }}
    defaultMode: 288
{{- end -}}
