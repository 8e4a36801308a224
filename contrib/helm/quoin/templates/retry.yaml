{{- /*
A rollout waits for each pod to be ready, but none is until all of them run and found the cluster.
An upgrade that corrects a failed install must therefore replace all pods at once. This hook deletes
the StatefulSets by taking their names, and Helm then creates them again. The claims stay, and no
member is ready, so no client is affected.
*/ -}}
{{- $name := include "quoin.name" . }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $isNew := eq (include "quoin.clusterState" .) "new" }}
{{- if and .Release.IsUpgrade $isNew $live (include "quoin.isUnfounded" .) }}
{{- range $suffix := list "" "-witness" }}
{{- with lookup "apps/v1" "StatefulSet" $.Release.Namespace (print $name $suffix) }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "quoin.metadata" (list $ $suffix) | nindent 2 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded,hook-failed
spec:
  replicas: 0
  serviceName: {{ .spec.serviceName }}
  selector: {{ toJson .spec.selector }}
  volumeClaimTemplates: {{ toJson .spec.volumeClaimTemplates }}
  template: {{ toJson .spec.template }}
{{- end }}
{{- end }}
{{- end }}
