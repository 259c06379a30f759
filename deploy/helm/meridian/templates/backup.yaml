{{- define "meridian.backupContainer" -}}
{{ include "meridian.container" . }}
resources: {{ toJson .Values.backup.resources }}
{{- with .Values.backup.envSecret }}
envFrom: [{secretRef: {name: {{ . }}}}]
{{- end }}
{{ include "meridian.kvEnvironment" . }}
{{- if .Values.backup.claimName }}
  - {name: backups, mountPath: /backups}
{{- end }}
{{- end -}}

{{- with .Values.backup }}
{{- if .enabled }}
{{- if not (or (hasPrefix "s3://" .destination) (and .claimName (regexMatch "^/backups(/|$)" .destination))) }}
{{- fail "backup.destination must be an s3:// URL, or a path under /backups together with backup.claimName" }}
{{- end }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "meridian.cluster" $ }}-backup
  labels: {{- include "meridian.clusterLabels" $ | nindent 4 }}
spec:
  schedule: {{ .schedule | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      template:
        metadata:
          labels: {{- include "meridian.clusterLabels" $ | nindent 12 }}
            app.kubernetes.io/component: backup
        spec: {{- include "meridian.podSecurity" $ | nindent 10 }}
          automountServiceAccountToken: false
          restartPolicy: Never
          # The image has no shell, so the two commands are two containers.
          initContainers:
            - name: create {{- include "meridian.backupContainer" $ | nindent 14 }}
              command: [/bin/kv, backup, create, {{ .destination | quote }}]
          containers:
            - name: prune {{- include "meridian.backupContainer" $ | nindent 14 }}
              command: [/bin/kv, backup, prune, {{ .destination | quote }}, --keep, {{ int .keep | quote }}]
          volumes: {{- include "meridian.kvVolumes" $ | nindent 12 }}
            {{- with .claimName }}
            - {name: backups, persistentVolumeClaim: {claimName: {{ . }}}}
            {{- end }}
{{- end }}
{{- end }}
