{{- /*
The StatefulSets have no `replicas`, because only the controller knows when a pod may stop. An update that replaces the whole object
would reset it to 1. The controller uses the scale subresource, which this policy does not match.
*/}}
{{- if include "meridian.hasReplicaGuard" . }}
{{- $name := printf "meridian.%s.%s" .Release.Namespace (include "meridian.cluster" .) }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}
  labels: {{- include "meridian.clusterLabels" . | nindent 4 }}
spec:
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ .Release.Namespace | quote }}}
    objectSelector:
      matchLabels: {{- include "meridian.nodeLabels" . | nindent 8 }}
    resourceRules:
      - {apiGroups: [apps], apiVersions: [v1], resources: [statefulsets], operations: [UPDATE], scope: Namespaced}
    matchPolicy: Equivalent
  validations:
    - expression: object.spec.replicas >= oldObject.spec.replicas
      message: this update would stop nodes that are not drained. Repeat it without --force-replace, and scale with the value `nodes`
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}
  labels: {{- include "meridian.clusterLabels" . | nindent 4 }}
spec:
  policyName: {{ $name }}
  validationActions: [Deny]
{{- end }}
