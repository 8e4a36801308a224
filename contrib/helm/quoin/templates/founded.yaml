{{- include "quoin.defaultClientTls" . -}}
{{- /*
Once the cluster responds, a hook creates the ConfigMap NAME-founded. It turns on --found-once for
every later start of a container. A hook's resource belongs to no revision, so a rollback keeps it.
*/ -}}
{{- $name := include "quoin.name" . }}
{{- $client := .Values.tls.client }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "quoin.metadata" (list . "-unfounded") | nindent 2 }}
data:
  # Applies until NAME-founded overrides it.
  ETCD_FOUND_ONCE: "false"
{{- if include "quoin.recordsFounding" . }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "quoin.metadata" (list . "-founded") | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  template:
    metadata:
      labels: {{ toJson .Values.podLabels }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      {{- include "quoin.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: wait
          {{- include "quoin.container" . | nindent 10 }}
          command: [/usr/local/bin/etcdctl]
          args:
            {{- /* This request needs no password, so the server need not be verified. */}}
            - auth
            - status
            {{- $host := print $name "-0." (include "quoin.domain" .) }}
            - --endpoints={{ include "quoin.scheme" $client }}://{{ $host }}:2379
            - --dial-timeout=10m
            - --command-timeout=10m
            {{- if ne $client.source "none" }}
            - --insecure-skip-tls-verify
            {{- end }}
            {{- if $client.requireCertificate }}
            - --cert=/etc/quoin/client/tls.crt
            - --key=/etc/quoin/client/tls.key
            {{- end }}
          resources:
            limits: {cpu: 100m, memory: 128Mi}
          {{- if $client.requireCertificate }}
          volumeMounts:
            - {name: client-tls, mountPath: /etc/quoin/client, readOnly: true}
      volumes:
        {{- include "quoin.tlsVolume" (list . "client") | nindent 8 }}
          {{- end }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "quoin.metadata" (list . "-founded") | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-weight: "1"
data:
  isFounded: "true"
{{- end }}
{{- $isNew := eq (include "quoin.clusterState" .) "new" }}
{{- $hasRecord := include "quoin.hasRecord" . }}
{{- if and $isNew $hasRecord }}
---
# The operator has deleted all claims or set clusterState=new, so this hook deletes the record.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "quoin.metadata" (list . "-founded") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- else if and (not $isNew) (not $hasRecord) (include "quoin.isLive" .) }}
---
# No job has recorded the founding. Record it first, because a failed upgrade may be rolled back.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "quoin.metadata" (list . "-founded") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-upgrade
data:
  isFounded: "true"
{{- end }}
