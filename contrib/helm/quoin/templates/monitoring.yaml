{{- /* The files are links to contrib/monitoring. `helm package` stores their content. */ -}}
{{- $monitoring := .Values.monitoring }}
{{- if $monitoring.serviceMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "quoin.metadata" (list . "") | nindent 2 }}
    {{- with $monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels:
      {{- include "quoin.selector" . | nindent 6 }}
      app.kubernetes.io/component: headless
  endpoints:
    - port: metrics
      relabelings:
        # Alerts and dashboards need one job per cluster, and etcd's need "etcd" in its name.
        {{- $job := print .Release.Namespace "/" (include "quoin.name" .) }}
        - action: replace
          targetLabel: job
          replacement: {{ $job }}{{ if not (contains "etcd" $job) }}/etcd{{ end }}
        # The default is the pod's address, which changes with every restart.
        - action: replace
          targetLabel: instance
          sourceLabels: [__meta_kubernetes_pod_name]
{{- end }}
{{- if $monitoring.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "quoin.metadata" (list . "") | nindent 2 }}
    {{- with $monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  {{- .Files.Get "files/alerts.yml" | nindent 2 }}
{{- end }}
{{- if $monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "quoin.metadata" (list . "-dashboard") | nindent 2 }}
    grafana_dashboard: "1"
data:
  quoin.json: {{ .Files.Get "files/dashboard.json" | toJson }}
{{- end }}
