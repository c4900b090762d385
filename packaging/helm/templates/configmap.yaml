{{- /* The pods mount this file, so that "zeoraid reload" can add a host. Variables would need a rolling
restart, which would wait forever for the new host to be in sync. */ -}}
{{- $name := include "zeoraid.name" . -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  {{- include "zeoraid.metadata" . | nindent 2 }}
data:
  zeo.conf: |
    <zeo>
      address [::]:8100
      {{- .Values.zeoConfig | nindent 6 }}
    </zeo>
    <admin>
      address [::]:8180
      token-file /run/secrets/zeoraid/token
    </admin>
    <cluster>
      secret-file /run/secrets/zeoraid/secret
      listen 0.0.0.0
      {{- range until (int .Values.replicas) }}
      <host {{ $name }}-{{ . }}>
        address {{ $name }}-{{ . }}.{{ $name }}-hosts.{{ $.Release.Namespace }}.svc.{{ $.Values.clusterDomain }}:8200
      </host>
      {{- end }}
    </cluster>
    <raidstorage 1>
      state-dir /data/zeoraid-state
      {{- .Values.mirrorConfig | nindent 6 }}
      {{- range until (int .Values.replicas) }}
      <filestorage {{ $name }}-{{ . }}>
        host {{ $name }}-{{ . }}
        path /data/filestorage/Data.fs
        blob-dir /data/blobstorage
      </filestorage>
      {{- end }}
    </raidstorage>
