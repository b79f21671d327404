# Prometheus alerts on the library's and the CLI's metrics. See docs/operate/monitoring.md.
#
# All gauges from `status --prometheus` have the labels `store` and `names`, and those for one job or lock also have
# `lock`. `names` lists the call's arguments, or above 256 bytes, their start and a digest.
#
# A newly exported counter starts at 1, which `increase` doesn't count as an increase. The `… unless … offset` clauses
# catch these new series, and must come before the `or`.
groups:
  - name: leaselock
    rules:
      - alert: LeaselockRecordTampered
        expr: |
          sum by (job, reason) (
              (leaselock_lost_total{reason=~"record_deleted|record_unreadable|cloned"} unless leaselock_lost_total offset 10m)
            or
              increase(leaselock_lost_total{reason=~"record_deleted|record_unreadable|cloned"}[10m])
          ) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }}: a lease was lost because its record was changed from outside ({{ $labels.reason }})"
          description: Two jobs may have overlapped. Find out who deletes or writes below the prefix, and repair the damage as in docs/operate/incidents.md.

      - alert: LeaselockLeaseLost
        expr: |
          sum by (job, reason) (
              (leaselock_lost_total{reason!~"record_deleted|record_unreadable|cloned|max_hold|ticket_closed"} unless leaselock_lost_total offset 10m)
            or
              increase(leaselock_lost_total{reason!~"record_deleted|record_unreadable|cloned|max_hold|ticket_closed"}[10m])
          ) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: a lease was lost ({{ $labels.reason }})"
          description: The work that it protected was stopped, or continues without the lock if it does not check the guard. docs/reference/errors.md explains each reason.

      - alert: LeaselockLeasesAtRisk
        expr: sum by (job) (increase(leaselock_at_risk_total[15m])) > 2
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: leases almost expired before they were renewed"
          description: The store is slow, or the process is paused. A longer TTL survives longer outages.

      - alert: LeaselockWritesFail
        expr: |
          sum by (job) (rate(leaselock_store_requests_total{kind=~"create|update",outcome=~"unclear|not_applied"}[10m]))
            / sum by (job) (rate(leaselock_store_requests_total{kind=~"create|update"}[10m]))
            > 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: over 10% of record writes fail, including renewals"
          description: Look for an outage, throttling or denied access, as in docs/operate/incidents.md.

      - alert: LeaselockOutcomesUnknown
        expr: |
          sum by (job) (
              (leaselock_ambiguous_writes_total{resolved="unknown"} unless leaselock_ambiguous_writes_total offset 15m)
            or
              increase(leaselock_ambiguous_writes_total{resolved="unknown"}[15m])
          ) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: the outcome of a write is unknown"
          description: Harmless by itself, but check the store, which did not respond to reads either.

      - alert: LeaselockHoldersDie
        expr: sum by (job) (increase(leaselock_takeovers_total[1h])) > 3
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: leases were taken over from holders that did not release them"
          description: Processes crash or are killed while they hold locks. `leaselock history LOCK` marks them as expired.

      - alert: LeaselockWaitsLong
        expr: histogram_quantile(0.9, sum by (job, le) (rate(leaselock_wait_seconds_bucket[30m]))) > 300
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: the p90 lock wait time is over five minutes"
          description: The lock is held for longer than it used to be, or contention has increased. Shorten the work, split the lock, or use a semaphore.

      - alert: LeaselockWritersFenced
        expr: |
          sum by (job) (
              (leaselock_fenced_total unless leaselock_fenced_total offset 15m)
            or
              increase(leaselock_fenced_total[15m])
          ) > 0
        labels:
          severity: info
        annotations:
          summary: "{{ $labels.job }}: the store refused a late write"
          description: The fence worked. Find out why a writer was paused for longer than its lease.

  # Delete this group if you do not run `leaselock status --prometheus`.
  #
  # The gauge `jobs` excludes absent jobs, and is missing if only locks are checked. `held_seconds` is missing if the
  # lock has no readable record.
  - name: leaselock-status
    rules:
      - alert: LeaselockJobLate
        # Use the check's timestamp. With time(), a job that runs more often than the check would look late between
        # checks.
        expr: >
          leaselock_check_timestamp_seconds
          - ignoring (lock) group_right leaselock_check_last_success_timestamp_seconds
          > leaselock_check_succeeded_within_seconds
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.lock }} has not succeeded in time"
          description: At its last check it was failing, hanging, not started or unreadable. Run `leaselock status`.

      - alert: LeaselockHeldTooLong
        # A lock without a readable record has no age, so it raises this alert too.
        expr: >
          leaselock_check_held_at_most_seconds
          unless leaselock_check_held_seconds <= leaselock_check_held_at_most_seconds
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.lock }} is held for too long, or has no readable record"
          description: Run `leaselock show` on the lock to see its holder, and follow docs/operate/stuck-lock.md.

      - alert: LeaselockNoLeader
        expr: leaselock_check_has_leader == 0
        # One check may fall between two leaders. With a check every five minutes, this waits for a second one.
        for: 6m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.lock }} has no leader"
          description: No candidate is running, or none can reach the store.

      - alert: LeaselockStatusStale
        expr: time() - leaselock_check_timestamp_seconds > 20 * 60
        labels:
          severity: warning
        annotations:
          summary: "The status of the jobs in {{ $labels.store }} is out of date"
          description: The check no longer runs, or cannot read the store. Run its crontab line by hand.

      - alert: LeaselockNoJobs
        expr: leaselock_check_jobs == 0 or absent(leaselock_check_timestamp_seconds)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A status check finds no jobs
          description: Its store or its prefix is wrong, or its file is not published.
