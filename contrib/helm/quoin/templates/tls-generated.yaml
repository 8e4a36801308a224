{{- include "quoin.defaultClientTls" . -}}
{{- /*
Peers and clients have separate CAs, so that a client's certificate cannot join the cluster. An
upgrade reuses the stored CA, and reissues a certificate only if it is missing or its names change.
*/ -}}
{{- $name := include "quoin.name" . }}
{{- $names := include "quoin.certificateNames" . | fromYaml }}
{{- $days := 3650 }}
{{- range $side, $tls := .Values.tls }}
{{- if eq $tls.source "generated" }}
{{- $ca := dict }}
{{- with (lookup "v1" "Secret" $.Release.Namespace (printf "%s-%s-ca" $name $side)).data }}
{{- $ca = buildCustomCert (get . "tls.crt") (get . "tls.key") }}
{{- else }}
{{- if (lookup "v1" "Secret" $.Release.Namespace
  (printf "%s-%s-tls" $name (ternary "peer" "server" (eq $side "peer")))) }}
{{- fail (printf "the Secret %s-%s-ca is missing, and running pods would not trust a new CA; %s"
  $name $side "restore it, or use the certificate as an existingSecret") }}
{{- end }}
{{- $ca = genCA (printf "quoin %s CA" $side) $days }}
{{- end }}
---
{{ include "quoin.keptSecret" (list $ (printf "-%s-ca" $side) "kubernetes.io/tls") }}
data:
  tls.crt: {{ b64enc $ca.Cert }}
  tls.key: {{ b64enc $ca.Key }}
{{- $roles := list (ternary "peer" "server" (eq $side "peer")) }}
{{- if $tls.requireCertificate }}{{ $roles = append $roles "client" }}{{ end }}
{{- range $role := $roles }}
{{- $hosts := get $names $role }}
{{- $stored := lookup "v1" "Secret" $.Release.Namespace (printf "%s-%s-tls" $name $role) }}
{{- $data := $stored.data }}
{{- if ne (dig "metadata" "annotations" "quoin/names" "" $stored) (join "," $hosts) }}
{{- /* A client's common name would select a user, and the JSON gateway would reject it. */}}
{{- $commonName := ternary "" (print "quoin-" $role) (eq $role "client") }}
{{- $new := genSignedCert $commonName nil $hosts $days $ca }}
{{- $data = dict "tls.crt" (b64enc $new.Cert) "tls.key" (b64enc $new.Key) }}
{{- $_ := set $data "ca.crt" (b64enc $ca.Cert) }}
{{- end }}
---
{{ include "quoin.keptSecret" (list $ (printf "-%s-tls" $role) "kubernetes.io/tls") }}
    quoin/names: {{ join "," $hosts | quote }}
data:
  {{- toYaml $data | nindent 2 }}
{{- end }}
{{- end }}
{{- end }}
