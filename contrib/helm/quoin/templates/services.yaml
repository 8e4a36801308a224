apiVersion: v1
kind: Service
metadata:
  {{- include "quoin.metadata" (list . "-headless") | nindent 2 }}
    app.kubernetes.io/component: headless
spec:
  clusterIP: None
  # Pods must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "quoin.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
    - {name: peer, port: 2380, targetPort: peer}
    - {name: metrics, port: 2381, targetPort: metrics}
{{- $suffixes := dict "member" "" }}
{{- if .Values.readReplicas.count }}{{ $_ := set $suffixes "replica" "-replica" }}{{ end }}
{{- range $role, $suffix := $suffixes }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "quoin.metadata" (list $ $suffix) | nindent 2 }}
  annotations: {{ toJson $.Values.service.annotations }}
spec:
  type: {{ $.Values.service.type }}
  selector:
    {{- include "quoin.selector" $ | nindent 4 }}
    app.kubernetes.io/component: {{ $role }}
  ports:
    - {name: client, port: 2379, targetPort: client}
{{- end }}
