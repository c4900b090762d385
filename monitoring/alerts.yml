# Prometheus alert rules. List this file under rule_files, and scrape the admin API with the
# job name zeoraid. To test the rules, run: promtool test rules alerts_test.yml
groups:
  - name: zeoraid
    rules:
      - alert: ZeoraidDown
        expr: up{job="zeoraid"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "zeoraid on {{ $labels.instance }} is not responding"
          description: "The database may be unavailable to clients. Check that the service is running, and read its log."

      # A pending pod is no target, so its series ends instead of becoming 0. The first part names a cluster that
      # has vanished within the last day, also beside others. The second lasts for as long as there is no target at all.
      # vector(0) excludes targets without a cluster label, so that adding the label raises no alert.
      - alert: ZeoraidAbsent
        expr: (group by (job, cluster) (last_over_time(up{job="zeoraid"}[1d])) unless on (cluster) (up{job="zeoraid"} or vector(0))) or on (job) absent(up{job="zeoraid"})
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus finds no zeoraid server{{ with $labels.cluster }} of cluster {{ . }}{{ end }}"
          description: "The database may be unavailable to clients. Check that its pods are running, and that the job zeoraid has targets."

      - alert: ZeoraidMirrorFailed
        expr: zeoraid_mirror_condition{condition="failed"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "mirror {{ $labels.mirror }} is not accepting commits"
          description: "For the cause, run on {{ $labels.instance }}: zeoraid status"

      - alert: ZeoraidLastCopyMayBeLost
        expr: zeoraid_backend_may_be_lost == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "backend {{ $labels.backend }} is the last in-sync backend of mirror {{ $labels.mirror }} and may be lost"
          description: "Its file may have been removed, or its disk may be hung. Do not stop the server. On {{ $labels.instance }}, run: zeoraid status"

      # Cluster alerts. To monitor several clusters, give the targets of each a distinct "cluster" label.
      - alert: ZeoraidNoLeader
        expr: max by (job, cluster) (zeoraid_leading) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "the cluster has no leader"
          description: "No host is serving clients. On any host, run: zeoraid status"

      - alert: ZeoraidNobodyCouldTakeOver
        # The last two conditions cover servers that lack zeoraid_failover_possible.
        expr: zeoraid_leading == 1 and (zeoraid_failover_possible < zeoraid_failover_configured or zeoraid_cluster_standbys == 0 or zeoraid_lease_left_seconds == 0)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "if {{ $labels.instance }} fails, no standby can take over"
          description: "A host, a backend or etcd is not ready for a failover. For the cause, run on {{ $labels.instance }}: zeoraid status"

      - alert: ZeoraidEtcdNeedsCare
        expr: zeoraid_etcd_warning == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "etcd needs attention"
          description: "etcd is filling up, or has lost a member or its quorum, which endangers failover from {{ $labels.instance }}. For advice, run on that host: zeoraid status"

      - alert: ZeoraidLeadersChangeOften
        # Planned switchovers count only on servers that lack zeoraid_failovers_total.
        expr: sum by (job, cluster) (increase(zeoraid_failovers_total[1h]) or increase(zeoraid_take_overs_total[1h])) > 3
        labels: {severity: warning}
        annotations:
          summary: "the cluster leader changed unexpectedly more than three times in the last hour"
          description: "Each failover disconnects the clients. See the logs of the hosts for the cause."

      - alert: ZeoraidMemberFailed
        expr: max without (state) (zeoraid_backend_state{state=~"failed|suspect"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "backend {{ $labels.backend }} of mirror {{ $labels.mirror }} has failed"
          description: "The mirror continues without this backend. On {{ $labels.instance }}, run: zeoraid status"

      # Also fires if a backend is left disabled or fails repeatedly.
      - alert: ZeoraidMirrorNotOptimal
        expr: zeoraid_mirror_condition{condition="optimal"} == 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "mirror {{ $labels.mirror }} has had fewer in-sync backends than configured for an hour"
          description: "Another failure may stop commits. On {{ $labels.instance }}, run: zeoraid status"

      - alert: ZeoraidMirrorHasWarnings
        expr: zeoraid_mirror_warnings > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "mirror {{ $labels.mirror }} needs attention"
          description: "The metric zeoraid_warning lists the warnings. For details, run on {{ $labels.instance }}: zeoraid status"

      - alert: ZeoraidDiskLow
        expr: zeoraid_backend_low_room == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the disk of backend {{ $labels.backend }} of mirror {{ $labels.mirror }} is nearly full"
          description: "If the disk fills up, the mirror continues without this backend. If all disks fill up, commits fail. On {{ $labels.instance }}, run: zeoraid status"

      - alert: ZeoraidDiskFullWithinADay
        expr: predict_linear(zeoraid_backend_free_bytes[6h], 24 * 3600) < 0 and zeoraid_backend_free_bytes < 0.4 * zeoraid_backend_disk_bytes
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "the disk of backend {{ $labels.backend }} of mirror {{ $labels.mirror }} will be full within a day"
          description: "The forecast is based on the last six hours. On {{ $labels.instance }}, run: zeoraid details"

      - alert: ZeoraidCopyFarBehind
        expr: zeoraid_backend_lag_seconds > 900 and on (job, instance, mirror, backend) zeoraid_backend_role{role="async"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "asynchronous backend {{ $labels.backend }} of mirror {{ $labels.mirror }} is {{ $value | humanizeDuration }} behind"
          description: "The backend is too slow or unreachable. On {{ $labels.instance }}, run: zeoraid details"

      - alert: ZeoraidMembersDiffer
        # Also fires for findings that predate the first scrape.
        expr: increase(zeoraid_mirror_scrub_findings_total[1h]) > 0 or (zeoraid_mirror_scrub_findings_total > 0 unless zeoraid_mirror_scrub_findings_total offset 1h)
        labels: {severity: warning}
        annotations:
          summary: "the backends of mirror {{ $labels.mirror }} differ"
          description: "A scrub (background verification) found differences. On {{ $labels.instance }}, run: zeoraid details"

      - alert: ZeoraidChecksumErrors
        expr: increase(zeoraid_backend_checksum_errors_total[1h]) > 0 or (zeoraid_backend_checksum_errors_total > 0 unless zeoraid_backend_checksum_errors_total offset 1h)
        labels: {severity: warning}
        annotations:
          summary: "backend {{ $labels.backend }} of mirror {{ $labels.mirror }} has checksum errors"
          description: "Its disk has returned damaged data or read errors. On {{ $labels.instance }}, run: zeoraid details"

      - alert: ZeoraidCommitLockHeld
        expr: zeoraid_zeo_lock_time_seconds > 60
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "commits are blocked on storage {{ $labels.storage }}"
          description: "One client has held the commit lock for {{ $value | humanizeDuration }}. Set transaction-timeout in <zeo> to abort such transactions."

      - alert: ZeoraidBackupFailing
        expr: zeoraid_backup_failing == 1
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "backup {{ $labels.backup }} of mirror {{ $labels.mirror }} is failing"
          description: "On {{ $labels.instance }}, run: zeoraid backup status"

      - alert: ZeoraidBackupFarBehind
        expr: zeoraid_backup_lag_seconds > 900
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "backup {{ $labels.backup }} of mirror {{ $labels.mirror }} lacks recent commits"
          description: "On {{ $labels.instance }}, run: zeoraid backup status"

      - alert: ZeoraidScheduledPackFailing
        # The delay leaves time for several retries.
        expr: zeoraid_scheduled_pack_failing == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "the scheduled pack of mirror {{ $labels.mirror }} has failed or was missed"
          description: "The database keeps growing. On {{ $labels.instance }}, run: zeoraid status"
