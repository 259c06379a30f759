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
listen = "[::]:7400"
listen_peer = "[::]:7401"
listen_metrics = "[::]:7402"
console_addr = "[::]:7404"
console_hosts = {{ toJson .Values.console.hosts }}
{{- if .Values.redis.enabled }}
redis_addr = "[::]:6379"
{{- end }}
tls = {{ include "meridian.tlsMode" . | quote }}
insecure = {{ ne (include "meridian.tlsMode" .) "required" }}
{{- $settings := dict }}
{{- range $key, $value := .Values.config }}
{{- if kindIs "map" $value }}
{{- range $field, $setting := $value }}{{ $_ := set $settings (printf "%s.%s" $key $field) $setting }}{{ end }}
{{- else }}{{ $_ := set $settings $key $value }}{{ end }}
{{- end }}
{{- range $key, $value := $settings }}
{{- if not (has $key ($.Files.Lines "node-settings.txt")) }}
{{- fail (printf "config.%s is not a node setting: see docs/reference/configuration.md" $key) }}
{{- end }}
{{ $key }} = {{ toJson $value }}
{{- end }}
{{- end -}}
