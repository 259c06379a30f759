{{/* The nodes' `tls` setting. */}}
{{- define "meridian.tlsMode" -}}
{{- if eq .Values.tls.source "none" }}off{{ else if .Values.tls.allowPlaintext }}both{{ else }}required{{ end -}}
{{- end -}}

{{/* Formats an issuerRef. */}}
{{- define "meridian.issuerName" -}}
{{ .kind | default "Issuer" }}.{{ .group | default "cert-manager.io" }}/{{ .name }}
{{- end -}}

{{/* Identifies the source of the certificates. Empty without TLS. */}}
{{- define "meridian.issuer" -}}
{{- if eq .Values.tls.source "certManager" -}}
{{- include "meridian.issuerName" (.Values.tls.certManager.issuerRef | default (dict "name" (printf "%s-ca" (include "meridian.cluster" .)))) -}}
{{- else if eq .Values.tls.source "secrets" }}secrets{{ end -}}
{{- end -}}

{{/* The end of the name of a node's Secret. Each issuer has Secrets of its own, so that a new one reaches one pod at a time. */}}
{{- define "meridian.nodeSecretSuffix" -}}
tls{{ if .Values.tls.certManager.issuerRef }}-{{ include "meridian.issuer" . | sha256sum | trunc 8 }}{{ end }}
{{- end -}}
