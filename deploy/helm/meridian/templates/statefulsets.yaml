{{- $hash := include "meridian.releaseHash" . }}
{{- range (include "meridian.zones" . | fromJson).local }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .set }}
  labels: {{- include "meridian.nodeLabels" $ | nindent 4 }}
  annotations:
    # The controller reads these. It sets `replicas`, because a node must be drained before its pod is stopped.
    meridian/nodes: {{ .nodes | quote }}
    meridian/zone: {{ .name | quote }}
    meridian/domain: {{ .domain | quote }}
    meridian/revision: {{ $.Release.Revision | quote }}
    meridian/release-hash: {{ $hash | quote }}
spec:
  serviceName: {{ .set }}-nodes
  podManagementPolicy: Parallel
  # A rolling update would restart one pod of every zone at once, and `sync` shards would lose their quorum.
  updateStrategy:
    type: OnDelete
  selector:
    matchLabels: {{- include "meridian.nodeLabels" $ | nindent 6 }}
      meridian/zone: {{ .name | quote }}
  template: {{- include "meridian.nodePod" (dict "root" $ "zone" .) | nindent 4 }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .storageClass | default $.Values.storage.class }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ $.Values.storage.size }}
{{- end }}
