{{/* The name of the cluster, which prefixes all object names. */}}
{{- define "meridian.cluster" -}}
{{- $name := .Values.cluster | default .Release.Name -}}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,26}[a-z0-9])?$" $name) -}}
{{- fail "the release name is not usable as a cluster name: set `cluster` to at most 28 lowercase letters, digits and hyphens" -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{/* The zones with all defaults filled in, as JSON: {"all": [...], "local": [...]}. `set` is the name of the zone's StatefulSet. */}}
{{- define "meridian.zones" -}}
{{- $all := list -}}
{{- $local := list -}}
{{- $names := dict -}}
{{- range $index, $given := .Values.zones -}}
{{- $set := printf "%s-%s" (include "meridian.cluster" $) .name -}}
{{- $domain := printf "%s-nodes.%s.svc.%s" $set $.Release.Namespace $.Values.clusterDomain -}}
{{- $zone := dict "id" (add1 $index) "set" $set "nodes" 3 "local" true "initial" true "domain" $domain -}}
{{- range $key, $value := $given }}{{ $_ := set $zone $key $value }}{{ end -}}
{{- if hasKey $names .name }}{{ fail (printf "zone %s is listed twice" .name) }}{{ end -}}
{{- $_ := set $names .name true -}}
{{- if not (or $zone.local (hasKey $given "domain")) -}}
{{- fail (printf "zone %s is not local: set its `domain` to the DNS domain of its pods" .name) -}}
{{- end -}}
{{- if and (eq $.Values.tls.source "certManager") (gt (int $zone.nodes) (int $.Values.tls.certManager.nodesPerZoneMax)) -}}
{{- fail (printf "zone %s has too many nodes: raise tls.certManager.nodesPerZoneMax" .name) -}}
{{- end -}}
{{- $all = append $all $zone -}}
{{- if $zone.local }}{{ $local = append $local $zone }}{{ end -}}
{{- end -}}
{{- if not $local }}{{ fail "no zone is local: set `local: true` for the zones that this release runs" }}{{ end -}}
{{- dict "all" $all "local" $local | toJson -}}
{{- end -}}

{{/* The labels that select all pods of the cluster. */}}
{{- define "meridian.clusterLabels" -}}
app.kubernetes.io/name: meridian
meridian/cluster: {{ include "meridian.cluster" . }}
{{- end -}}

{{/* The labels that select the pods of all nodes. */}}
{{- define "meridian.nodeLabels" -}}
{{ include "meridian.clusterLabels" . }}
app.kubernetes.io/component: node
{{- end -}}

{{- define "meridian.podSecurity" -}}
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  {{- $user := .Values.userId | default 65532 }}
  {{- if not (kindIs "string" $user) }}
  runAsUser: {{ int $user }}
  runAsGroup: {{ int $user }}
  fsGroup: {{ int $user }}
  {{- end }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
{{- with .Values.image.pullSecrets }}
imagePullSecrets: {{ toJson . }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- end -}}

{{- define "meridian.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (include "meridian.imageTag" .) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end -}}

{{/*
The addresses of the first three nodes of each zone in `zones`, on `port`. They do not depend on the number of nodes, so that scaling
restarts no pod.
*/}}
{{- define "meridian.seeds" -}}
{{- $addresses := list -}}
{{- range $ordinal := until 3 -}}
{{- range $.zones }}{{ $addresses = append $addresses (printf "%s-%d.%s:%d" .set $ordinal .domain $.port) }}{{ end -}}
{{- end -}}
{{- join "," $addresses -}}
{{- end -}}

{{/* The environment of a container that runs kv as an operator. While plain text is allowed, some pods may not have TLS yet. */}}
{{- define "meridian.kvEnvironment" -}}
- name: KV_ENDPOINTS
  value: {{ include "meridian.seeds" (dict "zones" (include "meridian.zones" . | fromJson).local "port" 7400) }}
- {name: HOME, value: /tmp}
{{- if eq (include "meridian.tlsMode" .) "required" }}
- {name: KV_CERT, value: /tls/tls.crt}
{{- end }}
{{- end -}}

{{- define "meridian.kvMounts" -}}
- {name: tmp, mountPath: /tmp}
{{- if ne .Values.tls.source "none" }}
- {name: tls, mountPath: /tls, readOnly: true}
{{- end }}
{{- end -}}

{{- define "meridian.kvVolumes" -}}
- {name: tmp, emptyDir: {}}
{{- if ne .Values.tls.source "none" }}
- name: tls
  projected:
    defaultMode: 0440
    sources:
      - secret:
          name: {{ include "meridian.cluster" . }}-operator-tls
      {{- if .Values.tls.trustBundle }}
          items: [{key: tls.crt, path: tls.crt}, {key: tls.key, path: tls.key}]
      - configMap: {name: {{ include "meridian.cluster" . }}-trust-bundle}
      {{- end }}
{{- end }}
{{- end -}}

{{/* Identifies the values and the pod templates. The release revision cannot, because it is always 1 under `helm template`. */}}
{{- define "meridian.releaseHash" -}}
{{- $text := toJson .Values -}}
{{- range (include "meridian.zones" . | fromJson).local -}}
{{- $text = print $text (include "meridian.nodePod" (dict "root" $ "zone" .)) -}}
{{- end -}}
{{- sha256sum $text | trunc 16 -}}
{{- end -}}
