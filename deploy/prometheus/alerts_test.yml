# Run with `promtool test rules alerts_test.yml`.
rule_files:
  - alerts.yml
evaluation_interval: 15s

tests:
  - interval: 15s
    name: a lost lease is told, and the alert ends after ten minutes
    input_series:
      - series: 'quorlock_leases_lost_total{job="workers",instance="a:1",reason="gone",lock_label=""}'
        values: '0x120'
      # It begins with the first loss.
      - series: 'quorlock_leases_lost_total{job="workers",instance="a:1",reason="gone",lock_label="reports"}'
        values: '_x20 1x100'
      - series: 'quorlock_leases_lost_total{job="workers",instance="a:1",reason="max_hold",lock_label=""}'
        values: '0x20 1x100'
    alert_rule_test:
      - eval_time: 4m
        alertname: QuorlockLeaseLost
      - eval_time: 6m
        alertname: QuorlockLeaseLost
        exp_alerts:
          - exp_labels: {job: workers, instance: "a:1", reason: gone, severity: page}
            exp_annotations:
              summary: "a:1 lost a lease (gone)"
              runbook: >-
                Its work went on without the lock, or was stopped. not_renewed: look for nodes that are down, and for a machine
                without CPU time. gone: somebody broke the lock, or nodes lost data. suspended, clock_put_forward: the machine
                slept, or a node's clock was set. If the store checks fencing tokens, the data is safe; if not, look at what was
                written twice.
      - eval_time: 18m
        alertname: QuorlockLeaseLost

  - interval: 15s
    name: two of three nodes have to give locks, for each process
    input_series:
      - series: 'quorlock_node_gives_locks{job="workers",instance="a:1",node="1"}'
        values: '1x100'
      - series: 'quorlock_node_gives_locks{job="workers",instance="a:1",node="2"}'
        values: '1x20 0x100'
      - series: 'quorlock_node_gives_locks{job="workers",instance="a:1",node="3"}'
        values: '0x100'
      - series: 'quorlock_node_gives_locks{job="workers",instance="a:1",node="has left"}'
        values: 'NaN+0x100'
      - series: 'quorlock_node_gives_locks{job="workers",instance="b:1",node="1"}'
        values: '1x100'
      - series: 'quorlock_node_gives_locks{job="workers",instance="b:1",node="2"}'
        values: '1x100'
      - series: 'quorlock_node_gives_locks{job="workers",instance="b:1",node="3"}'
        values: '0x100'
    alert_rule_test:
      - eval_time: 5m
        alertname: QuorlockNoQuorum
      - eval_time: 7m
        alertname: QuorlockNoQuorum
        exp_alerts:
          - exp_labels: {job: workers, instance: "a:1", severity: page}
            exp_annotations:
              summary: "a:1 gets no locks"
              runbook: >-
                Run `quorlock status` from that host: it says which nodes are down, or in the restart guard, and why. Then
                `quorlock doctor`.

  - interval: 15s
    name: a lock without an expiry is told after a while
    input_series:
      - series: 'quorlock_exporter_leaked_locks{job="quorlock-exporter",instance="e:1",kind="no_expiry"}'
        values: '0x10 2x200'
      - series: 'quorlock_exporter_leaked_locks{job="quorlock-exporter",instance="e:1",kind="partial"}'
        values: '5x200'
    alert_rule_test:
      - eval_time: 10m
        alertname: QuorlockLockNeverEnds
      - eval_time: 20m
        alertname: QuorlockLockNeverEnds
        exp_alerts:
          - exp_labels:
              {job: quorlock-exporter, instance: "e:1", kind: no_expiry, severity: ticket}
            exp_annotations:
              summary: "2 locks have keys that never expire or are no locks (no_expiry)"
              runbook: >-
                On a quorum of nodes, such keys block the lock. `quorlock locks --leaked` lists them: find out whose they are, then
                `quorlock break` or DEL.

  - interval: 15s
    name: acquires that fail because of nodes are told, those that find the lock held are not
    input_series:
      - series: 'quorlock_acquires_total{job="workers",instance="a:1",outcome="no_quorum",lock_label=""}'
        values: '0+1x100'
      - series: 'quorlock_acquires_total{job="workers",instance="a:1",outcome="acquired",lock_label=""}'
        values: '0+4x100'
      - series: 'quorlock_acquires_total{job="workers",instance="b:1",outcome="held",lock_label=""}'
        values: '0+4x100'
      - series: 'quorlock_acquires_total{job="workers",instance="b:1",outcome="acquired",lock_label=""}'
        values: '0+1x100'
    alert_rule_test:
      - eval_time: 10m
        alertname: QuorlockAcquiresFail
        exp_alerts:
          - exp_labels: {job: workers, instance: "a:1", severity: page}
            exp_annotations:
              summary: "more than a tenth of the acquires of a:1 fail because of the nodes"
              runbook: >-
                Run `quorlock doctor` from that host. Nodes may be down, in the restart guard, or slower than a tenth of the TTL.

  - interval: 15s
    name: one burst of shed calls is told for ten minutes
    input_series:
      - series: 'quorlock_acquires_total{job="workers",instance="a:1",outcome="overloaded",lock_label=""}'
        values: '0x120'
      - series: 'quorlock_acquires_total{job="workers",instance="a:1",outcome="overloaded",lock_label="orders"}'
        values: '_x20 5000x100'
      - series: 'quorlock_acquires_total{job="workers",instance="b:1",outcome="held",lock_label=""}'
        values: '0+4x120'
    alert_rule_test:
      - eval_time: 4m
        alertname: QuorlockCallsShed
      - eval_time: 6m
        alertname: QuorlockCallsShed
        exp_alerts:
          - exp_labels: {job: workers, instance: "a:1", severity: ticket}
            exp_annotations:
              summary: "a:1 was overloaded, and shed acquires"
              runbook: >-
                The process is asked for more locks than it can serve, and refuses the excess. Look for a surge of requests, for
                retries without a pause, and for a process or nodes without CPU time. quorlock_calls_awaiting_admission shows the
                backlog. If only short bursts are shed, raise the calls' time limit or max_waiting_calls.
      - eval_time: 18m
        alertname: QuorlockCallsShed

  - interval: 15s
    name: one alert for a node that many processes miss
    input_series:
      - series: 'quorlock_node_gives_locks{job="workers",instance="a:1",node="n1"}'
        values: '0x40'
      - series: 'quorlock_node_gives_locks{job="workers",instance="b:1",node="n1"}'
        values: '0x40'
      - series: 'quorlock_node_gives_locks{job="workers",instance="b:1",node="n2"}'
        values: '1x40'
    alert_rule_test:
      - eval_time: 5m
        alertname: QuorlockNodeGivesNoLocks
        exp_alerts:
          - exp_labels: {job: workers, node: n1, severity: ticket}
            exp_annotations:
              summary: "2 processes of workers get no locks from node n1"
              runbook: >-
                Locks go on while a quorum gives locks; the next failure may cost it. `quorlock status` on such a host says why. If
                only one process is concerned, look at its network. A node that has lost its data gives no locks for the time of
                the restart guard.

  - interval: 15s
    name: an exporter that is not scraped at all is missed
    input_series: []
    alert_rule_test:
      - eval_time: 10m
        alertname: QuorlockExporterDown
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations:
              summary: "`quorlock exporter` is down: alerts about nodes and leaked locks are off"
              runbook: "Start it again. `quorlock status` and `quorlock locks --leaked` say what it would have said."

  - interval: 15s
    name: a doctor that cannot look is told
    input_series:
      - series: 'quorlock_exporter_doctor_ok{job="quorlock-exporter",instance="a:9654"}'
        values: '1x20 0x100'
    alert_rule_test:
      - eval_time: 5m
        alertname: QuorlockDoctorCannotLook
      - eval_time: 12m
        alertname: QuorlockDoctorCannotLook
        exp_alerts:
          - exp_labels: {job: quorlock-exporter, instance: "a:9654", severity: ticket}
            exp_annotations:
              summary: "`quorlock exporter` cannot check the nodes: the alert about unfit nodes is off"
              runbook: "The exporter's page says why, under Findings. So does `quorlock doctor` from its host."

  - interval: 1m
    name: the dashboard shows no lost lease when a process restarts
    input_series:
      - series: 'quorlock_leases_lost_total{job="workers",instance="a:1",reason="gone"}'
        values: '5x180'
      - series: 'quorlock_leases_lost_total{job="workers",instance="b:1",reason="gone"}'
        values: '1x150 0x29'
    promql_expr_test:
      - expr: sum by (reason) (increase((sum by (job, instance, reason) (quorlock_leases_lost_total{job=~".*"}))[1h:15s]))
        eval_time: 170m
        exp_samples: [{labels: '{reason="gone"}', value: 0}]

  - interval: 1m
    name: lasting contention is told, but not that of a lock that is seldom taken
    input_series:
      - series: 'quorlock_acquires_total{job="workers",lock_label="busy"}'
        values: '0+60x60'
      - series: 'quorlock_contended_acquires_total{job="workers",lock_label="busy"}'
        values: '0+40x60'
      - series: 'quorlock_acquires_total{job="workers",lock_label="calm"}'
        values: '0+60x60'
      - series: 'quorlock_contended_acquires_total{job="workers",lock_label="calm"}'
        values: '0+10x60'
      - series: 'quorlock_acquires_total{job="workers",lock_label="seldom"}'
        values: '0+1x60'
      - series: 'quorlock_contended_acquires_total{job="workers",lock_label="seldom"}'
        values: '0+1x60'
    alert_rule_test:
      - eval_time: 20m
        alertname: QuorlockContended
      - eval_time: 40m
        alertname: QuorlockContended
        exp_alerts:
          - exp_labels: {job: workers, lock_label: busy, severity: ticket}
            exp_annotations:
              summary: "most acquires of workers find their lock held (busy)"
              runbook: >-
                Work queues behind these locks. `quorlock top` shows who holds them, and for how long. Hold them for less time, or split
                them. Leave out the labels of locks that are meant to be contended, such as elections.

  - interval: 1m
    name: long waits are told
    input_series:
      - series: 'quorlock_acquire_seconds_bucket{job="workers",lock_label="slow",le="5"}'
        values: '0+5x60'
      - series: 'quorlock_acquire_seconds_bucket{job="workers",lock_label="slow",le="60"}'
        values: '0+10x60'
      - series: 'quorlock_acquire_seconds_bucket{job="workers",lock_label="slow",le="+Inf"}'
        values: '0+10x60'
      - series: 'quorlock_acquire_seconds_bucket{job="workers",lock_label="quick",le="5"}'
        values: '0+10x60'
      - series: 'quorlock_acquire_seconds_bucket{job="workers",lock_label="quick",le="60"}'
        values: '0+10x60'
      - series: 'quorlock_acquire_seconds_bucket{job="workers",lock_label="quick",le="+Inf"}'
        values: '0+10x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: QuorlockLongWaits
      - eval_time: 20m
        alertname: QuorlockLongWaits
        exp_alerts:
          - exp_labels: {job: workers, lock_label: slow, severity: ticket}
            exp_annotations:
              summary: "one acquire in ten of workers waits longer than 5 seconds (slow)"
              runbook: >-
                A holder hangs, or more work arrives than one holder at a time can do. `quorlock top` shows the oldest locks. Set the
                threshold to the wait that your work tolerates, and leave out the labels of standbys.

  - interval: 1m
    name: slots on one shard are told until they are parted, but other warnings are not
    input_series:
      - series: 'quorlock_exporter_findings{job="quorlock-exporter",code="shared_shard",severity="warning"}'
        values: '2x10 stale'
      - series: 'quorlock_exporter_findings{job="quorlock-exporter",code="same_host",severity="warning"}'
        values: '1x20'
    alert_rule_test:
      - eval_time: 4m
        alertname: QuorlockSlotsShareShard
      - eval_time: 6m
        alertname: QuorlockSlotsShareShard
        exp_alerts:
          - exp_labels: {job: quorlock-exporter, code: shared_shard, severity: ticket}
            exp_annotations:
              summary: "hash slots of one quorum share a shard: locks stop if that shard fails"
              runbook: "A rebalance has probably gathered them. `quorlock doctor` prints the commands that part them."
      - eval_time: 12m
        alertname: QuorlockSlotsShareShard

  - interval: 1m
    name: a partition without a quorum pages, although four of six nodes give locks
    input_series:
      - series: 'quorlock_exporter_gives_locks{job="quorlock-exporter",instance="e:1"}'
        values: '1x4 0x4 1x5'
      - series: 'quorlock_exporter_node_gives_locks{job="quorlock-exporter",instance="e:1",node="slot:1365"}'
        values: '1x15'
      - series: 'quorlock_exporter_node_gives_locks{job="quorlock-exporter",instance="e:1",node="slot:6826"}'
        values: '1x15'
      - series: 'quorlock_exporter_node_gives_locks{job="quorlock-exporter",instance="e:1",node="slot:12288"}'
        values: '1x15'
      - series: 'quorlock_exporter_node_gives_locks{job="quorlock-exporter",instance="e:1",node="slot:4096"}'
        values: '1x4 0x4 1x5'
      - series: 'quorlock_exporter_node_gives_locks{job="quorlock-exporter",instance="e:1",node="slot:9557"}'
        values: '1x15'
      - series: 'quorlock_exporter_node_gives_locks{job="quorlock-exporter",instance="e:1",node="slot:15018"}'
        values: '1x4 0x4 1x5'
    alert_rule_test:
      - eval_time: 4m
        alertname: QuorlockNobodyGetsLocks
      - eval_time: 5m30s
        alertname: QuorlockNobodyGetsLocks
      - eval_time: 7m
        alertname: QuorlockNobodyGetsLocks
        exp_alerts:
          - exp_labels: {job: quorlock-exporter, instance: "e:1", severity: page}
            exp_annotations:
              summary: "no quorum of nodes gives locks, for all names or for those of a partition"
              runbook: "Run `quorlock status`: it says which nodes are down, or in the restart guard, and why."
      - eval_time: 11m
        alertname: QuorlockNobodyGetsLocks

  - interval: 1m
    name: the exporter's verdict counts, whatever the number of nodes says
    input_series:
      - series: 'quorlock_exporter_gives_locks{job="quorlock-exporter",instance="e:1"}'
        values: '1x4 0x10'
      - series: 'quorlock_exporter_node_gives_locks{job="quorlock-exporter",instance="e:1",node="1"}'
        values: '1x15'
      - series: 'quorlock_exporter_node_gives_locks{job="quorlock-exporter",instance="e:1",node="2"}'
        values: '0x15'
    alert_rule_test:
      - eval_time: 4m
        alertname: QuorlockNobodyGetsLocks
      - eval_time: 7m
        alertname: QuorlockNobodyGetsLocks
        exp_alerts:
          - exp_labels: {job: quorlock-exporter, instance: "e:1", severity: page}
            exp_annotations:
              summary: "no quorum of nodes gives locks, for all names or for those of a partition"
              runbook: "Run `quorlock status`: it says which nodes are down, or in the restart guard, and why."

  - interval: 1m
    name: processes without buckets are counted once each, also if only one histogram lacks them
    input_series:
      - series: 'quorlock_acquire_seconds_count{job="workers",instance="a:1"}'
        values: '0+1x15'
      - series: 'quorlock_attempt_seconds_count{job="workers",instance="a:1"}'
        values: '0+1x15'
      - series: 'quorlock_acquire_seconds_count{job="workers",instance="b:1"}'
        values: '0+1x15'
      - series: 'quorlock_acquire_seconds_bucket{job="workers",instance="b:1",le="+Inf"}'
        values: '0+1x15'
      - series: 'quorlock_hold_seconds_count{job="workers",instance="b:1"}'
        values: '0+1x15'
      - series: 'quorlock_node_request_seconds_count{job="workers",instance="c:1",node="1"}'
        values: '0+1x15'
      - series: 'quorlock_attempt_seconds_count{job="workers",instance="d:1"}'
        values: '0+1x15'
      - series: 'quorlock_acquire_seconds_count{job="workers",instance="e:1"}'
        values: '0+1x15'
      - series: 'quorlock_acquire_seconds_count{job="workers",instance="f:1"}'
        values: '0+1x15'
      - series: 'quorlock_acquire_seconds_bucket{job="workers",instance="f:1",le="+Inf"}'
        values: '0+1x15'
      - series: 'quorlock_attempt_seconds_count{job="workers",instance="f:1"}'
        values: '0+1x15'
      - series: 'quorlock_attempt_seconds_bucket{job="workers",instance="f:1",le="+Inf"}'
        values: '0+1x15'
      - series: 'quorlock_hold_seconds_count{job="workers",instance="f:1"}'
        values: '0+1x15'
      - series: 'quorlock_hold_seconds_bucket{job="workers",instance="f:1",le="+Inf"}'
        values: '0+1x15'
      - series: 'quorlock_node_request_seconds_count{job="workers",instance="f:1"}'
        values: '0+1x15'
      - series: 'quorlock_node_request_seconds_bucket{job="workers",instance="f:1",le="+Inf"}'
        values: '0+1x15'
    alert_rule_test:
      - eval_time: 4m
        alertname: QuorlockHistogramsLackBuckets
      - eval_time: 6m
        alertname: QuorlockHistogramsLackBuckets
        exp_alerts:
          - exp_labels: {job: workers, severity: ticket}
            exp_annotations:
              summary: "5 processes of workers export durations without buckets"
              runbook: >-
                QuorlockSlowNodes, QuorlockLongWaits and the dashboard's four panels of durations get no data from these processes.
                Set buckets for all of quorlock's metrics in the program's recorder, as docs/reference/metrics.md shows.
  - interval: 1m
    name: a nearly full node is told, but no node with room or without a limit
    input_series:
      - series: 'quorlock_exporter_node_memory_used_bytes{node="a:1"}'
        values: '85x10'
      - series: 'quorlock_exporter_node_memory_max_bytes{node="a:1"}'
        values: '100x10'
      - series: 'quorlock_exporter_node_memory_used_bytes{node="b:1"}'
        values: '80x10'
      - series: 'quorlock_exporter_node_memory_max_bytes{node="b:1"}'
        values: '100x10'
      - series: 'quorlock_exporter_node_memory_used_bytes{node="c:1"}'
        values: '85x10'
      - series: 'quorlock_exporter_node_memory_max_bytes{node="c:1"}'
        values: '0x10'
    alert_rule_test:
      - eval_time: 4m
        alertname: QuorlockNodeNearlyFull
      - eval_time: 6m
        alertname: QuorlockNodeNearlyFull
        exp_alerts:
          - exp_labels: {node: "a:1", severity: ticket}
            exp_annotations:
              summary: "node a:1 uses 85% of its maxmemory"
              runbook: >-
                A full node grants no locks. Raise its maxmemory, or keep completion marks for less time.
                docs/reference/nodes.md#memory gives the sizing.

  - interval: 1m
    name: an hourly job is overdue two hours after its last success or its first start, until it is forgotten
    input_series:
      # Succeeds after an hour, then stops, and is forgotten after four hours.
      - series: 'quorlock_exporter_job_last_success_timestamp_seconds{resource="stopped"}'
        values: _x60 3600x180 stale
      - series: 'quorlock_exporter_job_first_start_timestamp_seconds{resource="stopped"}'
        values: 0x240 stale
      - series: 'quorlock_exporter_job_overdue_after_seconds{resource="stopped"}'
        values: 7200x240 stale
      # Succeeds for the first time after four hours.
      - series: 'quorlock_exporter_job_last_success_timestamp_seconds{resource="failing"}'
        values: _x240 14400x20
      - series: 'quorlock_exporter_job_first_start_timestamp_seconds{resource="failing"}'
        values: 0x260
      - series: 'quorlock_exporter_job_overdue_after_seconds{resource="failing"}'
        values: 7200x260
      - series: 'quorlock_exporter_job_last_success_timestamp_seconds{resource="healthy"}'
        values: 0x59 3600x59 7200x59 10800x59 14400x20
      - series: 'quorlock_exporter_job_first_start_timestamp_seconds{resource="healthy"}'
        values: 0x260
      - series: 'quorlock_exporter_job_overdue_after_seconds{resource="healthy"}'
        values: 7200x260
    alert_rule_test:
      - {eval_time: 134m, alertname: QuorlockJobBroken}
      - eval_time: 3h
        alertname: QuorlockJobBroken
        exp_alerts:
          - exp_labels: {resource: failing, severity: ticket}
            exp_annotations:
              summary: "the job failing has failed or is overdue"
              runbook: &broken_job >-
                `quorlock show NAME` says what became of the last run, and names the host, whose log has the job's output. If the
                work is safe to repeat, run the job's own line, with its --once-per: that success ends this alert. If the current
                period's own run is still to come, free that period afterwards with `quorlock break --mark PERIOD NAME`. If no
                attempt is left, raise --attempts. Give a job with pauses --overdue-after. If the job is retired, run
                `quorlock jobs --forget NAME`.
      - {eval_time: 250m, alertname: QuorlockJobBroken}
    promql_expr_test:
      - expr: count by (resource) (ALERTS{alertname="QuorlockJobBroken",alertstate="firing"})
        eval_time: 200m
        exp_samples:
          - {labels: '{resource="failing"}', value: 1}
          - {labels: '{resource="stopped"}', value: 1}

  - interval: 1m
    name: each job is overdue after its own tolerance
    input_series:
      - series: 'quorlock_exporter_job_last_success_timestamp_seconds{resource="strict"}'
        values: 0x260
      - series: 'quorlock_exporter_job_overdue_after_seconds{resource="strict"}'
        values: 4200x260
      - series: 'quorlock_exporter_job_last_success_timestamp_seconds{resource="pausing"}'
        values: 0x260
      - series: 'quorlock_exporter_job_overdue_after_seconds{resource="pausing"}'
        values: 14400x260
    promql_expr_test:
      - expr: count by (resource) (ALERTS{alertname="QuorlockJobBroken",alertstate="firing"})
        eval_time: 84m
      - expr: count by (resource) (ALERTS{alertname="QuorlockJobBroken",alertstate="firing"})
        eval_time: 86m
        exp_samples:
          - {labels: '{resource="strict"}', value: 1}
      - expr: count by (resource) (ALERTS{alertname="QuorlockJobBroken",alertstate="firing"})
        eval_time: 254m
        exp_samples:
          - {labels: '{resource="strict"}', value: 1}
      - expr: count by (resource) (ALERTS{alertname="QuorlockJobBroken",alertstate="firing"})
        eval_time: 256m
        exp_samples:
          - {labels: '{resource="pausing"}', value: 1}
          - {labels: '{resource="strict"}', value: 1}

  - interval: 1m
    name: a failed job gets a ticket until its next success, unless a quick retry succeeds
    input_series:
      - series: 'quorlock_exporter_job_failed{job="exporter",instance="pod-a",resource="report"}'
        values: 0x9 1x49 0x20
      - series: 'quorlock_exporter_job_failed{job="exporter",instance="pod-a",resource="retried"}'
        values: 0x9 1x12 0x57
    alert_rule_test:
      - {eval_time: 24m, alertname: QuorlockJobBroken}
      - eval_time: 26m
        alertname: QuorlockJobBroken
        exp_alerts:
          - exp_labels: {job: exporter, resource: report, severity: ticket}
            exp_annotations:
              summary: "the job report has failed or is overdue"
              runbook: *broken_job
      - {eval_time: 67m, alertname: QuorlockJobBroken}

  - interval: 1m
    name: a job keeps its ticket while the exporter moves and the nodes restart, beside a healthy job of its name
    input_series:
      # The exporter moves after 30 minutes, and reads no jobs in minutes 50 to 52.
      - series: 'quorlock_exporter_job_failed{job="exporter",instance="pod-a",resource="report"}'
        values: 1x29 stale
      - series: 'quorlock_exporter_job_last_success_timestamp_seconds{job="exporter",instance="pod-a",resource="report"}'
        values: 0x29 stale
      - series: 'quorlock_exporter_job_overdue_after_seconds{job="exporter",instance="pod-a",resource="report"}'
        values: 120x29 stale
      - series: 'quorlock_exporter_job_failed{job="exporter",instance="pod-b",resource="report"}'
        values: _x30 1x19 stale _x2 1x30
      - series: 'quorlock_exporter_job_last_success_timestamp_seconds{job="exporter",instance="pod-b",resource="report"}'
        values: _x30 0x19 stale _x2 0x30
      - series: 'quorlock_exporter_job_overdue_after_seconds{job="exporter",instance="pod-b",resource="report"}'
        values: _x30 120x19 stale _x2 120x30
      # Another set of nodes.
      - series: 'quorlock_exporter_job_failed{job="exporter",instance="pod-c",resource="report"}'
        values: 0x80
      - series: 'quorlock_exporter_job_last_success_timestamp_seconds{job="exporter",instance="pod-c",resource="report"}'
        values: 0+60x80
      - series: 'quorlock_exporter_job_overdue_after_seconds{job="exporter",instance="pod-c",resource="report"}'
        values: 172800x80
    promql_expr_test:
      # The alert has fired at all evaluations of the last hour.
      - expr: count_over_time(ALERTS{alertname=~"QuorlockJob.*",alertstate="firing"}[59m50s])
        eval_time: 80m
        exp_samples:
          - {labels: '{alertname="QuorlockJobBroken",alertstate="firing",job="exporter",resource="report",severity="ticket"}', value: 240}

  - interval: 1m
    name: jobs of one name in two namespaces have their own alerts
    input_series:
      - series: 'quorlock_exporter_job_failed{job="pods",namespace="staging",instance="staging:1",resource="report"}'
        values: 1x30
      - series: 'quorlock_exporter_job_last_success_timestamp_seconds{job="pods",namespace="staging",instance="staging:1",resource="report"}'
        values: 0x30
      - series: 'quorlock_exporter_job_overdue_after_seconds{job="pods",namespace="staging",instance="staging:1",resource="report"}'
        values: 60x30
      - series: 'quorlock_exporter_job_failed{job="pods",namespace="production",instance="production:1",resource="report"}'
        values: 1x30
      - series: 'quorlock_exporter_job_last_success_timestamp_seconds{job="pods",namespace="production",instance="production:1",resource="report"}'
        values: 0x30
      - series: 'quorlock_exporter_job_overdue_after_seconds{job="pods",namespace="production",instance="production:1",resource="report"}'
        values: 60x30
    promql_expr_test:
      - expr: count by (alertname, namespace) (ALERTS{alertname=~"QuorlockJob.*",alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="QuorlockJobBroken",namespace="staging"}', value: 1}
          - {labels: '{alertname="QuorlockJobBroken",namespace="production"}', value: 1}

  - interval: 1m
    name: an overdue job that fails nightly after 30 minutes has an alert at all times, until it succeeds
    input_series:
      # The job runs in minutes 40 to 69, and 110 to 139. The days between the runs are cut short, because nothing changes in them.
      # A third run begins in minute 171, and succeeds in minute 200.
      - series: 'quorlock_exporter_job_failed{resource="report"}'
        values: 1x39 0x29 1x39 0x29 1x30 0x40
      - series: 'quorlock_exporter_job_last_success_timestamp_seconds{resource="report"}'
        values: -200000x199 12000x11
      - series: 'quorlock_exporter_job_overdue_after_seconds{resource="report"}'
        values: 97200x211
    alert_rule_test:
      - {eval_time: 206m, alertname: QuorlockJobBroken}
    promql_expr_test:
      # The alert has fired at all evaluations from minute 16 to the success.
      - expr: count_over_time(ALERTS{alertname=~"QuorlockJob.*",alertstate="firing"}[183m50s])
        eval_time: 200m
        exp_samples:
          - {labels: '{alertname="QuorlockJobBroken",alertstate="firing",resource="report",severity="ticket"}', value: 736}

  - interval: 1m
    name: an hourly job that hangs for 15 minutes in each run keeps one alert once it is overdue
    input_series:
      # The job succeeds in minute 0. Its later runs begin on the hour.
      - series: 'quorlock_exporter_job_failed{resource="import"}'
        values: 0x74 1x44 0x14 1x44 0x14 1x45
      - series: 'quorlock_exporter_job_last_success_timestamp_seconds{resource="import"}'
        values: 0x240
      - series: 'quorlock_exporter_job_overdue_after_seconds{resource="import"}'
        values: 7200x240
    promql_expr_test:
      # The alert has fired at all evaluations since minute 91, which is 16 minutes after the first failure.
      - expr: count_over_time(ALERTS{alertname=~"QuorlockJob.*",alertstate="firing"}[148m50s])
        eval_time: 240m
        exp_samples:
          - {labels: '{alertname="QuorlockJobBroken",alertstate="firing",resource="import",severity="ticket"}', value: 596}

  - interval: 1m
    name: an exporter that cannot list the jobs gets a ticket, unless locks are down, too, or the gap is short
    input_series:
      - series: 'quorlock_exporter_job_list_is_uncertain{job="pods",namespace="production",instance="no-scan:1"}'
        values: 1x29 0x10
      - series: 'quorlock_exporter_gives_locks{job="pods",namespace="production",instance="no-scan:1"}'
        values: 1x40
      - series: 'quorlock_exporter_job_list_is_uncertain{job="pods",namespace="production",instance="outage:1"}'
        values: 1x40
      - series: 'quorlock_exporter_gives_locks{job="pods",namespace="production",instance="outage:1"}'
        values: 0x40
      - series: 'quorlock_exporter_job_list_is_uncertain{job="pods",namespace="production",instance="restart:1"}'
        values: 0x4 1x9 0x25
      - series: 'quorlock_exporter_gives_locks{job="pods",namespace="production",instance="restart:1"}'
        values: 1x40
    alert_rule_test:
      - {eval_time: 14m, alertname: QuorlockJobsNotSeen}
      - eval_time: 21m
        alertname: QuorlockJobsNotSeen
        exp_alerts:
          - exp_labels: {job: pods, namespace: production, instance: "no-scan:1", severity: ticket}
            exp_annotations:
              summary: "`quorlock exporter` cannot list the jobs: the alerts about jobs and leaked locks are off"
              runbook: "`quorlock jobs` with the exporter's settings says why. Usually the exporter's Redis user lacks +scan."
      - {eval_time: 31m, alertname: QuorlockJobsNotSeen}

  - interval: 1m
    name: targets that are down are missed under any job's name, for as long as they are down
    input_series:
      - series: 'up{job="pods",instance="program:1"}'
        values: 1x10 0x180 1x10
      - series: 'quorlock_node_up{job="pods",instance="program:1",node="n1"}'
        values: 1x10 stale _x180 1x10
      - series: 'up{job="pods",instance="exporter:1"}'
        values: 1x10 0x180 1x10
      - series: 'quorlock_exporter_node_up{job="pods",instance="exporter:1",node="n1"}'
        values: 1x10 stale _x180 1x10
      - series: 'up{job="pods",instance="unrelated:1"}'
        values: 0x200
      - series: 'up{job="workers",instance="unrelated:2"}'
        values: 0x200
    alert_rule_test:
      - {eval_time: 10m, alertname: QuorlockProgramNotSeen}
      - {eval_time: 10m, alertname: QuorlockExporterDown}
      - eval_time: 3h
        alertname: QuorlockProgramNotSeen
        exp_alerts:
          - exp_labels: {job: pods, instance: "program:1", severity: ticket}
            exp_annotations:
              summary: "program:1 cannot be scraped"
              runbook: "The alerts about this program's locks are silent until it can."
      - eval_time: 3h
        alertname: QuorlockExporterDown
        exp_alerts:
          - exp_labels: {job: pods, instance: "exporter:1", severity: ticket}
            exp_annotations:
              summary: "`quorlock exporter` is down: alerts about nodes and leaked locks are off"
              runbook: "Start it again. `quorlock status` and `quorlock locks --leaked` say what it would have said."
      - {eval_time: 195m, alertname: QuorlockProgramNotSeen}
      - {eval_time: 195m, alertname: QuorlockExporterDown}
