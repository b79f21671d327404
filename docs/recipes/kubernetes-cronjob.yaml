apiVersion: batch/v1
kind: CronJob
metadata:
  name: nightly
spec:
  schedule: "0 3 * * *"
  # Forbid is no lock, even in one cluster. A job started by hand, or a pod on a silent node, can run beside the next.
  # The lock covers these cases, and other clusters and hosts.
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 600
  jobTemplate:
    spec:
      # No retries. After a failure, a second pod would not run the work because of --min-hold, and exit with 75.
      backoffLimit: 0
      template:
        spec:
          restartPolicy: Never
          serviceAccountName: nightly
          # Longer than --kill-grace, so that leaselock can release the lock.
          terminationGracePeriodSeconds: 60
          containers:
            - name: nightly
              image: IMAGE-WITH-LEASELOCK
              command: [leaselock, run, --require-store, --skip-if-busy, --min-hold, 5m, etl/nightly, --, nightly]
              env:
                - name: LEASELOCK_STORE
                  value: s3://BUCKET/PREFIX
