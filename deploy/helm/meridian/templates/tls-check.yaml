{{- /* Rejects TLS settings with which a restarted pod could not reach the running ones. The controller checks the same. */}}
{{- $mode := include "meridian.tlsMode" . }}
{{- $issuer := include "meridian.issuer" . }}
{{- $bundle := .Values.tls.trustBundle | default "" }}
{{- $advice := "Wait until each step is complete. See \"Changing TLS\" in docs/operations/kubernetes.md" }}
{{- if and $bundle (or (contains "PRIVATE KEY" $bundle) (not (contains "-----BEGIN CERTIFICATE-----" $bundle))) }}
{{- fail "tls.trustBundle must contain CA certificates in PEM format, and no key: use --set-file tls.trustBundle=FILE" }}
{{- end }}

{{- range $pod := include "meridian.livePods" . | fromJsonArray }}
{{- $isReady := false }}
{{- range .status.conditions }}{{ if and (eq .type "Ready") (eq .status "True") }}{{ $isReady = true }}{{ end }}{{ end }}
{{- $running := .metadata.annotations | default dict }}

{{- /* The pods of an earlier chart have no annotations for TLS. */}}
{{- if not (hasKey $running "meridian/tls") }}
{{- $running = dict "meridian/tls" "off" }}
{{- range .spec.volumes }}
{{- if eq .name "tls" }}
{{- $running = dict "meridian/tls" "required" "meridian/issuer" "secrets" }}
{{- if .projected }}
{{- $reference := lookup "cert-manager.io/v1" "Certificate" $.Release.Namespace $pod.metadata.name | dig "spec" "issuerRef" dict }}
{{- $_ := set $running "meridian/issuer" (ternary "" (include "meridian.issuerName" $reference) (empty $reference)) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- if and $isReady (has (printf "%s %s" (get $running "meridian/tls") $mode) (list "off required" "required off")) }}
{{- fail (printf "turning TLS on or off at once would split the cluster. 1. Upgrade with a TLS source and tls.allowPlaintext=true. 2. Switch the clients. 3. Upgrade to the final values. %s" $advice) }}
{{- end }}
{{- $former := get $running "meridian/issuer" }}
{{- if and $isReady $former $issuer (ne $former $issuer) (not (and $bundle (eq $bundle (get $running "meridian/trust-bundle")))) }}
{{- fail (printf "changing the issuer at once would split the cluster. 1. Upgrade with the old and the new CA in tls.trustBundle. 2. Change the issuer. 3. Remove tls.trustBundle. %s" $advice) }}
{{- end }}
{{- end }}
