# The image that you have built and pushed, with its tag. Required.
image: ""
imagePullSecrets: []

# An existing Secret with the keys "secret" and "token". Required.
existingSecret: ""

# The number of hosts, each with a replica and an etcd member. At least 3.
# If you raise it while a pod is broken, an update that corrects the fault can wait until you delete that pod.
replicas: 3

# Installs the policies that keep an update from stopping a second host. They need Kubernetes 1.30 and
# cluster-wide rights. Turn this on if you have those rights, or have an administrator install them.
admissionPolicies: false

# The volume of each host. Kubernetes does not let an upgrade change these two.
storage: 10Gi
storageClass: ""

# Further lines for <zeo> and <raidstorage>, such as pack-schedule or a <backup> section.
zeoConfig: ""
mirrorConfig: ""

# Further flags for "zeoraid serve".
serveFlags: []

networkPolicy:
  enabled: true
  # Peers that may read and change the database, in addition to the pods of this namespace with the
  # label NAME-client=true. NAME is the name of the Service.
  clients: []
  # Peers that may reach the admin API, such as Prometheus.
  admins: []

# Resources for the Prometheus Operator. Set the labels by which your Prometheus selects them.
podMonitor:
  enabled: false
  labels: {}
# The rules cover every release that Prometheus scrapes, so enable them in one.
# ZeoraidAbsent fires if all pods of a release are pending or gone. Silence it for a day when you uninstall one.
prometheusRule:
  enabled: false
  labels: {}

# Keeps the hosts on different nodes. Turn it off only for a trial on one node.
antiAffinity: true
# Spreads the hosts over zones: ScheduleAnyway prefers that, DoNotSchedule requires it, and "" ignores zones.
zoneSpread: ScheduleAnyway
clusterDomain: cluster.local

# These are passed to the pod or its container unchanged.
resources:
  requests:
    cpu: 100m
    # Any host can become the leader. docs/setups/kubernetes.md has the measurement.
    memory: 512Mi
priorityClassName: ""
# An existing service account, such as one with a role for the bucket of a backup.
serviceAccountName: ""
env: []
volumes: []
volumeMounts: []
nodeSelector: {}
tolerations: []
podAnnotations: {}
