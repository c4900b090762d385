{{/* Not empty if the release includes the policies. They are optional because a template cannot test for the rights
that they need, and an installer that is limited to a namespace must keep working. */}}
{{- define "zeoraid.admission" -}}
{{- $supported := semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version -}}
{{- if and .Values.admissionPolicies $supported }}true{{ end -}}
{{- end }}

{{/* Policies have no namespace, so their names include it. */}}
{{- define "zeoraid.policyPrefix" -}}
{{ .Release.Namespace }}.{{ include "zeoraid.name" . }}
{{- end }}

{{/* The number of installed pods if this upgrade must stop none of them, and otherwise empty. New policies
take effect a second after Helm has changed the StatefulSet, which is too late if a host is down already. */}}
{{- define "zeoraid.heldPods" -}}
{{- if include "zeoraid.admission" . -}}
  {{- /* Helm would change the StatefulSet before it fails on the policies. This fails first, and the error quotes the name. */ -}}
  {{- $_ := lookup "admissionregistration.k8s.io/v1" "ValidatingAdmissionPolicy" "" "without cluster-wide rights, set admissionPolicies=false" -}}
  {{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "zeoraid.name" .) -}}
  {{- $pods := dig "spec" "replicas" 0 $installed | int -}}
  {{- $ready := dig "status" "readyReplicas" 0 $installed | int -}}
  {{- $degraded := lt $ready $pods -}}
  {{- $shrinking := lt (int .Values.replicas) $pods -}}
  {{- if and $ready (or $degraded $shrinking) -}}
    {{- $binding := printf "%s.peers" (include "zeoraid.policyPrefix" .) -}}
    {{- if not (lookup "admissionregistration.k8s.io/v1" "ValidatingAdmissionPolicyBinding" "" $binding) }}{{ $pods }}{{ end -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/* Helm keeps the policies. They then also cover a rollback to a chart without them. Besides, once the last
policy that reads StatefulSets is deleted, the API server (1.34) gives later ones stale data until it restarts. */}}
{{- define "zeoraid.policyMetadata" -}}
name: {{ include "zeoraid.policyPrefix" .root }}.{{ .suffix }}
labels:
  {{- include "zeoraid.labels" .root | nindent 2 }}
annotations:
  helm.sh/resource-policy: keep
{{- end }}

{{/* A binding, and the beginning of its policy, whose params are the release's objects of one kind. */}}
{{- define "zeoraid.policy" -}}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  {{- include "zeoraid.policyMetadata" . | nindent 2 }}
spec:
  policyName: {{ include "zeoraid.policyPrefix" .root }}.{{ .suffix }}
  validationActions: [Deny]
  matchResources:
    namespaceSelector:
      matchLabels:
        kubernetes.io/metadata.name: {{ .root.Release.Namespace | quote }}
  paramRef:
    namespace: {{ .root.Release.Namespace | quote }}
    parameterNotFoundAction: Allow
    selector:
      matchLabels:
        {{- include "zeoraid.labels" .root | nindent 8 }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  {{- include "zeoraid.policyMetadata" . | nindent 2 }}
spec:
  paramKind: {apiVersion: {{ eq .kind "Pod" | ternary "v1" "apps/v1" }}, kind: {{ .kind }}}
{{- end }}

{{/* Matches the StatefulSet controller's deletion of a working host. */}}
{{- define "zeoraid.matchStops" -}}
matchConstraints:
  objectSelector:
    matchLabels:
      {{- include "zeoraid.labels" . | nindent 6 }}
  resourceRules:
    - {apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [DELETE]}
matchConditions:
  # The controller's user name varies. Unlike kubectl and the garbage collector, it sends no propagation policy.
  - name: from-controller
    expression: "!has(request.options.propagationPolicy)"
  - name: running
    expression: oldObject.status.phase == 'Running' && !has(oldObject.metadata.deletionTimestamp)
  - name: ready
    expression: oldObject.status.?conditions.orValue([]).exists(c, c.type == 'Ready' && c.status == 'True')
  # Kubernetes sets this condition before it deletes a pod for a preemption, a taint or a deleted node.
  - name: not-displaced
    expression: "!oldObject.status.?conditions.orValue([]).exists(c, c.type == 'DisruptionTarget' && c.status == 'True')"
{{- end }}
