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
