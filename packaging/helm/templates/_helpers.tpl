{{/* A StatefulSet's name must leave room for a revision hash in a label. Truncating it could give two releases one name. */}}
{{- define "zeoraid.name" -}}
{{- $name := ternary .Release.Name (printf "%s-zeoraid" .Release.Name) (contains "zeoraid" .Release.Name) -}}
{{- if gt (len $name) 52 }}{{ fail (printf "the name %s has more than 52 characters; choose a shorter release name" $name) }}{{ end -}}
{{- $name -}}
{{- end }}

{{- define "zeoraid.labels" -}}
app.kubernetes.io/name: zeoraid
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "zeoraid.metadata" -}}
namespace: {{ .Release.Namespace | quote }}
labels:
  {{- include "zeoraid.labels" . | nindent 2 }}
{{- end }}

{{/* Empty for RollingUpdate. The value is missing after "helm upgrade --reuse-values" from an earlier chart. */}}
{{- define "zeoraid.onDelete" -}}
{{- if eq (.Values.updateStrategy | default "") "OnDelete" }}true{{ end -}}
{{- end }}

{{/* The number of pods. A surplus host counts towards the quorum until a reload removes it, so with OnDelete
its pod stays while the installed configuration lists it, or while it is ready. */}}
{{- define "zeoraid.pods" -}}
{{- $name := include "zeoraid.name" . -}}
{{- $pods := int .Values.replicas -}}
{{- $installed := $pods -}}
{{- if include "zeoraid.onDelete" . -}}
  {{- $installed = lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "replicas" 0 | int -}}
{{- end -}}
{{- range $i := untilStep $pods $installed 1 -}}
  {{- $host := printf "%s-%d" $name $i -}}
  {{- $member := lookup "v1" "ConfigMap" $.Release.Namespace $name | dig "data" "zeo.conf" "" | contains (printf "<host %s>" $host) -}}
  {{- range lookup "v1" "Pod" $.Release.Namespace $host | dig "status" "conditions" list -}}
    {{- if and (eq .type "Ready") (eq .status "True") }}{{ $member = true }}{{ end -}}
  {{- end -}}
  {{- if $member }}{{ $pods = add1 $i }}{{ end -}}
{{- end -}}
{{- $pods -}}
{{- end }}
