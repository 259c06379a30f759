apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "meridian.cluster" . }}-config
  labels: {{- include "meridian.clusterLabels" . | nindent 4 }}
data:
  cluster.toml: | {{- include "meridian.clusterFile" . | nindent 4 }}
  node.toml: | {{- include "meridian.nodeFile" . | nindent 4 }}
