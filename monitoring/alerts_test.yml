# Each alert fires when it should, and not before: promtool test rules alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: a server that is down
    interval: 1m
    input_series:
      - series: 'up{job="zeoraid", instance="db1"}'
        values: '1x5 0x10'
      - series: 'up{job="another", instance="db1"}'
        values: '0x15'
    alert_rule_test:
      - {alertname: ZeoraidDown, eval_time: 7m}
      - alertname: ZeoraidDown
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: critical, job: zeoraid, instance: db1}
            exp_annotations:
              summary: zeoraid on db1 is not responding
              description: The database may be unavailable to clients. Check that the service is running, and read its log.

  - name: all pods of one cluster become pending, while another cluster replaces a host
    interval: 1m
    input_series:
      - series: 'up{job="zeoraid", cluster="a", instance="a-0"}'
        values: '1x5 stale'
      - series: 'up{job="zeoraid", cluster="b", instance="b-0"}'
        values: '1x3 stale'
      - series: 'up{job="zeoraid", cluster="b", instance="b-1"}'
        values: '_x5 1x15'
    alert_rule_test:
      - {alertname: ZeoraidAbsent, eval_time: 7m}
      - alertname: ZeoraidAbsent
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: critical, job: zeoraid, cluster: a}
            exp_annotations:
              summary: Prometheus finds no zeoraid server of cluster a
              description: The database may be unavailable to clients. Check that its pods are running, and that the job zeoraid has targets.

  - name: no pod has ever run
    interval: 1m
    input_series:
      - series: 'up{job="another", instance="db1"}'
        values: '1x15'
    alert_rule_test:
      - {alertname: ZeoraidAbsent, eval_time: 1m}
      - alertname: ZeoraidAbsent
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: zeoraid}
            exp_annotations:
              summary: Prometheus finds no zeoraid server
              description: The database may be unavailable to clients. Check that its pods are running, and that the job zeoraid has targets.

  - name: a backend fails, then the other one
    interval: 1m
    input_series:
      - series: 'zeoraid_backend_state{instance="db1", mirror="main", backend="a", state="failed"}'
        values: '0x5 0x60'
      - series: 'zeoraid_backend_state{instance="db1", mirror="main", backend="b", state="failed"}'
        values: '0x5 0 1x60'
      - series: 'zeoraid_backend_state{instance="db1", mirror="main", backend="b", state="suspect"}'
        values: '0x5 1 0x60'
      - series: 'zeoraid_mirror_condition{instance="db1", mirror="main", condition="optimal"}'
        values: '1x5 0x80'
      - series: 'zeoraid_mirror_condition{instance="db1", mirror="main", condition="failed"}'
        values: '0x70 1x10'
    alert_rule_test:
      - {alertname: ZeoraidMemberFailed, eval_time: 10m}
      - alertname: ZeoraidMemberFailed
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, instance: db1, mirror: main, backend: b}
            exp_annotations:
              summary: backend b of mirror main has failed
              description: "The mirror continues without this backend. On db1, run: zeoraid status"
      - {alertname: ZeoraidMirrorNotOptimal, eval_time: 65m}
      - alertname: ZeoraidMirrorNotOptimal
        eval_time: 66m
        exp_alerts:
          - exp_labels: {severity: warning, instance: db1, mirror: main, condition: optimal}
            exp_annotations:
              summary: mirror main has had fewer in-sync backends than configured for an hour
              description: "Another failure may stop commits. On db1, run: zeoraid status"
      - {alertname: ZeoraidMirrorFailed, eval_time: 71m}
      - alertname: ZeoraidMirrorFailed
        eval_time: 72m
        exp_alerts:
          - exp_labels: {severity: critical, instance: db1, mirror: main, condition: failed}
            exp_annotations:
              summary: mirror main is not accepting commits
              description: "For the cause, run on db1: zeoraid status"

  - name: a last copy whose file was removed
    interval: 1m
    input_series:
      - series: 'zeoraid_backend_may_be_lost{instance="db1", mirror="main", backend="a"}'
        values: '0x5 1x10'
    alert_rule_test:
      - {alertname: ZeoraidLastCopyMayBeLost, eval_time: 6m}
      - alertname: ZeoraidLastCopyMayBeLost
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: critical, instance: db1, mirror: main, backend: a}
            exp_annotations:
              summary: backend a is the last in-sync backend of mirror main and may be lost
              description: "Its file may have been removed, or its disk may be hung. Do not stop the server. On db1, run: zeoraid status"

  - name: a disk that fills up, and one that does not
    interval: 1m
    input_series:
      - series: 'zeoraid_backend_free_bytes{instance="db1", mirror="main", backend="a"}'
        values: '36000000000-60000000x500'
      - series: 'zeoraid_backend_disk_bytes{instance="db1", mirror="main", backend="a"}'
        values: '100000000000x500'
      - series: 'zeoraid_backend_low_room{instance="db1", mirror="main", backend="a"}'
        values: '0x430 1x70'
      - series: 'zeoraid_backend_free_bytes{instance="db1", mirror="main", backend="b"}'
        values: '36000000000-100000x500'
      - series: 'zeoraid_backend_disk_bytes{instance="db1", mirror="main", backend="b"}'
        values: '100000000000x500'
      - series: 'zeoraid_backend_low_room{instance="db1", mirror="main", backend="b"}'
        values: '0x500'
    alert_rule_test:
      - {alertname: ZeoraidDiskFullWithinADay, eval_time: 1h}
      - alertname: ZeoraidDiskFullWithinADay
        eval_time: 6h
        exp_alerts:
          - exp_labels: {severity: warning, instance: db1, mirror: main, backend: a}
            exp_annotations:
              summary: the disk of backend a of mirror main will be full within a day
              description: "The forecast is based on the last six hours. On db1, run: zeoraid details"
      - {alertname: ZeoraidDiskLow, eval_time: 7h}
      - alertname: ZeoraidDiskLow
        eval_time: 7h30m
        exp_alerts:
          - exp_labels: {severity: warning, instance: db1, mirror: main, backend: a}
            exp_annotations:
              summary: the disk of backend a of mirror main is nearly full
              description: "If the disk fills up, the mirror continues without this backend. If all disks fill up, commits fail. On db1, run: zeoraid status"

  - name: a lagging asynchronous backend
    interval: 1m
    input_series:
      - series: 'zeoraid_backend_lag_seconds{instance="db1", mirror="main", backend="far"}'
        values: '0+60x60'
      - series: 'zeoraid_backend_role{instance="db1", mirror="main", backend="far", role="async"}'
        values: '1x60'
      - series: 'zeoraid_backend_lag_seconds{instance="db1", mirror="main", backend="b"}'
        values: '0+60x60'
      - series: 'zeoraid_backend_role{instance="db1", mirror="main", backend="b", role="async"}'
        values: '0x60'
    alert_rule_test:
      - {alertname: ZeoraidCopyFarBehind, eval_time: 30m}
      - alertname: ZeoraidCopyFarBehind
        eval_time: 31m
        exp_alerts:
          - exp_labels: {severity: warning, instance: db1, mirror: main, backend: far}
            exp_annotations:
              summary: asynchronous backend far of mirror main is 31m 0s behind
              description: "The backend is too slow or unreachable. On db1, run: zeoraid details"

  - name: a verification that finds something
    interval: 1m
    input_series:
      - series: 'zeoraid_mirror_scrub_findings_total{instance="db1", mirror="main"}'
        values: '0x10 2x100'
    alert_rule_test:
      - {alertname: ZeoraidMembersDiffer, eval_time: 10m}
      - alertname: ZeoraidMembersDiffer
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, instance: db1, mirror: main}
            exp_annotations:
              summary: the backends of mirror main differ
              description: "A scrub (background verification) found differences. On db1, run: zeoraid details"
      - {alertname: ZeoraidMembersDiffer, eval_time: 80m}

  - name: findings that predate the first scrape
    interval: 1m
    input_series:
      - series: 'zeoraid_mirror_scrub_findings_total{instance="db1", mirror="main"}'
        values: '_x10 2x100'
    alert_rule_test:
      - {alertname: ZeoraidMembersDiffer, eval_time: 9m}
      - alertname: ZeoraidMembersDiffer
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, instance: db1, mirror: main}
            exp_annotations:
              summary: the backends of mirror main differ
              description: "A scrub (background verification) found differences. On db1, run: zeoraid details"
      - {alertname: ZeoraidMembersDiffer, eval_time: 80m}

  - name: a disk that returns damaged data
    interval: 1m
    input_series:
      - series: 'zeoraid_backend_checksum_errors_total{instance="db1", mirror="main", backend="first"}'
        values: '0x10 2x100'
    alert_rule_test:
      - {alertname: ZeoraidChecksumErrors, eval_time: 10m}
      - alertname: ZeoraidChecksumErrors
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, instance: db1, mirror: main, backend: first}
            exp_annotations:
              summary: backend first of mirror main has checksum errors
              description: "Its disk has returned damaged data or read errors. On db1, run: zeoraid details"
      - {alertname: ZeoraidChecksumErrors, eval_time: 80m}

  - name: a client that holds the commit lock
    interval: 1m
    input_series:
      - series: 'zeoraid_zeo_lock_time_seconds{instance="db1", storage="main"}'
        values: '0 1 0 60+60x10'
    alert_rule_test:
      - {alertname: ZeoraidCommitLockHeld, eval_time: 4m}
      - alertname: ZeoraidCommitLockHeld
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, instance: db1, storage: main}
            exp_annotations:
              summary: commits are blocked on storage main
              description: "One client has held the commit lock for 3m 0s. Set transaction-timeout in <zeo> to abort such transactions."

  - name: a cluster that loses one host, and then the other
    interval: 1m
    input_series:
      - series: 'zeoraid_leading{job="zeoraid", instance="db1"}'
        values: '1x10 _x30'
      - series: 'zeoraid_leading{job="zeoraid", instance="db2"}'
        values: '0x10 1x10 0x20'
      - series: 'zeoraid_cluster_standbys{job="zeoraid", instance="db2"}'
        values: '1x10 0x30'
      - series: 'zeoraid_leading{job="zeoraid", cluster="other", instance="db3"}'
        values: '1x40'
      - series: 'zeoraid_lease_left_seconds{job="zeoraid", instance="db2"}'
        values: '0x10 2x10 0x20'
    alert_rule_test:
      - {alertname: ZeoraidNobodyCouldTakeOver, eval_time: 15m}
      - alertname: ZeoraidNobodyCouldTakeOver
        eval_time: 17m
        exp_alerts:
          - exp_labels: {severity: warning, job: zeoraid, instance: db2}
            exp_annotations:
              summary: if db2 fails, no standby can take over
              description: "A host, a backend or etcd is not ready for a failover. For the cause, run on db2: zeoraid status"
      - {alertname: ZeoraidNoLeader, eval_time: 20m}
      - alertname: ZeoraidNoLeader
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: critical, job: zeoraid}
            exp_annotations:
              summary: the cluster has no leader
              description: "No host is serving clients. On any host, run: zeoraid status"

  - name: a cluster that loses its witness, and one whose write quorum needs every host
    interval: 1m
    input_series:
      - series: 'zeoraid_leading{instance="db1"}'
        values: '1x20'
      - series: 'zeoraid_cluster_standbys{instance="db1"}'
        values: '2x5 1x15'
      - series: 'zeoraid_failover_possible{instance="db1"}'
        values: '1x5 0x15'
      - series: 'zeoraid_failover_configured{instance="db1"}'
        values: '1x20'
      - series: 'zeoraid_leading{instance="db3"}'
        values: '1x20'
      - series: 'zeoraid_failover_possible{instance="db3"}'
        values: '0x20'
      - series: 'zeoraid_failover_configured{instance="db3"}'
        values: '0x20'
    alert_rule_test:
      - {alertname: ZeoraidNobodyCouldTakeOver, eval_time: 10m}
      - alertname: ZeoraidNobodyCouldTakeOver
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, instance: db1}
            exp_annotations:
              summary: if db1 fails, no standby can take over
              description: "A host, a backend or etcd is not ready for a failover. For the cause, run on db1: zeoraid status"

  - name: an etcd that fills up
    interval: 1m
    input_series:
      - series: 'zeoraid_etcd_warning{job="zeoraid", instance="db1"}'
        values: '0x5 1x20'
    alert_rule_test:
      - {alertname: ZeoraidEtcdNeedsCare, eval_time: 10m}
      - alertname: ZeoraidEtcdNeedsCare
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, job: zeoraid, instance: db1}
            exp_annotations:
              summary: etcd needs attention
              description: "etcd is filling up, or has lost a member or its quorum, which endangers failover from db1. For advice, run on that host: zeoraid status"

  - name: an hour of planned switchovers, and then failovers
    interval: 1m
    input_series:
      - series: 'zeoraid_take_overs_total{job="zeoraid", instance="db1"}'
        values: '0+1x70'
      - series: 'zeoraid_failovers_total{job="zeoraid", instance="db1"}'
        values: '0x60 1+1x9'
    alert_rule_test:
      - {alertname: ZeoraidLeadersChangeOften, eval_time: 60m}
      - alertname: ZeoraidLeadersChangeOften
        eval_time: 65m
        exp_alerts:
          - exp_labels: {severity: warning, job: zeoraid}
            exp_annotations:
              summary: the cluster leader changed unexpectedly more than three times in the last hour
              description: "Each failover disconnects the clients. See the logs of the hosts for the cause."

  - name: older hosts that take over from each other
    interval: 1m
    input_series:
      - series: 'zeoraid_take_overs_total{job="zeoraid", instance="db1"}'
        values: '1x30 2x10 3x10 4x60'
      - series: 'zeoraid_take_overs_total{job="zeoraid", instance="db2"}'
        values: '0x35 1x10 2x60'
    alert_rule_test:
      - {alertname: ZeoraidLeadersChangeOften, eval_time: 32m}
      - alertname: ZeoraidLeadersChangeOften
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, job: zeoraid}
            exp_annotations:
              summary: the cluster leader changed unexpectedly more than three times in the last hour
              description: "Each failover disconnects the clients. See the logs of the hosts for the cause."

  - name: a warning that lasts
    interval: 1m
    input_series:
      - series: 'zeoraid_mirror_warnings{job="zeoraid", instance="db1", mirror="main"}'
        values: '0x5 1x20'
    alert_rule_test:
      - {alertname: ZeoraidMirrorHasWarnings, eval_time: 10m}
      - alertname: ZeoraidMirrorHasWarnings
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, job: zeoraid, instance: db1, mirror: main}
            exp_annotations:
              summary: mirror main needs attention
              description: "The metric zeoraid_warning lists the warnings. For details, run on db1: zeoraid status"

  - name: a backup that is failing
    interval: 1m
    input_series:
      - series: 'zeoraid_backup_failing{job="zeoraid", instance="db1", mirror="main", backup="offsite"}'
        values: '0x5 1x30'
    alert_rule_test:
      - {alertname: ZeoraidBackupFailing, eval_time: 15m}
      - alertname: ZeoraidBackupFailing
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: critical, job: zeoraid, instance: db1, mirror: main, backup: offsite}
            exp_annotations:
              summary: backup offsite of mirror main is failing
              description: "On db1, run: zeoraid backup status"

  - name: a backup that lacks recent commits
    interval: 1m
    input_series:
      - series: 'zeoraid_backup_lag_seconds{job="zeoraid", instance="db1", mirror="main", backup="offsite"}'
        values: '0x5 1000x30'
    alert_rule_test:
      - {alertname: ZeoraidBackupFarBehind, eval_time: 15m}
      - alertname: ZeoraidBackupFarBehind
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: zeoraid, instance: db1, mirror: main, backup: offsite}
            exp_annotations:
              summary: backup offsite of mirror main lacks recent commits
              description: "On db1, run: zeoraid backup status"

  - name: a scheduled pack that keeps failing
    interval: 1m
    input_series:
      - series: 'zeoraid_scheduled_pack_failing{job="zeoraid", instance="db1", mirror="main"}'
        values: '0x5 1x90'
    alert_rule_test:
      - {alertname: ZeoraidScheduledPackFailing, eval_time: 60m}
      - alertname: ZeoraidScheduledPackFailing
        eval_time: 70m
        exp_alerts:
          - exp_labels: {severity: warning, job: zeoraid, instance: db1, mirror: main}
            exp_annotations:
              summary: the scheduled pack of mirror main has failed or was missed
              description: "The database keeps growing. On db1, run: zeoraid status"
