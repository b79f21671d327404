apiVersion: batch/v1
kind: CronJob
metadata:
  name: nightly
spec:
  schedule: "0 3 * * *"
  timeZone: Europe/Berlin
  # Forbid isn't a lock, even within one cluster: a manually started job, or a pod on an unreachable node, can overlap
  # with the next run. leaselock covers these cases, as well as other clusters and hosts.
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 600
  jobTemplate:
    spec:
      # A retry pod runs the work only if the work hasn't succeeded in this period.
      backoffLimit: 2
      template:
        spec:
          restartPolicy: Never
          serviceAccountName: nightly
          # Time for the job to stop after SIGTERM, and for leaselock to release the lock. To use this time, a shell
          # script must either exec its program or be run with options such as --ttl 150s --kill-grace 50s.
          terminationGracePeriodSeconds: 60
          containers:
            - name: nightly
              image: IMAGE-WITH-LEASELOCK
              # Without --max-hold, one hung run would block all later runs.
              command: [leaselock, run, --max-hold, 8h,
                        --once-per, "0 3 * * *", --timezone, Europe/Berlin, etl/nightly, --, nightly]
              env:
                - name: LEASELOCK_STORE
                  value: s3://BUCKET/PREFIX
