apiVersion: batch/v1
kind: CronJob
metadata:
  name: nightly
spec:
  schedule: "0 3 * * *"
  timeZone: Europe/Berlin
  # Forbid is no lock, even in one cluster. A job started by hand, or a pod on an unreachable node, can overlap with the next.
  # The lock covers these cases, and other clusters and hosts.
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 600
  jobTemplate:
    spec:
      # A further pod runs the work only if it has not succeeded in this period.
      backoffLimit: 2
      template:
        spec:
          restartPolicy: Never
          serviceAccountName: nightly
          # Time for the job to stop after SIGTERM, and for leaselock to release the lock. To use that time, a shell script
          # must start its program with exec, or needs options such as --ttl 150s --kill-grace 50s.
          terminationGracePeriodSeconds: 60
          containers:
            - name: nightly
              image: IMAGE-WITH-LEASELOCK
              # Without --max-hold, one run that hangs would block all later ones.
              command: [leaselock, run, --require-store, --max-hold, 8h,
                        --once-per, "0 3 * * *", --timezone, Europe/Berlin, etl/nightly, --, nightly]
              env:
                - name: LEASELOCK_STORE
                  value: s3://BUCKET/PREFIX
