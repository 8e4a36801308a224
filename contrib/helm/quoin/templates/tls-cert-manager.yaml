{{- include "quoin.defaultClientTls" . -}}
{{- /* Peers always get their own CA, because any certificate from it can join the cluster. */ -}}
{{- $name := include "quoin.name" . }}
{{- $names := include "quoin.certificateNames" . | fromYaml }}
{{- range $side, $tls := .Values.tls }}
{{- if eq $tls.source "certManager" }}
{{- $ca := printf "%s-%s-ca" $name $side }}
{{- if not $tls.issuerRef }}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "quoin.metadata" (list $ (printf "-%s-root" $side)) | nindent 2 }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "quoin.metadata" (list $ (printf "-%s-ca" $side)) | nindent 2 }}
spec:
  isCA: true
  commonName: quoin {{ $side }} CA
  secretName: {{ $ca }}
  duration: 87600h
  # With the same key, the old and the renewed CA certificate vouch for the same certificates.
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Never}
  issuerRef: {name: {{ $name }}-{{ $side }}-root}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "quoin.metadata" (list $ (printf "-%s-ca" $side)) | nindent 2 }}
spec:
  ca: {secretName: {{ $ca }}}
{{- end }}
{{- $roles := list (ternary "peer" "server" (eq $side "peer")) }}
{{- if $tls.requireCertificate }}{{ $roles = append $roles "client" }}{{ end }}
{{- range $role := $roles }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "quoin.metadata" (list $ (print "-" $role)) | nindent 2 }}
spec:
  {{- if ne $role "client" }}
  commonName: quoin-{{ $role }}
  {{- end }}
  secretName: {{ $name }}-{{ $role }}-tls
  dnsNames: {{ get $names $role | toJson }}
  usages:
    - digital signature
    {{- if ne $role "client" }}
    - server auth
    {{- end }}
    {{- if ne $role "server" }}
    - client auth
    {{- end }}
  privateKey: {algorithm: ECDSA, size: 256}
  issuerRef: {{ $tls.issuerRef | default (dict "name" $ca) | toJson }}
{{- end }}
{{- end }}
{{- end }}
