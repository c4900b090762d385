{{- $name := include "zeoraid.name" . -}}
{{- $held := include "zeoraid.heldPods" . | int -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  {{- include "zeoraid.metadata" . | nindent 2 }}
spec:
  serviceName: {{ $name }}-hosts
  replicas: {{ max .Values.replicas $held }}
  # The first start waits for all hosts.
  podManagementPolicy: Parallel
  {{- if $held }}
  # The next upgrade releases the pods, under the admission policies that this one installs.
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: {{ $held }}}}
  {{- end }}
  # The leader may not have noticed a quick restart yet.
  minReadySeconds: 10
  selector:
    matchLabels:
      {{- include "zeoraid.labels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "zeoraid.labels" . | nindent 8 }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      automountServiceAccountToken: false
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      # A Service named zeo would set ZEO_PORT to a URL.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 180
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- with .Values.zoneSpread }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ . }}
          labelSelector:
            matchLabels:
              {{- include "zeoraid.labels" $ | nindent 14 }}
      {{- end }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 500
        runAsGroup: 500
        fsGroup: 500
        # Otherwise each start would visit every blob.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      {{- if .Values.antiAffinity }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  {{- include "zeoraid.labels" . | nindent 18 }}
      {{- end }}
      containers:
        - name: zeoraid
          image: {{ required "set image to the image that you have built and pushed" .Values.image | quote }}
          command: {{ prepend .Values.serveFlags "start" | toJson }}
          env:
            - name: HOST
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            {{- with .Values.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: zeo, containerPort: 8100}
            - {name: admin, containerPort: 8180}
            - {name: cluster, containerPort: 8200}
            - {name: etcd-1, containerPort: 8201}
            - {name: etcd-2, containerPort: 8202}
          startupProbe:
            httpGet: {path: /healthz, port: admin}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 150
          livenessProbe:
            httpGet: {path: /healthz, port: admin}
            timeoutSeconds: 5
            failureThreshold: 6
          # A rolling update or an eviction must not stop the next host while this one is stale.
          readinessProbe:
            httpGet: {path: "/servingz?synced", port: admin}
            # Evictions ignore minReadySeconds.
            initialDelaySeconds: 10
            periodSeconds: 3
            timeoutSeconds: 5
            # The probe fails on all hosts during a failover, and the admission policies protect only ready pods.
            failureThreshold: 6
          resources: {{ toJson .Values.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: config, mountPath: /app/etc, readOnly: true}
            - {name: secret, mountPath: /run/secrets/zeoraid, readOnly: true}
            {{- with .Values.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: config
          configMap: {name: {{ $name }}}
        - name: secret
          secret:
            secretName: {{ required "set existingSecret to a Secret with the keys secret and token" .Values.existingSecret | quote }}
            defaultMode: 288 # 0440
            items: [{key: secret, path: secret}, {key: token, path: token}]
        {{- with .Values.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage | quote }}
