{{/* Helpers that read the running release. Under `helm template` they find nothing. */}}

{{/* The pods of all nodes, as JSON. */}}
{{- define "meridian.livePods" -}}
{{- $pods := list -}}
{{- $cluster := include "meridian.cluster" . -}}
{{- range (lookup "v1" "Pod" .Release.Namespace "").items -}}
{{- $labels := .metadata.labels | default dict -}}
{{- if and (eq (get $labels "meridian/cluster") $cluster) (eq (get $labels "app.kubernetes.io/component") "node") -}}
{{- $pods = append $pods . -}}
{{- end -}}
{{- end -}}
{{- toJson $pods -}}
{{- end -}}

{{/* The controller's Deployment, as JSON. Its annotations keep the defaults with which the release was installed. */}}
{{- define "meridian.liveController" -}}
{{- lookup "apps/v1" "Deployment" .Release.Namespace (printf "%s-controller" (include "meridian.cluster" .)) | toJson -}}
{{- end -}}

{{/* A release that runs `latest`, the default of earlier charts, keeps it, because its registry may have no other tag. */}}
{{- define "meridian.imageTag" -}}
{{- $default := .Chart.AppVersion -}}
{{- range include "meridian.liveController" . | fromJson | dig "spec" "template" "spec" "containers" list -}}
{{- if eq .image (printf "%s:latest" $.Values.image.repository) }}{{ $default = "latest" }}{{ end -}}
{{- end -}}
{{- .Values.image.tag | default $default -}}
{{- end -}}

{{/* "true" or empty. With `auto`, nothing needs a cluster-wide permission that the release has not needed before. */}}
{{- define "meridian.hasReplicaGuard" -}}
{{- $live := include "meridian.liveController" . | fromJson -}}
{{- if kindIs "bool" .Values.replicaGuard -}}
{{- ternary "true" "" .Values.replicaGuard -}}
{{- else if $live -}}
{{- dig "metadata" "annotations" "meridian/replica-guard" "" $live -}}
{{- end -}}
{{- end -}}
