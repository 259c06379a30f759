{{/* The pod template of the nodes of `zone`. */}}
{{- define "meridian.nodePod" -}}
{{- $root := .root -}}
{{- $cluster := include "meridian.cluster" $root -}}
{{- $hasTls := ne $root.Values.tls.source "none" -}}
{{- $stopDelay := ternary $root.Values.stopDelaySeconds 5 (hasKey $root.Values "stopDelaySeconds") -}}
{{- with $zone := .zone -}}
metadata:
  labels: {{- include "meridian.nodeLabels" $root | nindent 4 }}
    meridian/zone: {{ .name | quote }}
  annotations:
    # The files are part of the pod, so a pod whose process restarts keeps its configuration.
    meridian/cluster.toml: | {{- include "meridian.clusterFile" $root | nindent 6 }}
    meridian/node.toml: | {{- include "meridian.nodeFile" $root | nindent 6 }}
    meridian/tls: {{ include "meridian.tlsMode" $root | quote }}
    meridian/issuer: {{ include "meridian.issuer" $root | quote }}
    {{- with $root.Values.tls.trustBundle }}
    meridian/trust-bundle: {{ toJson . }}
    {{- end }}
    {{- with $root.Values.podAnnotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec: {{- include "meridian.podSecurity" $root | nindent 2 }}
  automountServiceAccountToken: false
  terminationGracePeriodSeconds: {{ add 60 $stopDelay }}
  {{- with $root.Values.priorityClassName }}
  priorityClassName: {{ . }}
  {{- end }}
  {{- with .nodeSelector }}
  nodeSelector: {{ toJson . }}
  {{- end }}
  affinity: {{ include "meridian.nodeAffinity" (dict "root" $root "zone" $zone) }}
  containers:
    - name: node {{- include "meridian.container" $root | nindent 6 }}
      command: [/bin/kv-node, --config, /etc/meridian/node.toml]
      env:
        - {name: KV_NODE_NODE, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: KV_NODE_ZONE, value: {{ .name | quote }}}
        - {name: KV_NODE_ADDR, value: "$(KV_NODE_NODE).{{ .domain }}:7400"}
        - {name: KV_NODE_PEER_ADDR, value: "$(KV_NODE_NODE).{{ .domain }}:7401"}
        - {name: KV_NODE_STOP_DELAY_MS, value: {{ mul 1000 $stopDelay | quote }}}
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
        {{- if $root.Values.redis.enabled }}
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
      resources: {{ toJson $root.Values.resources }}
      volumeMounts:
        - {name: data, mountPath: /data}
        - {name: config, mountPath: /etc/meridian, readOnly: true}
        {{- if $hasTls }}
        - {name: tls, mountPath: /tls, readOnly: true}
        {{- end }}
  volumes:
    - name: config
      downwardAPI:
        items:
          - {path: cluster.toml, fieldRef: {fieldPath: "metadata.annotations['meridian/cluster.toml']"}}
          - {path: node.toml, fieldRef: {fieldPath: "metadata.annotations['meridian/node.toml']"}}
    {{- if $hasTls }}
    - name: tls
      projected:
        defaultMode: 0440
        sources:
          {{- if eq $root.Values.tls.source "secrets" }}
          - secret: {name: {{ .set }}-tls}
          {{- else }}
          # The list does not depend on the number of nodes, so that scaling restarts no pod.
          {{- range $ordinal := until (int $root.Values.tls.certManager.nodesPerZoneMax) }}
          {{- $node := printf "%s-%d" $zone.set $ordinal }}
          - secret:
              name: {{ $node }}-{{ include "meridian.nodeSecretSuffix" $root }}
              optional: {{ ne $ordinal 0 }}
              items:
                - {key: tls.crt, path: {{ $node }}.crt}
                - {key: tls.key, path: {{ $node }}.key}
                {{- if and (eq $ordinal 0) (not $root.Values.tls.trustBundle) }}
                - {key: ca.crt, path: ca.crt}
                {{- end }}
          {{- end }}
          {{- end }}
          {{- if $root.Values.tls.trustBundle }}
          # A later source replaces the file of an earlier one.
          - downwardAPI:
              items: [{path: ca.crt, fieldRef: {fieldPath: "metadata.annotations['meridian/trust-bundle']"}}]
          {{- end }}
    {{- end }}
{{- end }}
{{- end -}}
