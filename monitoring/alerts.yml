# Alert rules for Prometheus: name this file under rule_files, and scrape the control of
# zeoraid with the job name zeoraid. alerts_test.yml has the tests: promtool test rules.
groups:
  - name: zeoraid
    rules:
      - alert: ZeoraidDown
        expr: up{job="zeoraid"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "zeoraid on {{ $labels.instance }} does not answer"
          description: "Clients may be without their database. See whether the service runs, and its log."

      - alert: ZeoraidMirrorFailed
        expr: zeoraid_mirror_condition{condition="failed"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "mirror {{ $labels.mirror }} takes no commits"
          description: "To see why, type on {{ $labels.instance }}: zeoraid status"

      - alert: ZeoraidLastCopyMayBeLost
        expr: zeoraid_backend_may_be_lost == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "member {{ $labels.backend }} is the last copy of mirror {{ $labels.mirror }}, and may be lost"
          description: "Its file may have been removed, or its disk hangs. Do not stop the server. On {{ $labels.instance }} type: zeoraid status"

      # Of a cluster. Where there are several, the targets of each have a label cluster.
      - alert: ZeoraidNoLeader
        expr: max by (job, cluster) (zeoraid_leading) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "no host of the cluster serves clients"
          description: "On one of them type: zeoraid status"

      - alert: ZeoraidNobodyCouldTakeOver
        expr: zeoraid_leading == 1 and (zeoraid_cluster_standbys == 0 or zeoraid_lease_left_seconds == 0)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "if {{ $labels.instance }} is lost, no other host of the cluster takes over"
          description: "The other hosts are down or have another configuration, or etcd cannot be reached. On {{ $labels.instance }} type: zeoraid details"

      - alert: ZeoraidEtcdNeedsCare
        expr: zeoraid_etcd_warning == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the etcd of the cluster needs care"
          description: "etcd is filling up, or has lost a member or its quorum, which endangers failover from {{ $labels.instance }}. To see what to do, type there: zeoraid status"

      - alert: ZeoraidLeadersChangeOften
        expr: sum by (job, cluster) (increase(zeoraid_take_overs_total[1h])) > 3
        labels: {severity: warning}
        annotations:
          summary: "the hosts of the cluster have taken over from each other more than three times within an hour"
          description: "Clients lose their connections each time. The logs of the hosts say why."

      - alert: ZeoraidMemberFailed
        expr: max without (state) (zeoraid_backend_state{state=~"failed|suspect"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "member {{ $labels.backend }} of mirror {{ $labels.mirror }} has failed"
          description: "The mirror goes on without this copy. On {{ $labels.instance }} type: zeoraid status"

      # Also where a member is disabled and forgotten, or fails again and again.
      - alert: ZeoraidMirrorNotOptimal
        expr: zeoraid_mirror_condition{condition="optimal"} == 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "mirror {{ $labels.mirror }} has had fewer copies than configured for an hour"
          description: "One more failure may stop it. On {{ $labels.instance }} type: zeoraid status"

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
          summary: "the disk of member {{ $labels.backend }} of mirror {{ $labels.mirror }} is nearly full"
          description: "When it is full the mirror goes on without this copy. When all disks are full nothing can be saved. On {{ $labels.instance }} type: zeoraid status"

      - alert: ZeoraidDiskFullWithinADay
        expr: predict_linear(zeoraid_backend_free_bytes[6h], 24 * 3600) < 0 and zeoraid_backend_free_bytes < 0.4 * zeoraid_backend_disk_bytes
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "the disk of member {{ $labels.backend }} of mirror {{ $labels.mirror }} will be full within a day"
          description: "If it goes on filling as in the last six hours. On {{ $labels.instance }} type: zeoraid details"

      - alert: ZeoraidCopyFarBehind
        expr: zeoraid_backend_lag_seconds > 900 and on (job, instance, mirror, backend) zeoraid_backend_role{role="async"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "the asynchronous member {{ $labels.backend }} of mirror {{ $labels.mirror }} is {{ $value | humanizeDuration }} behind"
          description: "It does not keep up, or cannot be reached. On {{ $labels.instance }} type: zeoraid details"

      - alert: ZeoraidMembersDiffer
        # Also what was found before Prometheus first looked.
        expr: increase(zeoraid_mirror_scrub_findings_total[1h]) > 0 or (zeoraid_mirror_scrub_findings_total > 0 unless zeoraid_mirror_scrub_findings_total offset 1h)
        labels: {severity: warning}
        annotations:
          summary: "members of mirror {{ $labels.mirror }} differ"
          description: "A verification in the background has found differences. On {{ $labels.instance }} type: zeoraid details"

      - alert: ZeoraidCommitLockHeld
        expr: zeoraid_zeo_lock_time_seconds > 60
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "nobody can commit to storage {{ $labels.storage }}"
          description: "One client has held the commit lock for {{ $value | humanizeDuration }}. transaction-timeout in <zeo> ends such transactions."
