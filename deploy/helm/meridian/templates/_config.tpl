{{/* The cluster file. Only the first node of each zone is an initial member, so the file does not depend on the number of nodes. */}}
{{- define "meridian.clusterFile" -}}
cluster = {{ include "meridian.cluster" . | quote }}
{{- $hasInitial := false }}
{{- range (include "meridian.zones" . | fromJson).all }}
{{- if .initial }}
{{- $hasInitial = true }}

[[zone]]
name = {{ .name | quote }}
id = {{ .id }}

[[node]]
name = "{{ .set }}-0"
id = {{ .id }}
zone = {{ .name | quote }}
addr = "{{ .set }}-0.{{ .domain }}:7400"
peer_addr = "{{ .set }}-0.{{ .domain }}:7401"
{{- end }}
{{- end }}
{{- if not $hasInitial }}{{ fail "no zone is initial: keep the zones with which the cluster was created in `zones`" }}{{ end }}
{{- end -}}

{{/* The configuration file that all nodes share. Values are written as JSON, because `toToml` turns integers into floats. */}}
{{- define "meridian.nodeFile" -}}
cluster = "cluster.toml"
join = {{ include "meridian.seeds" (dict "zones" (include "meridian.zones" . | fromJson).all "port" 7401) | quote }}
data = "/data/node"
listen = "0.0.0.0:7400"
listen_peer = "0.0.0.0:7401"
listen_metrics = "0.0.0.0:7402"
console_addr = "0.0.0.0:7404"
console_hosts = {{ toJson .Values.console.hosts }}
{{- if .Values.redis.enabled }}
redis_addr = "0.0.0.0:6379"
{{- end }}
{{ ternary "insecure = true" "tls = \"required\"" (eq .Values.tls.source "none") }}
{{- range $key, $value := .Values.config }}
{{- if kindIs "map" $value }}
{{- range $field, $setting := $value }}
{{ $key }}.{{ $field }} = {{ toJson $setting }}
{{- end }}
{{- else }}
{{ $key }} = {{ toJson $value }}
{{- end }}
{{- end }}
{{- end -}}
