{{/* The affinity of the pods of `zone`, as JSON. Two zones that fail together take the quorum of a sync keyspace with them. */}}
{{- define "meridian.nodeAffinity" -}}
{{- $labels := include "meridian.nodeLabels" .root | fromYaml -}}
{{- $separation := .root.Values.zoneSeparation | default "failureDomain" -}}
{{- $machine := "kubernetes.io/hostname" -}}
{{- $domain := "topology.kubernetes.io/zone" -}}
{{- $isOther := dict "key" "meridian/zone" "operator" "NotIn" "values" (list .zone.name) -}}
{{- $otherZones := dict "matchLabels" $labels "matchExpressions" (list $isOther) -}}
{{- $ownZone := dict "matchLabels" (merge (dict "meridian/zone" .zone.name) $labels) -}}
{{- $anyNode := dict "topologyKey" $machine "labelSelector" (dict "matchLabels" $labels) -}}

{{- $affinity := dict -}}
{{- $apart := dict -}}
{{- $required := list -}}
{{- if eq .root.Values.antiAffinity "required" -}}
{{- $required = append $required $anyNode -}}
{{- else -}}
{{- $_ := set $apart "preferredDuringSchedulingIgnoredDuringExecution" (list (dict "weight" 100 "podAffinityTerm" $anyNode)) -}}
{{- end -}}
{{- if ne $separation "none" -}}
{{- $required = append $required (dict "topologyKey" $machine "labelSelector" $otherZones) -}}
{{- end -}}

{{- /* A zone stays in one failure domain, because it would otherwise leave none to the other zones. */ -}}
{{- if and (eq $separation "failureDomain") (not .zone.nodeSelector) -}}
{{- $required = append $required (dict "topologyKey" $domain "labelSelector" $otherZones) -}}
{{- $together := list (dict "topologyKey" $domain "labelSelector" $ownZone) -}}
{{- $_ := set $affinity "podAffinity" (dict "requiredDuringSchedulingIgnoredDuringExecution" $together) -}}
{{- end -}}

{{- with $required -}}
{{- $_ := set $apart "requiredDuringSchedulingIgnoredDuringExecution" . -}}
{{- end -}}
{{- toJson (set $affinity "podAntiAffinity" $apart) -}}
{{- end -}}
