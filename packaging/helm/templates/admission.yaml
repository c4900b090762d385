{{- /*
With podManagementPolicy Parallel, a rolling update ignores an unready pod with a lower number, and no
disruption budget applies to it. These policies refuse its deletions meanwhile. The controller retries
whenever a pod changes.

They never delay helm uninstall or the deletion of the namespace. They protect only ready pods. After
15 to 18 s without a leader, no pod is ready, so a waiting update then stops one.
*/ -}}
{{- if include "zeoraid.admission" . }}
{{- $name := include "zeoraid.name" . }}

{{- /* The API server evaluates this policy once for each pod of the release. */}}
{{ include "zeoraid.policy" (dict "root" . "suffix" "peers" "kind" "Pod") }}
  {{- include "zeoraid.matchStops" . | nindent 2 }}
  validations:
    - expression: >-
        !has(params.metadata.deletionTimestamp) &&
        params.status.?conditions.orValue([]).exists(c, c.type == 'Ready' && c.status == 'True')
      messageExpression: "'waiting for ' + params.metadata.name + ', which is not ready'"
      reason: Forbidden

{{- /* Only the StatefulSet shows that a pod is missing, or surplus. */}}
{{ include "zeoraid.policy" (dict "root" . "suffix" "replicas" "kind" "StatefulSet") }}
  {{- include "zeoraid.matchStops" . | nindent 2 }}
    - name: owned
      expression: oldObject.metadata.?ownerReferences.orValue([]).exists(o, o.uid == params.metadata.uid)
    - name: not-scaled-to-zero
      expression: params.spec.replicas > 0
  variables:
    - name: surplus
      expression: int(oldObject.metadata.name.substring({{ add1 (len $name) }})) >= params.spec.replicas
    # A stopped host counts towards the quorum until a reload. Four of five hosts can still lose another.
    - name: dispensable
      expression: params.spec.replicas >= 4 && params.status.replicas == params.spec.replicas + 1
  validations:
    - expression: "!variables.surplus || variables.dispensable"
      message: waiting for zeoraid reload to remove this host from the cluster
      reason: Forbidden
    - expression: params.status.?readyReplicas.orValue(0) >= params.spec.replicas
      message: waiting for all hosts to be ready
      reason: Forbidden

{{- /* The disruption budget would allow one more eviction for each surplus pod. */}}
{{ include "zeoraid.policy" (dict "root" . "suffix" "evictions" "kind" "StatefulSet") }}
  # An eviction has no labels to select it by, and a fault here must not affect other pods.
  failurePolicy: Ignore
  matchConstraints:
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], resources: [pods/eviction], operations: [CREATE]}
  matchConditions:
    - name: host
      expression: request.name.matches('^{{ $name }}-[0-9]+$')
  validations:
    - expression: params.spec.replicas == 0 || params.status.replicas <= params.spec.replicas
      message: the cluster is shrinking; run zeoraid reload, and wait until the surplus pods are gone
      reason: Forbidden
{{- end }}
