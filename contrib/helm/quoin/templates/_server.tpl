{{/* The StatefulSet of the members or the read replicas. Takes root, role, suffix and count. */}}
{{- define "quoin.servers" -}}
{{- $root := .root -}}
{{- $values := $root.Values -}}
{{- $name := include "quoin.name" $root -}}
{{- $isMember := eq .role "member" -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "quoin.metadata" (list $root .suffix) | nindent 2 }}
spec:
  replicas: {{ int .count }}
  serviceName: {{ $name }}-headless
  {{- /* No pod is ready without a quorum, so the pods cannot start one after the other. */}}
  podManagementPolicy: Parallel
  minReadySeconds: {{ int $values.minReadySeconds }}
  selector:
    matchLabels:
      {{- include "quoin.selector" $root | nindent 6 }}
      app.kubernetes.io/component: {{ .role }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        {{- include "quoin.claim" (list $root $values.persistence.size) | nindent 8 }}
  template:
    metadata:
      labels:
        {{- include "quoin.selector" $root | nindent 8 }}
        app.kubernetes.io/component: {{ .role }}
        {{- with $values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations: {{ toJson $values.podAnnotations }}
    spec:
      {{- include "quoin.pod" $root | nindent 6 }}
      {{- include "quoin.placement" . | nindent 6 }}
      containers:
        - name: etcd
          {{- include "quoin.container" $root | nindent 10 }}
          command: [/usr/local/bin/etcd]
          args:
            {{- include "quoin.serverArgs" . | nindent 12 }}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            {{- /* A reference, so that a change of the state restarts no pod. */}}
            - name: ETCD_INITIAL_CLUSTER_STATE
              valueFrom: {configMapKeyRef: {name: {{ $name }}, key: clusterState}}
            - name: ETCD_FOUND_ONCE
              valueFrom:
                configMapKeyRef: {name: {{ $name }}-founded, key: isFounded, optional: true}
            {{- /*
            These override extraEnvFrom, whose content the chart cannot check. An empty variable
            counts as unset. The other reserved settings are flags, which reject their variables.
            */}}
            - {name: ETCD_FORCE_NEW_CLUSTER, value: "false"}
            - {name: ETCD_CONFIG_FILE, value: ""}
            - {name: ETCD_WAL_DIR, value: ""}
            {{- if $isMember }}
            - {name: ETCD_READ_REPLICA, value: "false"}
            {{- end }}
            {{- if ne $values.tls.client.source "none" }}
            - name: ETCDCTL_ENDPOINTS
              value: https://$(POD_NAME).{{ include "quoin.domain" $root }}:2379
            - {name: ETCDCTL_CACERT, value: /etc/quoin/server/ca.crt}
            {{- end }}
            {{- with $values.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          {{- $unfounded := dict "configMapRef" (dict "name" (print $name "-unfounded")) }}
          envFrom: {{ toJson (append $values.extraEnvFrom $unfounded) }}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          {{- /* A blank node does not respond until it has a cluster. Allow it an hour. */}}
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 1800
          {{- /* /livez does not need a quorum, so an outage restarts no pod. */}}
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 8
          {{- /* /readyz fails on a spare, which neither serves clients nor votes. */}}
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 3
            timeoutSeconds: 3
            failureThreshold: 3
          resources: {{ toJson $values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/etcd}
            - {name: tmp, mountPath: /tmp}
            {{- if ne $values.tls.peer.source "none" }}
            - {name: peer-tls, mountPath: /etc/quoin/peer, readOnly: true}
            {{- end }}
            {{- if ne $values.tls.client.source "none" }}
            - {name: server-tls, mountPath: /etc/quoin/server, readOnly: true}
            {{- end }}
            {{- if $values.auth.enabled }}
            - {name: auth, mountPath: /etc/quoin/auth, readOnly: true}
            {{- end }}
            {{- if and $isMember $values.backup.existingClaim }}
            - {name: backup, mountPath: /mnt/backup}
            {{- end }}
            {{- if and $isMember $values.backup.keySecret }}
            - {name: backup-key, mountPath: /etc/quoin/backup, readOnly: true}
            {{- end }}
            {{- with $values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- if ne $values.tls.peer.source "none" }}
        {{- include "quoin.tlsVolume" (list $root "peer") | nindent 8 }}
        {{- end }}
        {{- if ne $values.tls.client.source "none" }}
        {{- include "quoin.tlsVolume" (list $root "server") | nindent 8 }}
        {{- end }}
        {{- with $values.auth }}{{ if .enabled }}
        - name: auth
          secret:
            secretName: {{ .existingSecret | default (print $name "-auth") | quote }}
            defaultMode: 288
            items:
              - key: {{ ternary "password" .existingSecretKey (empty .existingSecret) | quote }}
                path: password
        {{- end }}{{ end }}
        {{- if and $isMember $values.backup.existingClaim }}
        - name: backup
          persistentVolumeClaim: {claimName: {{ quote $values.backup.existingClaim }}}
        {{- end }}
        {{- if and $isMember $values.backup.keySecret }}
        - name: backup-key
          secret: {secretName: {{ quote $values.backup.keySecret }}, defaultMode: 288}
        {{- end }}
        {{- with $values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
{{- end -}}

{{- define "quoin.serverArgs" -}}
{{- $root := .root -}}
{{- $values := $root.Values -}}
{{- $name := include "quoin.name" $root -}}
{{- $client := include "quoin.scheme" $values.tls.client -}}
{{- /*
Pods are listed by name, because every listed address must respond as blank before a cluster is
founded. The name of the Service would omit a member whose pod does not exist at that moment.
*/ -}}
{{- $peers := list -}}
{{- range until (include "quoin.voters" $root | int) -}}
{{- $peers = append $peers (include "quoin.peerUrl" (list $root (printf "%s-%d" $name .))) -}}
{{- end -}}
- --name=$(POD_NAME)
- --data-dir=/var/lib/etcd/data
- --listen-client-urls={{ $client }}://0.0.0.0:2379
- --advertise-client-urls={{ $client }}://$(POD_NAME).{{ include "quoin.domain" $root }}:2379
- --listen-peer-urls={{ include "quoin.scheme" $values.tls.peer }}://0.0.0.0:2380
- --initial-advertise-peer-urls={{ include "quoin.peerUrl" (list $root "$(POD_NAME)") }}
- --listen-metrics-urls=http://0.0.0.0:2381
- --initial-cluster-token={{ include "quoin.token" $root }}
- --autopilot-size={{ include "quoin.voters" $root }}
- --autopilot-peers={{ join "," $peers }}
{{- if ne $values.tls.peer.source "none" }}
- --peer-cert-file=/etc/quoin/peer/tls.crt
- --peer-key-file=/etc/quoin/peer/tls.key
- --peer-trusted-ca-file=/etc/quoin/peer/ca.crt
- --peer-client-cert-auth=true
{{- /*
The chart's peer CA signs only this cluster's certificate, so the source address proves nothing
more, and checking it would reject a new pod until DNS has its address. Another CA may be shared.
*/}}
{{- if ne $values.tls.peer.source "existingSecret" }}
- --peer-skip-client-san-verification=true
{{- end }}
{{- else }}
- --autopilot-insecure=true
{{- end }}
{{- if ne $values.tls.client.source "none" }}
- --cert-file=/etc/quoin/server/tls.crt
- --key-file=/etc/quoin/server/tls.key
{{- end }}
{{- if $values.tls.client.requireCertificate }}
- --trusted-ca-file=/etc/quoin/server/ca.crt
- --client-cert-auth=true
{{- end }}
{{- if $values.auth.enabled }}
- --initial-root-password-file=/etc/quoin/auth/password
{{- end }}
{{- if eq .role "replica" }}
- --read-replica=true
{{- else }}
{{- with $values.backup }}{{ if .to }}
- {{ print "--backup-to=" .to | quote }}
- --backup-snapshot-interval={{ .snapshotInterval }}
- --backup-retention={{ .retention }}
{{- if .keySecret }}
- --backup-key-file=/etc/quoin/backup/backup.key
{{- end }}
{{- end }}{{ end }}
{{- if $values.witness.deploy }}
- --witness={{ include "quoin.peerUrl" (list $root (print $name "-witness-0")) }}
{{- else if $values.witness.url }}
- {{ print "--witness=" $values.witness.url | quote }}
{{- end }}
{{- end }}
{{- range $values.extraArgs }}
- {{ quote . }}
{{- end }}
{{- end -}}
