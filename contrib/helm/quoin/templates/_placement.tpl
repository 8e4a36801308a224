{{/*
Spreads the members or the read replicas over nodes and zones. Takes root and role.

The scheduler ignores all ScheduleAnyway constraints on a node that lacks the label of any one of
them. Many nodes have no zone label, so the preference for zones is an anti-affinity instead.
*/}}
{{- define "quoin.placement" -}}
{{- $values := .root.Values -}}
{{- $affinity := deepCopy ($values.affinity | default dict) -}}
{{- $anti := $affinity.podAntiAffinity | default dict -}}
{{- $key := "preferredDuringSchedulingIgnoredDuringExecution" -}}
{{- $terms := include "quoin.preferredTerms" . | fromYamlArray -}}
{{- $_ := set $anti $key (concat (get $anti $key | default list) $terms) -}}
affinity: {{ set $affinity "podAntiAffinity" $anti | toJson }}
topologySpreadConstraints:
  - maxSkew: 1
    topologyKey: kubernetes.io/hostname
    whenUnsatisfiable: {{ $values.topologySpread.nodes }}
    labelSelector: {{ include "quoin.roleSelector" (list .root .role) }}
  {{- if eq $values.topologySpread.zones "DoNotSchedule" }}
  - maxSkew: 1
    topologyKey: topology.kubernetes.io/zone
    whenUnsatisfiable: DoNotSchedule
    labelSelector: {{ include "quoin.roleSelector" (list .root .role) }}
  {{- end }}
{{- end -}}

{{- define "quoin.preferredTerms" -}}
- weight: 100
  podAffinityTerm:
    topologyKey: topology.kubernetes.io/zone
    labelSelector: {{ include "quoin.roleSelector" (list .root .role) }}
{{- /* Together with the spread constraint, this ranks a free node above an emptier zone. */}}
- weight: 50
  podAffinityTerm:
    topologyKey: kubernetes.io/hostname
    labelSelector: {{ include "quoin.roleSelector" (list .root .role) }}
{{- if and (eq .role "member") .root.Values.witness.deploy }}
{{- /* With too few zones, a member shares one with the witness rather than with a member. */}}
- weight: 50
  podAffinityTerm:
    topologyKey: topology.kubernetes.io/zone
    labelSelector: {{ include "quoin.roleSelector" (list .root "witness") }}
{{- end }}
{{- end -}}

{{/*
A witness that fails together with a member is useless. Its own zone is only a preference, because
there may be no further zone, and an existing volume cannot move to one.
*/}}
{{- define "quoin.witnessPlacement" -}}
affinity:
  podAntiAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      - topologyKey: kubernetes.io/hostname
        labelSelector: {{ include "quoin.roleSelector" (list . "member") }}
    preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 100
        podAffinityTerm:
          topologyKey: topology.kubernetes.io/zone
          labelSelector: {{ include "quoin.roleSelector" (list . "member") }}
{{- end -}}

{{/* Takes a list of the root context and a role. */}}
{{- define "quoin.roleSelector" -}}
{{- $labels := include "quoin.selector" (first .) | fromYaml -}}
{{- dict "matchLabels" (set $labels "app.kubernetes.io/component" (last .)) | toJson -}}
{{- end -}}
