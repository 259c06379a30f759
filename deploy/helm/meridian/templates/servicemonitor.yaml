{{- if .Values.serviceMonitor.enabled }}
{{- $cluster := include "meridian.cluster" . }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $cluster }}
  labels: {{- include "meridian.clusterLabels" . | nindent 4 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels: {{- include "meridian.nodeLabels" . | nindent 6 }}
  endpoints:
    - port: metrics
      interval: {{ .Values.serviceMonitor.interval }}
      # The labels that the dashboard and the alerts use.
      relabelings:
        - {targetLabel: job, replacement: meridian}
        - {targetLabel: cluster, replacement: {{ $cluster | quote }}}
        - {targetLabel: node, sourceLabels: [__meta_kubernetes_pod_name]}
        - {targetLabel: zone, sourceLabels: [__meta_kubernetes_pod_label_meridian_zone]}
      {{- if eq (include "meridian.tlsMode" .) "required" }}
      scheme: https
      tlsConfig:
        # Prometheus connects to pod addresses, so all node certificates contain this name.
        serverName: {{ $cluster }}-metrics
        {{- if .Values.tls.trustBundle }}
        ca: {configMap: {name: {{ $cluster }}-trust-bundle, key: ca.crt}}
        {{- else }}
        ca: {secret: {name: {{ $cluster }}-monitor-tls, key: ca.crt}}
        {{- end }}
        cert: {secret: {name: {{ $cluster }}-monitor-tls, key: tls.crt}}
        keySecret: {name: {{ $cluster }}-monitor-tls, key: tls.key}
      {{- end }}
{{- end }}
