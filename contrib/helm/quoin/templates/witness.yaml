{{- if .Values.witness.deploy }}
{{- $hasTls := ne .Values.tls.peer.source "none" }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "quoin.metadata" (list . "-witness") | nindent 2 }}
spec:
  replicas: 1
  serviceName: {{ include "quoin.name" . }}-headless
  {{- /* A rolling update would stop the witness together with a member, and cost the quorum. */}}
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels:
      {{- include "quoin.selector" . | nindent 6 }}
      app.kubernetes.io/component: witness
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        {{- include "quoin.claim" (list . .Values.witness.size) | nindent 8 }}
  template:
    metadata:
      labels:
        {{- include "quoin.selector" . | nindent 8 }}
        app.kubernetes.io/component: witness
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      {{- include "quoin.pod" . | nindent 6 }}
      {{- include "quoin.witnessPlacement" . | nindent 6 }}
      containers:
        - name: witness
          {{- include "quoin.container" . | nindent 10 }}
          command: [/usr/local/bin/etcd, witness]
          args:
            - --listen-url={{ include "quoin.scheme" .Values.tls.peer }}://0.0.0.0:2380
            - --data-dir=/var/lib/etcd/witness
            {{- if $hasTls }}
            - --cert-file=/etc/quoin/peer/tls.crt
            - --key-file=/etc/quoin/peer/tls.key
            - --trusted-ca-file=/etc/quoin/peer/ca.crt
            {{- else }}
            - --insecure
            {{- end }}
          ports:
            - {name: peer, containerPort: 2380}
          readinessProbe:
            tcpSocket: {port: peer}
          resources: {{ toJson .Values.witness.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/etcd}
            {{- if $hasTls }}
            - {name: peer-tls, mountPath: /etc/quoin/peer, readOnly: true}
      volumes:
        {{- include "quoin.tlsVolume" (list . "peer") | nindent 8 }}
            {{- end }}
{{- end }}
