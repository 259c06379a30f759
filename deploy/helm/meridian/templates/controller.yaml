{{- $cluster := include "meridian.cluster" . }}
{{- $sets := list }}
{{- range (include "meridian.zones" . | fromJson).local }}{{ $sets = append $sets .set }}{{ end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $cluster }}-controller
  labels: {{- include "meridian.clusterLabels" . | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $cluster }}-controller
  labels: {{- include "meridian.clusterLabels" . | nindent 4 }}
rules:
  - {apiGroups: [apps], resources: [statefulsets], verbs: [list]}
  - {apiGroups: [apps], resources: [statefulsets/scale], resourceNames: {{ toJson $sets }}, verbs: [patch]}
  - {apiGroups: [""], resources: [pods, persistentvolumeclaims], verbs: [list, delete]}
  - {apiGroups: [""], resources: [pods/eviction, configmaps], verbs: [create]}
  - {apiGroups: [""], resources: [configmaps], resourceNames: [{{ $cluster }}-state], verbs: [get, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $cluster }}-controller
  labels: {{- include "meridian.clusterLabels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $cluster }}-controller}
subjects:
  - {kind: ServiceAccount, name: {{ $cluster }}-controller, namespace: {{ .Release.Namespace }}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $cluster }}-controller
  labels: {{- include "meridian.clusterLabels" . | nindent 4 }}
  annotations:
    meridian/release-hash: {{ include "meridian.releaseHash" . | quote }}
    meridian/replica-guard: {{ include "meridian.hasReplicaGuard" . | quote }}
spec:
  # Two controllers could restart two nodes at once.
  replicas: 1
  strategy:
    type: Recreate
  selector:
    matchLabels: {{- include "meridian.clusterLabels" . | nindent 6 }}
      app.kubernetes.io/component: controller
  template:
    metadata:
      labels: {{- include "meridian.clusterLabels" . | nindent 8 }}
        app.kubernetes.io/component: controller
    spec: {{- include "meridian.podSecurity" . | nindent 6 }}
      serviceAccountName: {{ $cluster }}-controller
      {{- with .Values.controller.nodeSelector }}
      nodeSelector: {{ toJson . }}
      {{- end }}
      containers:
        - name: controller {{- include "meridian.container" . | nindent 10 }}
          command: [/bin/kv, kubernetes, control, {{ $cluster | quote }}{{ if eq (include "meridian.tlsMode" .) "both" }}, --cert=/tls/tls.crt{{ end }}]
          resources: {{ toJson .Values.controller.resources }}
          env: {{- include "meridian.kvEnvironment" . | nindent 12 }}
          volumeMounts: {{- include "meridian.kvMounts" . | nindent 12 }}
      volumes: {{- include "meridian.kvVolumes" . | nindent 8 }}
