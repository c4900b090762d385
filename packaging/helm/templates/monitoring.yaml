{{- /* The parentheses allow "helm upgrade --reuse-values" from a version without these values. */ -}}
{{- $name := include "zeoraid.name" . -}}
{{- if (.Values.podMonitor).enabled }}
{{- if and .Values.networkPolicy.enabled (not .Values.networkPolicy.admins) }}
{{- fail "podMonitor needs Prometheus in networkPolicy.admins; the NetworkPolicy would block every scrape" }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{ merge (include "zeoraid.labels" . | fromYaml) (.Values.podMonitor.labels | default dict) | toJson }}
spec:
  selector:
    matchLabels:
      {{- include "zeoraid.labels" . | nindent 6 }}
  podMetricsEndpoints:
    - port: admin
      path: /metrics
      # The alert rules and the dashboard expect these labels. A pod's name, unlike its address, survives a restart.
      relabelings:
        - {action: replace, targetLabel: job, replacement: zeoraid}
        - {action: replace, targetLabel: cluster, replacement: {{ printf "%s/%s" .Release.Namespace $name | quote }}}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_namespace, __meta_kubernetes_pod_name], separator: /}
{{- end }}
{{- if (.Values.prometheusRule).enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{ merge (include "zeoraid.labels" . | fromYaml) (.Values.prometheusRule.labels | default dict) | toJson }}
spec:
  {{- .Files.Get "alerts.yml" | fromYaml | toYaml | nindent 2 }}
{{- end }}
