{{- /*
A hook restores a one-member cluster to the first pod's volume before any pod exists, and the other
pods join it. The pods themselves cannot restore, so no restart or lost volume repeats it.
*/ -}}
{{- $restore := .Values.restore }}
{{- if and .Release.IsInstall (or $restore.from $restore.snapshot) }}
{{- $name := include "quoin.name" . }}
{{- $url := include "quoin.peerUrl" (list . (print $name "-0")) }}
{{- with include "quoin.existingClaims" . }}
{{- fail (print "these claims may hold newer data than the backup: " . "; install without restore "
  "to use them, or restore under another release name") }}
{{- end }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ $name }}-0
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "quoin.selector" . | nindent 4 }}
    app.kubernetes.io/component: member
  annotations:
    helm.sh/hook: pre-install
    helm.sh/hook-weight: "-1"
    # The default policy would delete an existing claim.
    helm.sh/hook-delete-policy: hook-failed
    # Argo CD would run the hook on every sync.
    argocd.argoproj.io/hook: Skip
spec:
  {{- include "quoin.claim" (list . .Values.persistence.size) | nindent 2 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "quoin.metadata" (list . "-restore") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-install
    # The job stays, because its log states what was restored.
    helm.sh/hook-delete-policy: before-hook-creation
    argocd.argoproj.io/hook: Skip
spec:
  backoffLimit: 0
  template:
    metadata:
      labels: {{ toJson .Values.podLabels }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      {{- include "quoin.pod" . | nindent 6 }}
      affinity: {{ toJson .Values.affinity }}
      restartPolicy: Never
      containers:
        - name: restore
          {{- include "quoin.container" . | nindent 10 }}
          command: [/usr/local/bin/etcdutl]
          args:
            {{- if $restore.snapshot }}
            - snapshot
            - restore
            - {{ quote $restore.snapshot }}
            - --initial-advertise-peer-urls={{ $url }}
            # Clients may have seen later revisions, which must not be reused.
            - --bump-revision=1000000000
            - --mark-compacted
            {{- else }}
            - restore
            - {{ print "--from=" $restore.from | quote }}
            {{- /* A number from a values file is a float, which would print with an exponent. */}}
            - --at={{ ternary $restore.at (int64 $restore.at) (kindIs "string" $restore.at) }}
            {{- with $restore.timeline }}
            - {{ print "--timeline=" . | quote }}
            {{- end }}
            {{- if $restore.keySecret }}
            - --key-file=/etc/quoin/backup/backup.key
            {{- end }}
            {{- end }}
            {{- if .Values.auth.enabled }}
            - --require-auth
            {{- end }}
            - --data-dir=/var/lib/etcd/data
            - --name={{ $name }}-0
            - --initial-cluster={{ $name }}-0={{ $url }}
            - --initial-cluster-token={{ include "quoin.token" . }}
          env: {{ toJson .Values.extraEnv }}
          envFrom: {{ toJson .Values.extraEnvFrom }}
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/etcd}
            - {name: tmp, mountPath: /tmp}
            {{- if $restore.existingClaim }}
            - {name: restore, mountPath: /mnt/restore, readOnly: true}
            {{- end }}
            {{- if $restore.keySecret }}
            - {name: backup-key, mountPath: /etc/quoin/backup, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        - name: data
          persistentVolumeClaim: {claimName: data-{{ $name }}-0}
        {{- with $restore.existingClaim }}
        - name: restore
          persistentVolumeClaim: {claimName: {{ quote . }}, readOnly: true}
        {{- end }}
        {{- with $restore.keySecret }}
        - name: backup-key
          secret: {secretName: {{ quote . }}, defaultMode: 288}
        {{- end }}
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
{{- end }}
