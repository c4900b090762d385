apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "zeoraid.name" . }}
  {{- include "zeoraid.metadata" . | nindent 2 }}
spec:
  maxUnavailable: 1
  # The default unhealthyPodEvictionPolicy lets a drain evict one unready pod while the others are ready. AlwaysAllow
  # would do so while another is down too, although a host that is being refilled still counts towards the quorum.
  selector:
    matchLabels:
      {{- include "zeoraid.labels" . | nindent 6 }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "zeoraid.name" . }}
  {{- include "zeoraid.metadata" . | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "zeoraid.labels" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              {{- include "zeoraid.labels" . | nindent 14 }}
      ports: [{port: 8100}, {port: 8180}, {port: 8200}, {port: 8201}, {port: 8202}]
    - from:
        - podSelector:
            matchLabels:
              {{ include "zeoraid.name" . }}-client: "true"
        {{- with .Values.networkPolicy.clients }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      ports: [{port: 8100}]
    {{- /* A rule without peers would admit everyone. */}}
    {{- with .Values.networkPolicy.admins }}
    - from:
        {{- toYaml . | nindent 8 }}
      ports: [{port: 8180}]
    {{- end }}
{{- end }}
