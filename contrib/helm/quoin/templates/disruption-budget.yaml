{{- if .Values.podDisruptionBudget.enabled }}
{{- $voters := min (include "quoin.voters" .) .Values.replicaCount }}
{{- $hasWitness := or .Values.witness.deploy .Values.witness.url }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "quoin.metadata" (list . "") | nindent 2 }}
spec:
  maxUnavailable: {{ if and (eq $voters 2) (not $hasWitness) }}0{{ else }}1{{ end }}
  selector:
    matchLabels:
      {{- include "quoin.selector" . | nindent 6 }}
    # Two members do not survive the loss of one of them together with the witness.
    matchExpressions:
      - {key: app.kubernetes.io/component, operator: In, values: [member, witness]}
{{- end }}
