# Alerts for kvtwist. Scrape the nodes every 5 s, as the job "kvtwist": see docs/operations/monitoring.md.
# `promtool test rules *.test.yml` shows when each alert fires.
groups:
  - name: kvtwist
    rules:
      # Each leader counts its own partitions, so the sum says how many can be used. If no node answers, there is no sum.
      # A target that service discovery has dropped has no `up` either. `absent` would also fire for a job of another name.
      - alert: PartitionsDown
        expr: sum by (job) (kvtwist_led_partitions) < max by (job) (kvtwist_partitions) or sum by (job) (up{job="kvtwist"}) == 0 or (0 * count by (job) (last_over_time(up{job="kvtwist"}[1d])) unless on (job) up{job="kvtwist"})
        for: 10s
        labels:
          severity: critical
        annotations:
          summary: "Some keys cannot be read or written."
          description: "{{ $value }} partitions have a leader. `kvcli status` names the others, and says what they need."
          runbook: "docs/operations/runbooks.md#a-partition-is-unavailable"

      - alert: WritesMayBeLost
        expr: kvtwist_diverged_members > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has diverged from other members."
          description: "A node ran from an old copy of its data directory. Delete no data directory, and run `kvcli status`."
          runbook: "docs/operations/runbooks.md#a-node-was-rolled-back"

      # Several nodes can report one transaction, so the sum would be too high.
      - alert: TransactionsInDoubt
        expr: max by (job, waits_for) (kvtwist_transactions_in_doubt) > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "Transactions wait for partition {{ $labels.waits_for }}."
          description: "Their keys can be locked in other partitions, and backups fail. `kvcli status` says what that partition needs."
          runbook: "docs/operations/runbooks.md#transactions-are-in-doubt"

      - alert: NodeRolledBack
        expr: kvtwist_rolled_back == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has an old copy of its data, and cannot be rebuilt."
          description: "Each partition needs a majority without it. `kvcli status` says what is missing."
          runbook: "docs/operations/runbooks.md#a-node-was-rolled-back"

      - alert: NodeDown
        expr: up{job="kvtwist"} == 0 or kvtwist_ready == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is down, or not ready for requests."
          description: "/health/ready on its HTTP port says why. Without an answer, look at its log."
          runbook: "docs/operations/runbooks.md#a-node-is-down"

      - alert: ReplicasMissing
        expr: sum by (job) (kvtwist_led_partitions{replicas="missing"}) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} partitions are under-replicated."
          description: "They can be used, but fewer other nodes may fail. `kvcli status` says which replicas are missing, and why."
          runbook: "docs/operations/runbooks.md#a-node-is-down"

      # Leaders do not see a broken link between two followers. NodeDown covers nodes that are down.
      - alert: MemberUnreachable
        expr: count by (job, member) (kvtwist_member_alive == 0) unless on (job) up{job="kvtwist"} == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Some nodes have no working link to {{ $labels.member }}."
          description: "One more failure may stop partitions. Check --advertise and the firewalls. `kvcli status` names the links."
          runbook: "docs/operations/runbooks.md#nodes-cannot-reach-each-other"

      # A node that stops hands its partitions over. That is no election.
      - alert: LeadersChange
        expr: sum by (job) (increase(kvtwist_leaderships_total{cause="timeout"}[15m])) > 3 * max by (job) (kvtwist_partitions)
        labels:
          severity: warning
        annotations:
          summary: "The partitions elect new leaders again and again."
          description: "Nodes lose contact with each other, or are overloaded. `kvcli events` tells what happened."
          runbook: "docs/operations/runbooks.md#nodes-cannot-reach-each-other"

      # Long polls are left out: thousands of idle watchers would hide the failures of the others.
      - alert: RequestsFail
        expr: sum by (job) (rate(kvtwist_requests_total{command!~"Watch|Wait", outcome=~"not_done|unknown"}[1m])) > 0.01 * sum by (job) (rate(kvtwist_requests_total{command!~"Watch|Wait"}[1m]))
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "More than 1 % of the requests fail."
          description: "`kvcli status` shows whether partitions are unavailable. The log of each node says what it refuses."
          runbook: "docs/operations/runbooks.md#requests-are-slow-or-fail"

      - alert: NodeOverloaded
        expr: rate(kvtwist_refused_total{limit=~"cpu|disk"}[2m]) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is overloaded."
          description: "It refuses requests, because its CPU or its disk cannot keep up. `kvcli top` shows where its load comes from."
          runbook: "docs/operations/runbooks.md#requests-are-slow-or-fail"

      - alert: SlowDisk
        expr: histogram_quantile(0.99, rate(kvtwist_sync_seconds_bucket[5m])) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} is slow."
          description: "p99 sync latency is {{ $value | humanizeDuration }}. Each write waits for a sync on two nodes."
          runbook: "docs/operations/runbooks.md#a-disk-is-slow"

      - alert: DiskSlowerThanOthers
        expr: kvtwist_slow_disk == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has given up leadership, because its disk is slow."
          description: "Writes wait for it if another node fails. It leads again by itself when its disk is fast."
          runbook: "docs/operations/runbooks.md#a-disk-is-slow"

      - alert: NodeStarved
        expr: kvtwist_cpu_starved == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has given up leadership, because it is starved of CPU time."
          description: "Writes wait for it if another node fails. Raise its CPU limit, or find out what else runs on its machine."
          runbook: "docs/operations/runbooks.md#a-node-is-starved-of-cpu-time"

      - alert: LinkSlowerThanOthers
        expr: kvtwist_slow_link == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has given up leadership, because its network link is slow."
          description: "Writes wait for it if another node fails. It leads again by itself when its link is fast."
          runbook: "docs/operations/runbooks.md#a-link-is-slow"

      - alert: DiskUnknown
        expr: kvtwist_disk_unknown == 1
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot check its disk."
          description: "It may not notice lost files or a low disk. Run kvcli status for the reason."
          runbook: "docs/operations/runbooks.md#a-disk-cannot-be-checked"

      # The maximum, because compactions move a low disk across the threshold and back.
      - alert: DiskLow
        expr: max_over_time((kvtwist_free_bytes < bool kvtwist_reserve_bytes)[2m:]) == 1
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: "The free disk space of {{ $labels.instance }} is under its reserve."
          description: "Delete keys, or make room. Partitions whose quorum needs this disk refuse new values."
          runbook: "docs/operations/runbooks.md#a-disk-is-full"

      - alert: DiskFillsUp
        expr: predict_linear(kvtwist_free_bytes[1h], 4 * 3600) < 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} is full in less than 4 hours."
          description: "Make room. A node with a full disk gives its partitions to others, and continues by itself when there is room."
          runbook: "docs/operations/runbooks.md#a-disk-is-full"

      - alert: SweepFails
        expr: kvtwist_sweep_failing == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The gateway {{ $labels.instance }} cannot delete expired keys."
          description: "Watches and mirrors wait for expiries, and the database grows. `kvcli status` has the reason."
          runbook: "docs/operations/runbooks.md#a-gateway-cannot-delete-expired-keys"

      # A node forgets the time when it restarts, so look back. Gateways and nodes in memory lack this metric.
      - alert: BackupTooOld
        expr: time() - max by (job) (max_over_time(kvtwist_backup_timestamp_seconds[26h])) > 26 * 3600
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "No backup was completed in the last 26 hours."
          description: "Look at the job that runs `kvcli backup`."
          runbook: "docs/operations/backup.md#back-up-every-day"

      - alert: CertificateExpires
        expr: kvtwist_certificate_expiry_timestamp_seconds - time() < 30 * 86400
        labels:
          severity: warning
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in less than 30 days."
          description: "Make a new one, for a node with `kvcli cert node NAME --force`, and replace the file. For a proxy, the label `option` names the file."
          runbook: "docs/operations/security.md#renew-a-certificate"

      - alert: ClientCertificateExpires
        expr: max by (job, kind) (kvtwist_expiring_certificates) > 0
        labels:
          severity: warning
        annotations:
          summary: "A caller's certificate expires soon ({{ $labels.kind }})."
          description: "Run `kvcli status` as an admin to see whose it is, and renew it."
          runbook: "docs/operations/runbooks.md#a-client-certificate-expires"

      # Each node is compared with the median of the nodes, so the clock of Prometheus does not matter.
      - alert: ClockSkew
        expr: abs((kvtwist_clock_timestamp_seconds - timestamp(kvtwist_clock_timestamp_seconds)) - on (job) group_left () quantile by (job) (0.5, kvtwist_clock_timestamp_seconds - timestamp(kvtwist_clock_timestamp_seconds))) > 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from those of the other nodes."
          description: "Delayed jobs can be late. Check NTP. `kvcli status` shows the difference."
          runbook: "docs/operations/runbooks.md#a-clock-is-wrong"

      # These four need `kvcli queue metrics`, as a job of another name. The maximum, because several may serve one cluster.
      - alert: DeadLetters
        expr: max by (job, queue, prefix) (kvtwist_queue_jobs{state="dead"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The queue {{ $labels.queue }} has dead letters."
          description: "`kvcli queue show NAME --state dead` has their errors. Then retry or cancel them."
          runbook: "docs/operations/runbooks.md#a-queue-has-dead-letters"

      - alert: QueueIsBehind
        expr: max by (job, queue, prefix) (kvtwist_queue_oldest_seconds) > 600
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A job of the queue {{ $labels.queue }} has waited for more than 10 minutes."
          description: "Its workers are down, or too few. `kvcli queue list` says how many jobs are running."
          runbook: "docs/operations/runbooks.md#a-queue-has-a-backlog"

      # Not all workers list themselves. The others show in a running job, or in a change of the first waiting job.
      - alert: QueueHasNoWorkers
        expr: max by (job, queue, prefix) (kvtwist_queue_oldest_seconds) > 300 and max by (job, queue, prefix) (kvtwist_queue_workers) == 0 and max by (job, queue, prefix) (max_over_time(kvtwist_queue_jobs{state="running"}[5m])) == 0 and max by (job, queue, prefix) (changes(kvtwist_queue_oldest_due_timestamp_seconds[5m])) == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The queue {{ $labels.queue }} has a backlog and no workers."
          description: "No job has been taken for 5 minutes, and `kvcli queue workers` lists no worker."
          runbook: "docs/operations/runbooks.md#a-queue-has-no-workers"

      - alert: JobKeepsFailing
        expr: max by (job, queue, prefix) (kvtwist_queue_job_failures_max) >= 3
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A job of the queue {{ $labels.queue }} has failed three times or more."
          description: "`kvcli queue show NAME` has its attempts and its last error."
          runbook: "docs/operations/runbooks.md#a-job-keeps-failing"

      # The second part finds a schedule that wrong clocks have moved into the future.
      - alert: ScheduleIsStuck
        expr: max by (job, queue, prefix, schedule) (kvtwist_queue_schedule_next_timestamp_seconds) < time() - 300 or max by (job, queue, prefix, schedule) (kvtwist_queue_schedule_fired_timestamp_seconds) > time() + 300
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The schedule {{ $labels.schedule }} of the queue {{ $labels.queue }} adds no jobs."
          description: "`kvcli queue schedules` has its last and its next time."
          runbook: "docs/operations/runbooks.md#a-schedule-is-stuck"

      # Without its series, the five alerts above resolve. The second part covers other job names and dropped targets.
      - alert: QueueMetricsDown
        expr: max by (job) (up{job="kvtwist-queues"}) == 0 or (count by (job) (last_over_time(kvtwist_queue_metrics_age_seconds[1d])) unless on (job) kvtwist_queue_metrics_age_seconds < 600)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The job {{ $labels.job }} has no current queue metrics."
          description: "The alerts for queues cannot fire. Look at the log of `kvcli queue metrics`."
          runbook: "docs/operations/monitoring.md#monitor-queues"
