# When each alert fires, and when it does not. Run it with: promtool test rules alerts.test.yml
rule_files:
  - alerts.yml
evaluation_interval: 5s

tests:
  - name: A hand-over between two scrapes is no alert. A lost partition is one after 10 s.
    interval: 5s
    input_series:
      - series: 'kvtwist_partitions{job="kvtwist", instance="a"}'
        values: "16x60"
      - series: 'kvtwist_led_partitions{job="kvtwist", instance="a", replicas="complete"}'
        values: "8x10 7 8x10 7x38"
      - series: 'kvtwist_led_partitions{job="kvtwist", instance="b", replicas="complete"}'
        values: "8x60"
    alert_rule_test:
      - {eval_time: 50s, alertname: PartitionsDown}
      - {eval_time: 60s, alertname: PartitionsDown}
      - {eval_time: 110s, alertname: PartitionsDown}
      - eval_time: 125s
        alertname: PartitionsDown
        exp_alerts:
          - exp_labels: {job: kvtwist, severity: critical}
            exp_annotations:
              summary: "Some keys cannot be read or written."
              description: "15 partitions have a leader. `kvcli status` names the others, and says what they need."
              runbook: "docs/operations/runbooks.md#a-partition-is-unavailable"

  - name: A cluster of which no node answers is an alert after 10 s, too.
    interval: 5s
    input_series:
      - series: 'up{job="kvtwist", instance="a"}'
        values: "1x5 0x30"
      - series: 'up{job="kvtwist", instance="b"}'
        values: "0x35"
    alert_rule_test:
      - {eval_time: 25s, alertname: PartitionsDown}
      - eval_time: 60s
        alertname: PartitionsDown
        exp_alerts:
          - exp_labels: {job: kvtwist, severity: critical}
            exp_annotations:
              summary: "Some keys cannot be read or written."
              description: "0 partitions have a leader. `kvcli status` names the others, and says what they need."
              runbook: "docs/operations/runbooks.md#a-partition-is-unavailable"

  - name: So is a cluster whose targets are all gone, as deleted pods are.
    interval: 5s
    input_series:
      - series: 'up{job="kvtwist", instance="a"}'
        values: "1x5 stale"
    alert_rule_test:
      - {eval_time: 25s, alertname: PartitionsDown}
      - eval_time: 60s
        alertname: PartitionsDown
        exp_alerts:
          - exp_labels: {job: kvtwist, severity: critical}
            exp_annotations:
              summary: "Some keys cannot be read or written."
              description: "0 partitions have a leader. `kvcli status` names the others, and says what they need."
              runbook: "docs/operations/runbooks.md#a-partition-is-unavailable"

  - name: A node that does not answer, or is not ready, is an alert after a minute.
    interval: 5s
    input_series:
      - series: 'up{job="kvtwist", instance="a"}'
        values: "1x5 0x30"
      - series: 'up{job="other", instance="z"}'
        values: "0x35"
      - series: 'kvtwist_ready{job="kvtwist", instance="b"}'
        values: "1x5 0x30"
    alert_rule_test:
      - {eval_time: 60s, alertname: NodeDown}
      - eval_time: 95s
        alertname: NodeDown
        exp_alerts:
          - exp_labels: {job: kvtwist, instance: a, severity: warning}
            exp_annotations:
              summary: "a is down, or not ready for requests."
              description: "/health/ready on its HTTP port says why. Without an answer, look at its log."
              runbook: "docs/operations/runbooks.md#a-node-is-down"
          - exp_labels: {job: kvtwist, instance: b, severity: warning}
            exp_annotations:
              summary: "b is down, or not ready for requests."
              description: "/health/ready on its HTTP port says why. Without an answer, look at its log."
              runbook: "docs/operations/runbooks.md#a-node-is-down"

  - name: A missing copy is an alert after ten minutes. A restart is none.
    interval: 1m
    input_series:
      - series: 'kvtwist_led_partitions{job="kvtwist", instance="a", replicas="missing"}'
        values: "0 16x5 0x5 4x20"
    alert_rule_test:
      - {eval_time: 12m, alertname: ReplicasMissing}
      - {eval_time: 20m, alertname: ReplicasMissing}
      - eval_time: 25m
        alertname: ReplicasMissing
        exp_alerts:
          - exp_labels: {job: kvtwist, severity: warning}
            exp_annotations:
              summary: "4 partitions are under-replicated."
              description: "They can be used, but fewer other nodes may fail. `kvcli status` says which replicas are missing, and why."
              runbook: "docs/operations/runbooks.md#a-node-is-down"

  - name: A lasting overload is an alert. One burst is none.
    interval: 1m
    input_series:
      - series: 'kvtwist_refused_total{job="kvtwist", instance="a", limit="cpu"}'
        values: "0 500x10 600+100x10"
      - series: 'kvtwist_refused_total{job="kvtwist", instance="b", limit="disk"}'
        values: "0 500x10 600+100x10"
    alert_rule_test:
      - {eval_time: 7m, alertname: NodeOverloaded}
      - eval_time: 20m
        alertname: NodeOverloaded
        exp_alerts:
          - exp_labels: {job: kvtwist, instance: a, limit: cpu, severity: warning}
            exp_annotations:
              summary: "a is overloaded."
              description: "It refuses requests, because its CPU or its disk cannot keep up. `kvcli top` shows where its load comes from."
              runbook: "docs/operations/runbooks.md#requests-are-slow-or-fail"
          - exp_labels: {job: kvtwist, instance: b, limit: disk, severity: warning}
            exp_annotations:
              summary: "b is overloaded."
              description: "It refuses requests, because its CPU or its disk cannot keep up. `kvcli top` shows where its load comes from."
              runbook: "docs/operations/runbooks.md#requests-are-slow-or-fail"

  - name: Many elections are an alert. Many hand-overs are none.
    interval: 1m
    input_series:
      - series: 'kvtwist_partitions{job="kvtwist", instance="a"}'
        values: "16x40"
      - series: 'kvtwist_leaderships_total{job="kvtwist", instance="a", cause="hand-over"}'
        values: "0+16x40"
      - series: 'kvtwist_leaderships_total{job="kvtwist", instance="a", cause="timeout"}'
        values: "0x20 4+4x20"
    alert_rule_test:
      - {eval_time: 20m, alertname: LeadersChange}
      - eval_time: 38m
        alertname: LeadersChange
        exp_alerts:
          - exp_labels: {job: kvtwist, severity: warning}
            exp_annotations:
              summary: "The partitions elect new leaders again and again."
              description: "Nodes lose contact with each other, or are overloaded. `kvcli events` tells what happened."
              runbook: "docs/operations/runbooks.md#nodes-cannot-reach-each-other"

  - name: Failed requests are an alert after five minutes. Refused ones and long polls do not count.
    interval: 15s
    input_series:
      - series: 'kvtwist_requests_total{job="kvtwist", instance="a", command="Put", outcome="done"}'
        values: "0+100x80"
      - series: 'kvtwist_requests_total{job="kvtwist", instance="a", command="Put", outcome="refused"}'
        values: "0+100x80"
      - series: 'kvtwist_requests_total{job="kvtwist", instance="a", command="Put", outcome="unknown"}'
        values: "0x30 0+4x50"
      - series: 'kvtwist_requests_total{job="kvtwist", instance="a", command="Watch", outcome="done"}'
        values: "0+5000x80"
      - series: 'kvtwist_requests_total{job="kvtwist", instance="a", command="Wait", outcome="not_done"}'
        values: "0+100x80"
    alert_rule_test:
      - {eval_time: 10m, alertname: RequestsFail}
      - eval_time: 15m
        alertname: RequestsFail
        exp_alerts:
          - exp_labels: {job: kvtwist, severity: critical}
            exp_annotations:
              summary: "More than 1 % of the requests fail."
              description: "`kvcli status` shows whether partitions are unavailable. The log of each node says what it refuses."
              runbook: "docs/operations/runbooks.md#requests-are-slow-or-fail"

  - name: Slow syncs are an alert after ten minutes.
    interval: 1m
    input_series:
      - series: 'kvtwist_sync_seconds_bucket{job="kvtwist", instance="a", le="0.5"}'
        values: "0+90x40"
      - series: 'kvtwist_sync_seconds_bucket{job="kvtwist", instance="a", le="1"}'
        values: "0+100x40"
      - series: 'kvtwist_sync_seconds_bucket{job="kvtwist", instance="a", le="+Inf"}'
        values: "0+100x40"
      - series: 'kvtwist_sync_seconds_bucket{job="kvtwist", instance="b", le="0.5"}'
        values: "0+100x40"
      - series: 'kvtwist_sync_seconds_bucket{job="kvtwist", instance="b", le="+Inf"}'
        values: "0+100x40"
    alert_rule_test:
      - {eval_time: 5m, alertname: SlowDisk}
      - eval_time: 20m
        alertname: SlowDisk
        exp_alerts:
          - exp_labels: {job: kvtwist, instance: a, severity: warning}
            exp_annotations:
              summary: "The disk of a is slow."
              description: "p99 sync latency is 950ms. Each write waits for a sync on two nodes."
              runbook: "docs/operations/runbooks.md#a-disk-is-slow"

  - name: A node that stays slower than the others is named. One that recovers at once is not.
    interval: 15s
    input_series:
      - series: 'kvtwist_slow_disk{job="kvtwist", instance="a"}'
        values: "1x10"
      - series: 'kvtwist_slow_disk{job="kvtwist", instance="b"}'
        values: "0x6 1 1 0x2"
      - series: 'kvtwist_cpu_starved{job="kvtwist", instance="b"}'
        values: "0x6 1 1 0x2"
      - series: 'kvtwist_cpu_starved{job="kvtwist", instance="c"}'
        values: "1x10"
      - series: 'kvtwist_slow_link{job="kvtwist", instance="b"}'
        values: "0x6 1 1 0x2"
      - series: 'kvtwist_slow_link{job="kvtwist", instance="d"}'
        values: "1x10"
    alert_rule_test:
      - eval_time: 2m
        alertname: LinkSlowerThanOthers
        exp_alerts:
          - exp_labels: {job: kvtwist, instance: d, severity: warning}
            exp_annotations:
              summary: "d has given up leadership, because its network link is slow."
              description: "Writes wait for it if another node fails. It leads again by itself when its link is fast."
              runbook: "docs/operations/runbooks.md#a-link-is-slow"
      - eval_time: 2m
        alertname: NodeStarved
        exp_alerts:
          - exp_labels: {job: kvtwist, instance: c, severity: warning}
            exp_annotations:
              summary: "c has given up leadership, because it is starved of CPU time."
              description: "Writes wait for it if another node fails. Raise its CPU limit, or find out what else runs on its machine."
              runbook: "docs/operations/runbooks.md#a-node-is-starved-of-cpu-time"
      - eval_time: 2m
        alertname: DiskSlowerThanOthers
        exp_alerts:
          - exp_labels: {job: kvtwist, instance: a, severity: warning}
            exp_annotations:
              summary: "a has given up leadership, because its disk is slow."
              description: "Writes wait for it if another node fails. It leads again by itself when its disk is fast."
              runbook: "docs/operations/runbooks.md#a-disk-is-slow"

  - name: A gateway whose sweep keeps failing is named. One that recovers at once is not.
    interval: 15s
    input_series:
      - series: 'kvtwist_sweep_failing{job="kvtwist", instance="a"}'
        values: "1x12"
      - series: 'kvtwist_sweep_failing{job="kvtwist", instance="b"}'
        values: "0x10 1 1"
    alert_rule_test:
      - eval_time: 3m
        alertname: SweepFails
        exp_alerts:
          - exp_labels: {job: kvtwist, instance: a, severity: warning}
            exp_annotations:
              summary: "The gateway a cannot delete expired keys."
              description: "Watches and mirrors wait for expiries, and the database grows. `kvcli status` has the reason."
              runbook: "docs/operations/runbooks.md#a-gateway-cannot-delete-expired-keys"

  - name: A disk that will be full in three hours is an alert. One that will be full in a day is none.
    interval: 1m
    input_series:
      - series: 'kvtwist_free_bytes{job="kvtwist", instance="a"}'
        values: "240000000000-1000000000x90"
      - series: 'kvtwist_free_bytes{job="kvtwist", instance="b"}'
        values: "240000000000-100000000x90"
    alert_rule_test:
      - eval_time: 90m
        alertname: DiskFillsUp
        exp_alerts:
          - exp_labels: {job: kvtwist, instance: a, severity: warning}
            exp_annotations:
              summary: "The disk of a is full in less than 4 hours."
              description: "Make room. A node with a full disk gives its partitions to others, and continues by itself when there is room."
              runbook: "docs/operations/runbooks.md#a-disk-is-full"

  - name: A disk that cannot be checked is an alert. One failed check is none.
    interval: 15s
    input_series:
      - series: 'kvtwist_disk_unknown{job="kvtwist", instance="a"}'
        values: "1x40"
      - series: 'kvtwist_disk_unknown{job="kvtwist", instance="b"}'
        values: "0x19 1 0x20"
    alert_rule_test:
      - eval_time: 5m
        alertname: DiskUnknown
        exp_alerts:
          - exp_labels: {job: kvtwist, instance: a, severity: warning}
            exp_annotations:
              summary: "a cannot check its disk."
              description: "It may not notice lost files or a low disk. Run kvcli status for the reason."
              runbook: "docs/operations/runbooks.md#a-disk-cannot-be-checked"

  - name: A disk under its reserve is an alert. A dip during a compaction is none.
    interval: 15s
    input_series:
      - series: 'kvtwist_free_bytes{job="kvtwist", instance="a"}'
        values: "90x40"
      - series: 'kvtwist_free_bytes{job="kvtwist", instance="b"}'
        values: "110x12 90 110x27"
      - series: 'kvtwist_reserve_bytes{job="kvtwist", instance="a"}'
        values: "100x40"
      - series: 'kvtwist_reserve_bytes{job="kvtwist", instance="b"}'
        values: "100x40"
    alert_rule_test:
      - eval_time: 5m
        alertname: DiskLow
        exp_alerts:
          - exp_labels: {job: kvtwist, instance: a, severity: critical}
            exp_annotations:
              summary: "The free disk space of a is under its reserve."
              description: "Delete keys, or make room. Partitions whose quorum needs this disk refuse new values."
              runbook: "docs/operations/runbooks.md#a-disk-is-full"

  - name: A broken link is an alert after a minute, unless a node is down.
    interval: 5s
    input_series:
      - series: 'kvtwist_member_alive{job="kvtwist", instance="a", member="node-3"}'
        values: "1x5 0x60"
      - series: 'up{job="kvtwist", instance="c"}'
        values: "1x30 0x35"
    alert_rule_test:
      - {eval_time: 60s, alertname: MemberUnreachable}
      - eval_time: 95s
        alertname: MemberUnreachable
        exp_alerts:
          - exp_labels: {job: kvtwist, member: node-3, severity: warning}
            exp_annotations:
              summary: "Some nodes have no working link to node-3."
              description: "One more failure may stop partitions. Check --advertise and the firewalls. `kvcli status` names the links."
              runbook: "docs/operations/runbooks.md#nodes-cannot-reach-each-other"
      - {eval_time: 200s, alertname: MemberUnreachable}

  - name: Members that have diverged are an alert at once. A rollback is one if it is not repaired in a minute.
    interval: 5s
    input_series:
      - series: 'kvtwist_diverged_members{job="kvtwist", instance="a"}'
        values: "0x5 2x30"
      - series: 'kvtwist_rolled_back{job="kvtwist", instance="b"}'
        values: "0x5 1x30"
    alert_rule_test:
      - {eval_time: 25s, alertname: WritesMayBeLost}
      - eval_time: 30s
        alertname: WritesMayBeLost
        exp_alerts:
          - exp_labels: {job: kvtwist, instance: a, severity: critical}
            exp_annotations:
              summary: "a has diverged from other members."
              description: "A node ran from an old copy of its data directory. Delete no data directory, and run `kvcli status`."
              runbook: "docs/operations/runbooks.md#a-node-was-rolled-back"
      - {eval_time: 80s, alertname: NodeRolledBack}
      - eval_time: 95s
        alertname: NodeRolledBack
        exp_alerts:
          - exp_labels: {job: kvtwist, instance: b, severity: warning}
            exp_annotations:
              summary: "b has an old copy of its data, and cannot be rebuilt."
              description: "Each partition needs a majority without it. `kvcli status` says what is missing."
              runbook: "docs/operations/runbooks.md#a-node-was-rolled-back"

  - name: Transactions in doubt are one alert for each partition that they wait for, unless an election ends them.
    interval: 5s
    input_series:
      - series: 'kvtwist_transactions_in_doubt{job="kvtwist", instance="a", waits_for="3"}'
        values: "2x20"
      - series: 'kvtwist_transactions_in_doubt{job="kvtwist", instance="b", waits_for="3"}'
        values: "1x20"
      - series: 'kvtwist_transactions_in_doubt{job="kvtwist", instance="b", waits_for="4"}'
        values: "1 1 stale"
    alert_rule_test:
      - {eval_time: 25s, alertname: TransactionsInDoubt}
      - eval_time: 40s
        alertname: TransactionsInDoubt
        exp_alerts:
          - exp_labels: {job: kvtwist, waits_for: "3", severity: critical}
            exp_annotations:
              summary: "Transactions wait for partition 3."
              description: "Their keys can be locked in other partitions, and backups fail. `kvcli status` says what that partition needs."
              runbook: "docs/operations/runbooks.md#transactions-are-in-doubt"

  - name: Dead letters and old jobs are one alert for each queue. A short backlog is none.
    interval: 1m
    input_series:
      - series: 'kvtwist_queue_jobs{job="queues", instance="a", queue="mail", state="dead"}'
        values: "0 2x10"
      - series: 'kvtwist_queue_jobs{job="queues", instance="b", queue="mail", state="dead"}'
        values: "0 2x10"
      - series: 'kvtwist_queue_jobs{job="queues", instance="a", queue="pay", state="waiting"}'
        values: "9x10"
      - series: 'kvtwist_queue_oldest_seconds{job="queues", instance="a", queue="pay"}'
        values: "590+60x10"
      - series: 'kvtwist_queue_oldest_seconds{job="queues", instance="a", queue="mail"}'
        values: "590+60x3 0x7"
    alert_rule_test:
      - {eval_time: 5m, alertname: DeadLetters}
      - {eval_time: 5m, alertname: QueueIsBehind}
      - eval_time: 7m
        alertname: DeadLetters
        exp_alerts:
          - exp_labels: {job: queues, queue: mail, severity: warning}
            exp_annotations:
              summary: "The queue mail has dead letters."
              description: "`kvcli queue show NAME --state dead` has their errors. Then retry or cancel them."
              runbook: "docs/operations/runbooks.md#a-queue-has-dead-letters"
      - eval_time: 7m
        alertname: QueueIsBehind
        exp_alerts:
          - exp_labels: {job: queues, queue: pay, severity: warning}
            exp_annotations:
              summary: "A job of the queue pay has waited for more than 10 minutes."
              description: "Its workers are down, or too few. `kvcli queue list` says how many jobs are running."
              runbook: "docs/operations/runbooks.md#a-queue-has-a-backlog"

  - name: One backlog has no workers. Unlisted workers run a slow job, or quick jobs that no scrape sees.
    interval: 1m
    input_series:
      - series: 'kvtwist_queue_oldest_seconds{job="queues", queue="abandoned"}'
        values: "0+60x10"
      - series: 'kvtwist_queue_workers{job="queues", queue="abandoned"}'
        values: "0x10"
      - series: 'kvtwist_queue_jobs{job="queues", queue="abandoned", state="running"}'
        values: "0x10"
      - series: 'kvtwist_queue_oldest_due_timestamp_seconds{job="queues", queue="abandoned"}'
        values: "1x10"
      - series: 'kvtwist_queue_oldest_seconds{job="queues", queue="listed"}'
        values: "0+60x10"
      - series: 'kvtwist_queue_workers{job="queues", queue="listed"}'
        values: "1x10"
      - series: 'kvtwist_queue_jobs{job="queues", queue="listed", state="running"}'
        values: "0x10"
      - series: 'kvtwist_queue_oldest_due_timestamp_seconds{job="queues", queue="listed"}'
        values: "1x10"
      - series: 'kvtwist_queue_oldest_seconds{job="queues", queue="slow"}'
        values: "0+60x10"
      - series: 'kvtwist_queue_workers{job="queues", queue="slow"}'
        values: "0x10"
      - series: 'kvtwist_queue_jobs{job="queues", queue="slow", state="running"}'
        values: "1x10"
      - series: 'kvtwist_queue_oldest_due_timestamp_seconds{job="queues", queue="slow"}'
        values: "1x10"
      - series: 'kvtwist_queue_oldest_seconds{job="queues", queue="quick"}'
        values: "0+59x10"
      - series: 'kvtwist_queue_workers{job="queues", queue="quick"}'
        values: "0x10"
      - series: 'kvtwist_queue_jobs{job="queues", queue="quick", state="running"}'
        values: "0x10"
      - series: 'kvtwist_queue_oldest_due_timestamp_seconds{job="queues", queue="quick"}'
        values: "1+1x10"
    alert_rule_test:
      - {eval_time: 7m, alertname: QueueHasNoWorkers}
      - eval_time: 9m
        alertname: QueueHasNoWorkers
        exp_alerts:
          - exp_labels: {job: queues, queue: abandoned, severity: warning}
            exp_annotations:
              summary: "The queue abandoned has a backlog and no workers."
              description: "No job has been taken for 5 minutes, and `kvcli queue workers` lists no worker."
              runbook: "docs/operations/runbooks.md#a-queue-has-no-workers"

  - name: A job fails for ever, and two of three schedules are stuck.
    interval: 1m
    input_series:
      - series: 'kvtwist_queue_job_failures_max{job="queues", queue="mail"}'
        values: "0+1x15"
      - series: 'kvtwist_queue_job_failures_max{job="queues", queue="pay"}'
        values: "2x15"
      - series: 'kvtwist_queue_schedule_next_timestamp_seconds{job="queues", queue="mail", schedule="well"}'
        values: "0+60x15"
      - series: 'kvtwist_queue_schedule_next_timestamp_seconds{job="queues", queue="mail", schedule="late"}'
        values: "60x15"
      - series: 'kvtwist_queue_schedule_fired_timestamp_seconds{job="queues", queue="mail", schedule="ahead"}'
        values: "86400x15"
    alert_rule_test:
      - {eval_time: 7m, alertname: JobKeepsFailing}
      - eval_time: 9m
        alertname: JobKeepsFailing
        exp_alerts:
          - exp_labels: {job: queues, queue: mail, severity: warning}
            exp_annotations:
              summary: "A job of the queue mail has failed three times or more."
              description: "`kvcli queue show NAME` has its attempts and its last error."
              runbook: "docs/operations/runbooks.md#a-job-keeps-failing"
      - eval_time: 14m
        alertname: ScheduleIsStuck
        exp_alerts:
          - exp_labels: {job: queues, queue: mail, schedule: ahead, severity: warning}
            exp_annotations:
              summary: "The schedule ahead of the queue mail adds no jobs."
              description: "`kvcli queue schedules` has its last and its next time."
              runbook: "docs/operations/runbooks.md#a-schedule-is-stuck"
          - exp_labels: {job: queues, queue: mail, schedule: late, severity: warning}
            exp_annotations:
              summary: "The schedule late of the queue mail adds no jobs."
              description: "`kvcli queue schedules` has its last and its next time."
              runbook: "docs/operations/runbooks.md#a-schedule-is-stuck"

  - name: One clock is behind. A slow scrape and a wrong clock of Prometheus are no skew.
    interval: 10s
    input_series:
      - series: 'kvtwist_clock_timestamp_seconds{job="kvtwist", instance="a"}'
        values: "1000+10x15"
      - series: 'kvtwist_clock_timestamp_seconds{job="kvtwist", instance="b"}'
        values: "1000.2+10x10 1113 1120+10x3"
      - series: 'kvtwist_clock_timestamp_seconds{job="kvtwist", instance="c"}'
        values: "1000+10x2 1025+10x12"
    alert_rule_test:
      - {eval_time: 80s, alertname: ClockSkew}
      - eval_time: 115s
        alertname: ClockSkew
        exp_alerts:
          - exp_labels: {job: kvtwist, instance: c, severity: warning}
            exp_annotations:
              summary: "The clock of c differs from those of the other nodes."
              description: "Delayed jobs can be late. Check NTP. `kvcli status` shows the difference."
              runbook: "docs/operations/runbooks.md#a-clock-is-wrong"

  - name: Queue metrics never came, have ended, or are old. One exporter of two is enough.
    interval: 1m
    input_series:
      - series: 'up{job="kvtwist-queues", instance="a"}'
        values: "0x10"
      - series: 'kvtwist_queue_metrics_age_seconds{job="ended", instance="a"}'
        values: "0 stale"
      - series: 'kvtwist_queue_metrics_age_seconds{job="old", instance="a"}'
        values: "590+60x10"
      - series: 'kvtwist_queue_metrics_age_seconds{job="two", instance="a"}'
        values: "0 stale"
      - series: 'kvtwist_queue_metrics_age_seconds{job="two", instance="b"}'
        values: "30x10"
    alert_rule_test:
      - {eval_time: 4m, alertname: QueueMetricsDown}
      - eval_time: 7m
        alertname: QueueMetricsDown
        exp_alerts:
          - exp_labels: {job: kvtwist-queues, severity: warning}
            exp_annotations:
              summary: "The job kvtwist-queues has no current queue metrics."
              description: "The alerts for queues cannot fire. Look at the log of `kvcli queue metrics`."
              runbook: "docs/operations/monitoring.md#monitor-queues"
          - exp_labels: {job: ended, severity: warning}
            exp_annotations:
              summary: "The job ended has no current queue metrics."
              description: "The alerts for queues cannot fire. Look at the log of `kvcli queue metrics`."
              runbook: "docs/operations/monitoring.md#monitor-queues"
          - exp_labels: {job: old, severity: warning}
            exp_annotations:
              summary: "The job old has no current queue metrics."
              description: "The alerts for queues cannot fire. Look at the log of `kvcli queue metrics`."
              runbook: "docs/operations/monitoring.md#monitor-queues"
