# promtool test rules docs/alerts/leaselock.test.yml
rule_files: [leaselock.rules.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      # This series first appears after half an hour, with the value 1, and stays at 1.
      - series: leaselock_lost_total{job="etl", reason="record_deleted"}
        values: "_x30 1x60"
      - series: leaselock_lost_total{job="etl", reason="unreachable"}
        values: "0x40 1x60"
      - series: leaselock_lost_total{job="etl", reason="max_hold"}
        values: "0x40 5x60"
      - series: leaselock_at_risk_total{job="etl"}
        values: "0+1x60"
      - series: leaselock_store_requests_total{job="etl", kind="update", outcome="ok"}
        values: "0+3x60"
      - series: leaselock_store_requests_total{job="etl", kind="update", outcome="unclear"}
        values: "0+1x60"
      - series: leaselock_takeovers_total{job="etl", rule="store_clock"}
        values: "0+1x60"
      - series: leaselock_ambiguous_writes_total{job="etl", resolved="unknown"}
        values: "_x30 1x60"
      - series: leaselock_fenced_total{job="etl"}
        values: "_x30 1x60"
      - series: leaselock_wait_seconds_bucket{job="etl", le="300"}
        values: "0+1x60"
      - series: leaselock_wait_seconds_bucket{job="etl", le="900"}
        values: "0+2x60"
      - series: leaselock_wait_seconds_bucket{job="etl", le="+Inf"}
        values: "0+2x60"
    alert_rule_test:
      - alertname: LeaselockRecordTampered
        eval_time: 20m
        exp_alerts: []
      - alertname: LeaselockRecordTampered
        eval_time: 33m
        exp_alerts:
          - exp_labels: { severity: critical, job: etl, reason: record_deleted }
            exp_annotations:
              summary: "etl: a lease was lost because its record was changed from outside (record_deleted)"
              description: Two jobs may have overlapped. Find out who deletes or writes below the prefix, and repair the damage as in docs/operate/incidents.md.
      - alertname: LeaselockRecordTampered
        eval_time: 55m
        exp_alerts: []
      - alertname: LeaselockLeaseLost
        eval_time: 43m
        exp_alerts:
          - exp_labels: { severity: warning, job: etl, reason: unreachable }
            exp_annotations:
              summary: "etl: a lease was lost (unreachable)"
              description: The work that it protected was stopped, or continues without the lock if it does not check the guard. docs/reference/errors.md explains each reason.
      - alertname: LeaselockLeasesAtRisk
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, job: etl }
            exp_annotations:
              summary: "etl: leases almost expired before they were renewed"
              description: The store is slow, or the process is paused. A longer TTL survives longer outages.
      - alertname: LeaselockWritesFail
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, job: etl }
            exp_annotations:
              summary: "etl: over 10% of record writes fail, including renewals"
              description: Look for an outage, throttling or denied access, as in docs/operate/incidents.md.
      - alertname: LeaselockOutcomesUnknown
        eval_time: 33m
        exp_alerts:
          - exp_labels: { severity: warning, job: etl }
            exp_annotations:
              summary: "etl: the outcome of a write is unknown"
              description: Harmless by itself, but check the store, which did not respond to reads either.
      - alertname: LeaselockHoldersDie
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, job: etl }
            exp_annotations:
              summary: "etl: leases were taken over from holders that did not release them"
              description: Processes crash or are killed while they hold locks. `leaselock history LOCK` marks them as expired.
      - alertname: LeaselockWaitsLong
        eval_time: 45m
        exp_alerts:
          - exp_labels: { severity: warning, job: etl }
            exp_annotations:
              summary: "etl: the p90 lock wait time is over five minutes"
              description: The lock is held for longer than it used to be, or contention has increased. Shorten the work, split the lock, or use a semaphore.
      - alertname: LeaselockWritersFenced
        eval_time: 33m
        exp_alerts:
          - exp_labels: { severity: info, job: etl }
            exp_annotations:
              summary: "etl: the store refused a late write"
              description: The fence worked. Find out why a writer was paused for longer than its lease.

  - interval: 1m
    input_series:
      # The job runs every minute. The status check runs every five minutes, and eventually stops.
      - series: leaselock_check_timestamp_seconds
        values: "0x4 300x4 600x4 900x45"
      - series: leaselock_check_succeeded_within_seconds{lock="punctual"}
        values: "88x60"
      - series: leaselock_check_last_success_timestamp_seconds{lock="punctual"}
        values: "-58x4 242x4 542x4 842x45"
      - series: leaselock_check_timestamp_seconds{names="stopped"}
        values: "0+60x60"
      # A second metrics file, whose job succeeds at minute 10 and never again.
      - series: leaselock_check_succeeded_within_seconds{lock="stopped", names="stopped"}
        values: "1800x60"
      - series: leaselock_check_last_success_timestamp_seconds{lock="stopped", names="stopped"}
        values: "0x9 600x50"
    alert_rule_test:
      - alertname: LeaselockJobLate
        eval_time: 39m
        exp_alerts: []
      - alertname: LeaselockJobLate
        eval_time: 55m
        exp_alerts:
          - exp_labels: { severity: warning, lock: stopped, names: stopped }
            exp_annotations:
              summary: stopped has not succeeded in time
              description: At its last check it was failing, hanging, not started or unreadable. Run `leaselock status`.

  # The metrics file appears at minute 10 with no jobs, gains one at minute 20, and is last written at minute 30.
  - interval: 1m
    input_series:
      - series: leaselock_check_jobs{store="s3://locks"}
        values: "_x10 0x9 1x40"
      - series: leaselock_check_timestamp_seconds{store="s3://locks"}
        values: "_x10 600+60x20 1800x30"
    alert_rule_test:
      - alertname: LeaselockNoJobs
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: A status check finds no jobs
              description: Its store or its prefix is wrong, or its file is not published.
      - alertname: LeaselockNoJobs
        eval_time: 18m
        exp_alerts:
          - exp_labels: { severity: warning, store: "s3://locks" }
            exp_annotations:
              summary: A status check finds no jobs
              description: Its store or its prefix is wrong, or its file is not published.
      - alertname: LeaselockNoJobs
        eval_time: 28m
        exp_alerts: []
      - alertname: LeaselockStatusStale
        eval_time: 49m
        exp_alerts: []
      - alertname: LeaselockStatusStale
        eval_time: 52m
        exp_alerts:
          - exp_labels: { severity: warning, store: "s3://locks" }
            exp_annotations:
              summary: The status of the jobs in s3://locks is out of date
              description: The check no longer runs, or cannot read the store. Run its crontab line by hand.

  # A file that checks only locks, every five minutes.
  - interval: 1m
    input_series:
      - series: leaselock_check_timestamp_seconds
        values: "0+60x60"
      # This lock is acquired at minute 0 and released before minute 30.
      - series: leaselock_check_held_at_most_seconds{lock="orders"}
        values: "900x60"
      - series: leaselock_check_held_seconds{lock="orders"}
        values: "0x4 300x4 600x4 900x4 1200x4 1500x4 0x30"
      # This name is added at minute 40, and has no record.
      - series: leaselock_check_held_at_most_seconds{lock="mistyped"}
        values: "_x40 900x20"
      # One check falls between two leaders at minute 5. From minute 20 to minute 35, there are no candidates.
      - series: leaselock_check_has_leader{lock="scheduler"}
        values: "1x4 0x4 1x9 0x14 1x25"
    alert_rule_test:
      - alertname: LeaselockHeldTooLong
        eval_time: 19m
        exp_alerts: []
      - alertname: LeaselockHeldTooLong
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, lock: orders }
            exp_annotations:
              summary: orders is held for too long, or has no readable record
              description: Run `leaselock show` on the lock to see its holder, and follow docs/operate/stuck-lock.md.
      - alertname: LeaselockHeldTooLong
        eval_time: 30m
        exp_alerts: []
      - alertname: LeaselockHeldTooLong
        eval_time: 41m
        exp_alerts:
          - exp_labels: { severity: warning, lock: mistyped }
            exp_annotations:
              summary: mistyped is held for too long, or has no readable record
              description: Run `leaselock show` on the lock to see its holder, and follow docs/operate/stuck-lock.md.
      - alertname: LeaselockNoLeader
        eval_time: 9m
        exp_alerts: []
      - alertname: LeaselockNoLeader
        eval_time: 27m
        exp_alerts:
          - exp_labels: { severity: critical, lock: scheduler }
            exp_annotations:
              summary: scheduler has no leader
              description: No candidate is running, or none can reach the store.
      - alertname: LeaselockNoLeader
        eval_time: 35m
        exp_alerts: []
      - alertname: LeaselockNoJobs
        eval_time: 30m
        exp_alerts: []
