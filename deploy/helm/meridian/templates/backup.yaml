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
      # A Job that hangs would keep all later ones from starting.
      activeDeadlineSeconds: {{ .deadlineSeconds | default 21600 | int }}
      backoffLimit: 2
      # A retry helps against an eviction or an unavailable cluster, but would only repeat a partial backup.
      podFailurePolicy:
        rules: [{action: FailJob, onExitCodes: {operator: In, values: [1, 2]}}]
      template:
        metadata:
          labels: {{- include "meridian.clusterLabels" $ | nindent 12 }}
            app.kubernetes.io/component: backup
        spec: {{- include "meridian.podSecurity" $ | nindent 10 }}
          automountServiceAccountToken: false
          restartPolicy: Never
          {{- with .serviceAccountName }}
          serviceAccountName: {{ . | quote }}
          {{- end }}
          containers:
            - name: create {{- include "meridian.container" $ | nindent 14 }}
              command: [/bin/kv, backup, create, {{ .destination | quote }}, --keep={{ int .keep }}, --allow-zone-down{{ if .allowStale }}, --allow-stale{{ end }}]
              resources: {{ toJson .resources }}
              {{- with .envSecret }}
              envFrom: [{secretRef: {name: {{ . }}}}]
              {{- end }}
              env: {{- include "meridian.kvEnvironment" $ | nindent 16 }}
                {{- if .encryptionKeySecret }}
                - {name: KV_BACKUP_KEY_FILE, value: /encryption/key}
                {{- end }}
              volumeMounts: {{- include "meridian.kvMounts" $ | nindent 16 }}
                {{- if .claimName }}
                - {name: backups, mountPath: /backups}
                {{- end }}
                {{- if .encryptionKeySecret }}
                - {name: encryption, mountPath: /encryption, readOnly: true}
                {{- end }}
          volumes: {{- include "meridian.kvVolumes" $ | nindent 12 }}
            {{- with .encryptionKeySecret }}
            - {name: encryption, secret: {secretName: {{ . | quote }}, defaultMode: 0440}}
            {{- end }}
            {{- with .claimName }}
            - {name: backups, persistentVolumeClaim: {claimName: {{ . }}}}
            {{- end }}
{{- end }}
{{- end }}
