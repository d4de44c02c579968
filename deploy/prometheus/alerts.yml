# Alert rules for quorlock (docs/reference/metrics.md). alertmanager.yml routes the severities: `page` wakes somebody, `ticket` can wait for the
# morning. Check the rules with `promtool check rules alerts.yml` and `promtool test rules alerts_test.yml`. They need Prometheus 2.42.
groups:
  - name: quorlock-programs
    rules:
      # The sum comes first: the series of a label begins with its first loss, which is no increase of that series.
      - alert: QuorlockLeaseLost
        expr: >-
          increase((sum by (job, instance, reason) (quorlock_leases_lost_total{reason!="max_hold"}))[10m:15s]) > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} lost a lease ({{ $labels.reason }})"
          runbook: >-
            Its work went on without the lock, or was stopped. not_renewed: look for nodes that are down, and for a machine without
            CPU time. gone: somebody broke the lock, or nodes lost data. suspended, clock_put_forward: the machine slept, or a
            node's clock was set. If the store checks fencing tokens, the data is safe; if not, look at what was written twice.
      - alert: QuorlockStaleWriteRefused
        expr: sum by (job, instance) (increase(quorlock_stale_writes_refused_total[10m])) > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} counted a stale write that was refused"
          runbook: >-
            The data is safe: the fencing token was too old. Find out why a former holder still wrote: a pause of its process, or
            work that does not stop when its lease is lost.
      - alert: QuorlockAcquiresFail
        expr: >-
          sum by (job, instance) (rate(quorlock_acquires_total{outcome=~"no_quorum|undecided|other_nodes|too_late"}[5m]))
          / sum by (job, instance) (rate(quorlock_acquires_total[5m])) > 0.1
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "more than a tenth of the acquires of {{ $labels.instance }} fail because of the nodes"
          runbook: >-
            Run `quorlock doctor` from that host. Nodes may be down, in the restart guard, or slower than a tenth of the TTL.
      # The sum comes first, as for lost leases: a label's series may begin with all the shed calls of a burst.
      - alert: QuorlockCallsShed
        expr: >-
          increase((sum by (job, instance) (quorlock_acquires_total{outcome="overloaded"}))[10m:15s]) > 0
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} was overloaded, and shed acquires"
          runbook: >-
            The process is asked for more locks than it can serve, and refuses the excess. Look for a surge of requests, for
            retries without a pause, and for a process or nodes without CPU time. quorlock_calls_awaiting_admission shows the
            backlog. If only short bursts are shed, raise the calls' time limit or max_waiting_calls.
      # A program's series do not say which partition a node belongs to, so this rule can miss a partition without a quorum.
      # QuorlockNobodyGetsLocks sees each partition: with partitions, run the exporter.
      - alert: QuorlockNoQuorum
        expr: >-
          sum by (job, instance) (quorlock_node_gives_locks >= 0)
          <= count by (job, instance) (quorlock_node_gives_locks >= 0) / 2
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} gets no locks"
          runbook: >-
            Run `quorlock status` from that host: it says which nodes are down, or in the restart guard, and why. Then `quorlock
            doctor`.
      - alert: QuorlockNodeGivesNoLocks
        expr: count by (job, node) (quorlock_node_gives_locks == 0) > 0
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} processes of {{ $labels.job }} get no locks from node {{ $labels.node }}"
          runbook: >-
            Locks go on while a quorum gives locks; the next failure may cost it. `quorlock status` on such a host says why. If
            only one process is concerned, look at its network. A node that has lost its data gives no locks for the time of the
            restart guard.
      - alert: QuorlockSlowNodes
        expr: >-
          histogram_quantile(0.99, sum by (le, job) (rate(quorlock_attempt_seconds_bucket{outcome="acquired"}[5m]))) > 0.5
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "one attempt in a hundred of {{ $labels.job }} takes longer than half a second"
          runbook: >-
            Set the threshold below a tenth of your shortest TTL: attempts that take longer fail. `quorlock bench` measures each
            node from that host, and says what the figures mean. A slow disk (appendfsync always) and another user's slow command
            are frequent reasons.
      - alert: QuorlockContended
        expr: >-
          sum by (job, lock_label) (rate(quorlock_contended_acquires_total[5m]))
          / sum by (job, lock_label) (rate(quorlock_acquires_total[5m])) > 0.5
          and sum by (job, lock_label) (rate(quorlock_acquires_total[5m])) > 0.1
        for: 30m
        labels: {severity: ticket}
        annotations:
          summary: "most acquires of {{ $labels.job }} find their lock held{{ with $labels.lock_label }} ({{ . }}){{ end }}"
          runbook: >-
            Work queues behind these locks. `quorlock top` shows who holds them, and for how long. Hold them for less time, or split
            them. Leave out the labels of locks that are meant to be contended, such as elections.
      - alert: QuorlockLongWaits
        expr: >-
          histogram_quantile(0.9, sum by (le, job, lock_label) (rate(quorlock_acquire_seconds_bucket[5m]))) > 5
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "one acquire in ten of {{ $labels.job }} waits longer than 5 seconds{{ with $labels.lock_label }} ({{ . }}){{ end }}"
          runbook: >-
            A holder hangs, or more work arrives than one holder at a time can do. `quorlock top` shows the oldest locks. Set the
            threshold to the wait that your work tolerates, and leave out the labels of standbys.
      # Without buckets, a recorder exports summaries, which also have a count.
      - alert: QuorlockHistogramsLackBuckets
        expr: >-
          count by (job) (group by (job, instance) (
            (quorlock_acquire_seconds_count unless on (job, instance) quorlock_acquire_seconds_bucket)
            or (quorlock_attempt_seconds_count unless on (job, instance) quorlock_attempt_seconds_bucket)
            or (quorlock_hold_seconds_count unless on (job, instance) quorlock_hold_seconds_bucket)
            or (quorlock_node_request_seconds_count unless on (job, instance) quorlock_node_request_seconds_bucket)
          ))
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} processes of {{ $labels.job }} export durations without buckets"
          runbook: >-
            QuorlockSlowNodes, QuorlockLongWaits and the dashboard's four panels of durations get no data from these processes. Set
            buckets for all of quorlock's metrics in the program's recorder, as docs/reference/metrics.md shows.
      # A target is recognised by its recent metrics, whatever its job is called. In a longer outage, the alert itself remembers it.
      - alert: QuorlockProgramNotSeen
        expr: >-
          up == 0 and on (job, instance) (
            last_over_time(quorlock_node_up[1h]) or last_over_time(ALERTS{alertname="QuorlockProgramNotSeen"}[1h])
          )
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          runbook: "The alerts about this program's locks are silent until it can."
  - name: quorlock-exporter
    rules:
      - alert: QuorlockNobodyGetsLocks
        expr: min by (job, instance) (quorlock_exporter_gives_locks) == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "no quorum of nodes gives locks, for all names or for those of a partition"
          runbook: "Run `quorlock status`: it says which nodes are down, or in the restart guard, and why."
      # Recognises its targets as QuorlockProgramNotSeen does. Without any known target, the alert has no job and no instance.
      - alert: QuorlockExporterDown
        expr: >-
          up == 0 and on (job, instance) (
            last_over_time(quorlock_exporter_node_up[1h]) or last_over_time(ALERTS{alertname="QuorlockExporterDown"}[1h])
          )
          or on () absent(quorlock_exporter_node_up)
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "`quorlock exporter` is down: alerts about nodes and leaked locks are off"
          runbook: "Start it again. `quorlock status` and `quorlock locks --leaked` say what it would have said."
      - alert: QuorlockNodesUnfit
        expr: quorlock_exporter_findings{severity="error"} > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.code }}{{ if $labels.node }} on {{ $labels.node }}{{ end }}"
          runbook: "`quorlock doctor` says what was seen, and what to do about it."
      # A server without maxmemory has no limit to compare with: watch its machine's memory instead.
      - alert: QuorlockNodeNearlyFull
        expr: quorlock_exporter_node_memory_used_bytes / (quorlock_exporter_node_memory_max_bytes > 0) > 0.8
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "node {{ $labels.node }} uses {{ $value | humanizePercentage }} of its maxmemory"
          runbook: >-
            A full node grants no locks. Raise its maxmemory, or keep completion marks for less time.
            docs/reference/nodes.md#memory gives the sizing.
      - alert: QuorlockSlotsShareShard
        expr: quorlock_exporter_findings{code="shared_shard"} > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "hash slots of one quorum share a shard: locks stop if that shard fails"
          runbook: "A rebalance has probably gathered them. `quorlock doctor` prints the commands that part them."
      - alert: QuorlockDoctorCannotLook
        expr: quorlock_exporter_doctor_ok == 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "`quorlock exporter` cannot check the nodes: the alert about unfit nodes is off"
          runbook: "The exporter's page says why, under Findings. So does `quorlock doctor` from its host."
      # One rule covers both causes, so that an overdue job keeps its ticket while it runs and fails again. A job that has never
      # succeeded counts from its first start.
      # The rule drops the exporter's address and outlasts a short gap, so that a ticket stays open while the exporter moves or the
      # nodes restart. It compares before it groups, so that a healthy job of the same name hides nothing.
      - alert: QuorlockJobBroken
        expr: >-
          group by (job, namespace, resource) (
            quorlock_exporter_job_failed == 1
            or time() - (quorlock_exporter_job_last_success_timestamp_seconds or quorlock_exporter_job_first_start_timestamp_seconds)
              > quorlock_exporter_job_overdue_after_seconds
          )
        for: 15m
        keep_firing_for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "the job {{ $labels.resource }} has failed or is overdue"
          runbook: >-
            `quorlock show NAME` says what became of the last run, and names the host, whose log has the job's output. If the
            work is safe to repeat, run the job's own line, with its --once-per: that success ends this alert. If the current
            period's own run is still to come, free that period afterwards with `quorlock break --mark PERIOD NAME`. If no
            attempt is left, raise --attempts. Give a job with pauses --overdue-after. If the job is retired, run
            `quorlock jobs --forget NAME`.
      # Without a quorum, QuorlockNobodyGetsLocks fires instead.
      - alert: QuorlockJobsNotSeen
        expr: quorlock_exporter_job_list_is_uncertain == 1 and quorlock_exporter_gives_locks == 1
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "`quorlock exporter` cannot list the jobs: the alerts about jobs and leaked locks are off"
          runbook: "`quorlock jobs` with the exporter's settings says why. Usually the exporter's Redis user lacks +scan."
      - alert: QuorlockLockNeverEnds
        expr: quorlock_exporter_leaked_locks{kind=~"no_expiry|wrong_type"} > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} locks have keys that never expire or are no locks ({{ $labels.kind }})"
          runbook: >-
            On a quorum of nodes, such keys block the lock. `quorlock locks --leaked` lists them: find out whose they are, then
            `quorlock break` or DEL.
