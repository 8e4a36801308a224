{{- if .Values.podDisruptionBudget.enabled }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "quoin.metadata" (list . "") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "quoin.selector" . | nindent 6 }}
    # Two members do not survive the loss of one of them together with the witness.
    matchExpressions:
      - {key: app.kubernetes.io/component, operator: In, values: [member, witness]}
{{- end }}
