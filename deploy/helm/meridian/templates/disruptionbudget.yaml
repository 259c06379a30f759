# One budget covers all zones, because a `sync` shard has one replica in each.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "meridian.cluster" . }}
  labels: {{- include "meridian.clusterLabels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "meridian.nodeLabels" . | nindent 6 }}
