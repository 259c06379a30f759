{{- $cluster := include "meridian.cluster" . }}
{{- $hasTls := ne .Values.tls.source "none" }}
{{- range $zone := (include "meridian.zones" . | fromJson).local }}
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
spec:
  serviceName: {{ .set }}-nodes
  podManagementPolicy: Parallel
  # A rolling update would restart one pod of every zone at once, and `sync` shards would lose their quorum.
  updateStrategy:
    type: OnDelete
  selector:
    matchLabels: {{- include "meridian.nodeLabels" $ | nindent 6 }}
      meridian/zone: {{ .name | quote }}
  template:
    metadata:
      labels: {{- include "meridian.nodeLabels" $ | nindent 8 }}
        meridian/zone: {{ .name | quote }}
      annotations:
        meridian/config-hash: {{ print (include "meridian.clusterFile" $) (include "meridian.nodeFile" $) | sha256sum | quote }}
        {{- with $.Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec: {{- include "meridian.podSecurity" $ | nindent 6 }}
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 60
      {{- with $.Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      {{- with .nodeSelector }}
      nodeSelector: {{ toJson . }}
      {{- end }}
      affinity:
        podAntiAffinity:
          {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (include "meridian.nodeLabels" $ | fromYaml)) }}
          {{- if eq $.Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $term }}]
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm: {{ toJson $term }}}]
          {{- end }}
      containers:
        - name: node {{- include "meridian.container" $ | nindent 10 }}
          command: [/bin/kv-node, --config, /etc/meridian/node.toml]
          env:
            - {name: KV_NODE_NODE, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: KV_NODE_ZONE, value: {{ .name | quote }}}
            - {name: KV_NODE_ADDR, value: "$(KV_NODE_NODE).{{ .domain }}:7400"}
            - {name: KV_NODE_PEER_ADDR, value: "$(KV_NODE_NODE).{{ .domain }}:7401"}
            # The controller sets this key once the cluster exists. A pod with an empty volume then joins instead of bootstrapping.
            - name: KV_NODE_NO_BOOTSTRAP
              valueFrom:
                configMapKeyRef: {name: {{ $cluster }}-state, key: bootstrapped, optional: true}
            {{- if $hasTls }}
            - {name: KV_NODE_CERT, value: "/tls/$(KV_NODE_NODE).crt"}
            {{- end }}
          ports:
            - {name: grpc, containerPort: 7400}
            - {name: peer, containerPort: 7401}
            - {name: metrics, containerPort: 7402}
            - {name: console, containerPort: 7404}
            {{- if $.Values.redis.enabled }}
            - {name: redis, containerPort: 6379}
            {{- end }}
          # The node listens only after it has opened its store, and a new node only after a peer has admitted it.
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 2
            failureThreshold: 900
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 2
          resources: {{ toJson $.Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: config, mountPath: /etc/meridian, readOnly: true}
            {{- if $hasTls }}
            - {name: tls, mountPath: /tls, readOnly: true}
            {{- end }}
      volumes:
        - {name: config, configMap: {name: {{ $cluster }}-config}}
        {{- if eq $.Values.tls.source "secrets" }}
        - name: tls
          secret:
            secretName: {{ .set }}-tls
            defaultMode: 0440
        {{- else if $hasTls }}
        # The list does not depend on the number of nodes, so that scaling restarts no pod.
        - name: tls
          projected:
            defaultMode: 0440
            sources:
              {{- range $ordinal := until (int $.Values.tls.certManager.nodesPerZoneMax) }}
              {{- $node := printf "%s-%d" $zone.set $ordinal }}
              - secret:
                  name: {{ $node }}-tls
                  optional: {{ ne $ordinal 0 }}
                  items:
                    - {key: tls.crt, path: {{ $node }}.crt}
                    - {key: tls.key, path: {{ $node }}.key}
                    {{- if eq $ordinal 0 }}
                    - {key: ca.crt, path: ca.crt}
                    {{- end }}
              {{- end }}
        {{- end }}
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
