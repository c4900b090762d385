apiVersion: v1
kind: Service
metadata:
  name: {{ include "zeoraid.name" . }}
  {{- include "zeoraid.metadata" . | nindent 2 }}
spec:
  # For short-lived clients: a Service does not end the connections to a lost node.
  # The Python client reads ahead only if all its connections reach the same host.
  sessionAffinity: ClientIP
  selector:
    {{- include "zeoraid.labels" . | nindent 4 }}
  ports:
    - {name: zeo, port: 8100, targetPort: zeo}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "zeoraid.name" . }}-hosts
  {{- include "zeoraid.metadata" . | nindent 2 }}
spec:
  clusterIP: None
  # No host is ready before the hosts have found each other.
  publishNotReadyAddresses: true
  selector:
    {{- include "zeoraid.labels" . | nindent 4 }}
  ports:
    - {name: admin, port: 8180, targetPort: admin}
    - {name: cluster, port: 8200, targetPort: cluster}
