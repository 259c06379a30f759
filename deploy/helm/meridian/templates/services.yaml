{{- $cluster := include "meridian.cluster" . }}
{{- $zones := (include "meridian.zones" . | fromJson).local }}
{{- range $zones }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .set }}-nodes
  labels: {{- include "meridian.nodeLabels" $ | nindent 4 }}
spec:
  clusterIP: None
  # Nodes must reach each other in order to become ready.
  publishNotReadyAddresses: true
  selector: {{- include "meridian.nodeLabels" $ | nindent 4 }}
    meridian/zone: {{ .name | quote }}
  ports:
    - {name: peer, port: 7401}
    - {name: metrics, port: 7402}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .set }}
  labels: {{- include "meridian.clusterLabels" $ | nindent 4 }}
spec:
  selector: {{- include "meridian.nodeLabels" $ | nindent 4 }}
    meridian/zone: {{ .name | quote }}
  ports:
    - {name: grpc, port: 7400}
    {{- if $.Values.redis.enabled }}
    - {name: redis, port: 6379}
    {{- end }}
{{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $cluster }}-console
  labels: {{- include "meridian.clusterLabels" . | nindent 4 }}
spec:
  # The console is needed most when nodes are not ready.
  publishNotReadyAddresses: true
  selector: {{- include "meridian.nodeLabels" . | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ .Values.console.node | default (printf "%s-0" (first $zones).set) }}
  ports:
    - {name: console, port: 7404, appProtocol: {{ ternary "http" "https" (eq .Values.tls.source "none") }}}
