{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "meridian.cluster" . }}
  labels: {{- include "meridian.clusterLabels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "meridian.nodeLabels" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- include "meridian.clusterLabels" . | nindent 14 }}
        {{- with .Values.networkPolicy.peers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      ports: [{port: 7400}, {port: 7401}]
    {{- with .Values.networkPolicy.clients }}
    - from: {{ toJson . }}
      ports: [{port: 7400}, {port: 6379}, {port: 7404}]
    {{- end }}
    {{- with .Values.networkPolicy.monitoring }}
    - from: {{ toJson . }}
      ports: [{port: 7402}]
    {{- end }}
{{- end }}
