{{/* The Certificate `name`, whose holder is `holder`, such as node/NAME. Only a node has `hosts`. */}}
{{- define "meridian.certificate" -}}
{{- $cluster := include "meridian.cluster" .root -}}
{{- $settings := .root.Values.tls.certManager -}}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ .name }}
  labels: {{- include "meridian.clusterLabels" .root | nindent 4 }}
spec:
  secretName: {{ .name }}-{{ if .hosts }}{{ include "meridian.nodeSecretSuffix" .root }}{{ else }}tls{{ end }}
  duration: {{ $settings.duration }}
  privateKey: {algorithm: ECDSA, encoding: PKCS8, rotationPolicy: Always}
  commonName: {{ .name }}
  uris: ["meridian://{{ $cluster }}/{{ .holder }}"]
  {{- with .hosts }}
  dnsNames: {{ toJson . }}
  {{- end }}
  usages: [digital signature, client auth{{ if .hosts }}, server auth{{ end }}]
  issuerRef: {{ $settings.issuerRef | default (dict "kind" "Issuer" "name" (printf "%s-ca" $cluster)) | toJson }}
{{- end -}}

{{- if eq .Values.tls.source "certManager" }}
{{- $cluster := include "meridian.cluster" . }}
{{- $zones := include "meridian.zones" . | fromJson }}
{{- if not .Values.tls.certManager.issuerRef }}
{{- if ne (len $zones.all) (len $zones.local) }}
{{- fail "all releases of a cluster must use one CA: set tls.certManager.issuerRef" }}
{{- end }}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $cluster }}-self-signed
  labels: {{- include "meridian.clusterLabels" . | nindent 4 }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $cluster }}-ca
  labels: {{- include "meridian.clusterLabels" . | nindent 4 }}
spec:
  isCA: true
  commonName: {{ $cluster }}-ca
  secretName: {{ $cluster }}-ca
  duration: 87600h
  # With a new key, nodes would stop trusting each other until all certificates were renewed.
  privateKey: {algorithm: ECDSA, encoding: PKCS8, rotationPolicy: Never}
  issuerRef: {kind: Issuer, name: {{ $cluster }}-self-signed}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $cluster }}-ca
  labels: {{- include "meridian.clusterLabels" . | nindent 4 }}
spec:
  ca: {secretName: {{ $cluster }}-ca}
{{- end }}
{{- range $zone := $zones.local }}
{{- range $ordinal := until (int .nodes) }}
{{- $node := printf "%s-%d" $zone.set $ordinal }}
{{- $hosts := list (printf "%s.%s" $node $zone.domain) (printf "%s-metrics" $cluster) "localhost" }}
{{- range $service := list $zone.set (printf "%s-console" $cluster) }}
{{- $qualified := printf "%s.%s.svc" $service $.Release.Namespace }}
{{- $hosts = concat $hosts (list $service $qualified (printf "%s.%s" $qualified $.Values.clusterDomain)) }}
{{- end }}
---
{{ include "meridian.certificate" (dict "root" $ "name" $node "holder" (printf "node/%s" $node) "hosts" $hosts) }}
{{- end }}
{{- end }}
---
{{ include "meridian.certificate" (dict "root" . "name" (printf "%s-operator" $cluster) "holder" "operator/kubernetes") }}
{{- if .Values.serviceMonitor.enabled }}
---
{{ include "meridian.certificate" (dict "root" . "name" (printf "%s-monitor" $cluster) "holder" "monitor/prometheus") }}
{{- end }}
{{- end }}
