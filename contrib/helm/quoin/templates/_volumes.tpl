{{/* A StatefulSet's claim template is immutable, so a change would fail halfway through. */}}
{{- define "quoin.checkVolumes" -}}
{{- $servers := dict "root" . "key" "persistence.size" "size" .Values.persistence.size -}}
{{- include "quoin.checkClaimTemplate" (merge (dict "suffix" "") $servers) -}}
{{- if .Values.readReplicas.count -}}
  {{- include "quoin.checkClaimTemplate" (merge (dict "suffix" "-replica") $servers) -}}
{{- end -}}
{{- if .Values.witness.deploy -}}
  {{- include "quoin.checkClaimTemplate"
    (dict "root" . "key" "witness.size" "size" .Values.witness.size "suffix" "-witness") -}}
{{- end -}}
{{- end -}}

{{/* Takes root, the suffix of a StatefulSet, the size and its key in the values. */}}
{{- define "quoin.checkClaimTemplate" -}}
{{- $name := print (include "quoin.name" .root) .suffix -}}
{{- $release := .root.Release -}}
{{- $live := (lookup "apps/v1" "StatefulSet" $release.Namespace $name).spec -}}
{{- $claim := dict -}}
{{- if $live -}}
  {{- $claim = (first $live.volumeClaimTemplates).spec -}}
{{- else if $release.IsUpgrade -}}
  {{- $claim = include "quoin.orphanedClaim" (list .root $name) | fromJson -}}
{{- end -}}
{{- if $claim -}}
  {{- $class := $claim.storageClassName | default "" -}}
  {{- if ne $class ($.root.Values.persistence.storageClass | default "") -}}
    {{- fail (print "persistence.storageClass cannot change from " (quote $class) "; restore a "
      "backup into a new release or, if no pod has ever run, uninstall and delete the claims") -}}
  {{- end -}}
  {{- $liveSize := $claim.resources.requests.storage -}}
  {{- $growth := sub (include "quoin.bytes" $.size) (include "quoin.bytes" $liveSize) -}}
  {{- if lt $growth 0 -}}
    {{- fail (print "volumes cannot shrink; set " $.key "=" $liveSize
      ", or restore a backup into a new release. If no pod has ever run, uninstall and delete the claims") -}}
  {{- else if and $live (gt $growth 0) -}}
    {{- $kubectl := print "\n  kubectl -n " $release.Namespace -}}
    {{- $claims := include "quoin.claimsOf" (list $.root $name) -}}
    {{- $patch := printf `{"spec":{"resources":{"requests":{"storage":%q}}}}` $.size -}}
    {{- $expand := print $kubectl " patch pvc" $claims " -p " (squote $patch) -}}
    {{- fail (print "Helm cannot raise " $.key " from " $liveSize ". Run the following, which "
      "stops no pod and needs a storage class that allows expansion, and repeat the upgrade:"
      (ternary "" $expand (empty $claims))
      $kubectl " delete statefulset " $name " --cascade=orphan") -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/*
Stands in for the claim template of a StatefulSet that was deleted to grow its volumes. Returns the
spec of the smallest claim that has a pod, as JSON. Takes a list of the root context and the name.
*/}}
{{- define "quoin.orphanedClaim" -}}
{{- $root := first . -}}
{{- $namespace := $root.Release.Namespace -}}
{{- $smallest := dict -}}
{{- $smallestBytes := 0 -}}
{{- range include "quoin.claimsOf" . | splitList " " | compact -}}
  {{- $spec := (lookup "v1" "PersistentVolumeClaim" $namespace .).spec -}}
  {{- $bytes := include "quoin.bytes" $spec.resources.requests.storage | int64 -}}
  {{- $hasPod := lookup "v1" "Pod" $namespace (trimPrefix "data-" .) -}}
  {{- if and $hasPod (or (not $smallest) (lt $bytes $smallestBytes)) -}}
    {{- $smallest = $spec -}}
    {{- $smallestBytes = $bytes -}}
  {{- end -}}
{{- end -}}
{{- /* A claim names its class even if the values chose the default, so prefer the record. */ -}}
{{- $previous := lookup "v1" "ConfigMap" $namespace (include "quoin.name" $root) -}}
{{- $recorded := dig "data" "persistence" "" $previous -}}
{{- if and $smallest $recorded -}}
  {{- $_ := set $smallest "storageClassName" (fromJson $recorded).storageClass -}}
{{- end -}}
{{- toJson $smallest -}}
{{- end -}}

{{/* Takes a list of the root context and a StatefulSet's name. Puts a space before each claim. */}}
{{- define "quoin.claimsOf" -}}
{{- range (lookup "v1" "PersistentVolumeClaim" (first .).Release.Namespace "").items -}}
  {{- if regexMatch (printf "^data-%s-[0-9]+$" (last $)) .metadata.name -}}
    {{- print " " .metadata.name -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/* Converts a quantity. The API server rewrites them, for example 1.5Gi as 1536Mi. */}}
{{- define "quoin.bytes" -}}
{{- $units := dict "m" 1e-3 "" 1 "k" 1e3 "K" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15
  "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50 -}}
{{- $number := regexFind "^[0-9.]+" . -}}
{{- mulf $number (get $units (trimPrefix $number .)) | int64 -}}
{{- end -}}

{{/*
An install reuses the claims of an earlier one. If those never got a volume, corrected persistence
values would have no effect. Takes root and previous (the data of the ConfigMap).
*/}}
{{- define "quoin.checkPendingClaims" -}}
{{- $namespace := .root.Release.Namespace -}}
{{- $pattern := printf "^data-%s-(replica-|witness-)?[0-9]+$" (include "quoin.name" .root) -}}
{{- $pending := list -}}
{{- range (lookup "v1" "PersistentVolumeClaim" $namespace "").items -}}
  {{- if and (regexMatch $pattern .metadata.name) (not .spec.volumeName) -}}
    {{- $pending = append $pending .metadata.name -}}
  {{- end -}}
{{- end -}}
{{- if and $pending (ne .previous.persistence (toJson .root.Values.persistence)) -}}
  {{- fail (print "an earlier install left claims with other persistence values and no volume; "
    "delete them:\n  kubectl -n " $namespace " delete pvc " (join " " $pending)) -}}
{{- end -}}
{{- end -}}
