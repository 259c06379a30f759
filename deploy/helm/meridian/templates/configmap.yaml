{{- $cluster := include "meridian.cluster" . }}
{{/* The pods of an earlier chart mount this ConfigMap. It stays unchanged while one of them is left. */}}
{{- $isMounted := false }}
{{- range include "meridian.livePods" . | fromJsonArray }}
{{- if not (dig "metadata" "annotations" "meridian/node.toml" "" .) }}{{ $isMounted = true }}{{ end }}
{{- end }}
{{- if $isMounted }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $cluster }}-config
  labels: {{- include "meridian.clusterLabels" . | nindent 4 }}
data: {{ (lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-config" $cluster)).data | toJson }}
{{- end }}
{{- with .Values.tls.trustBundle }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $cluster }}-trust-bundle
  labels: {{- include "meridian.clusterLabels" $ | nindent 4 }}
data:
  ca.crt: {{ toJson . }}
{{- end }}
