# Runs a nightly job once, even if several clusters have this CronJob. It needs an image that contains leaselock (see
# docs/start/installation.md). We haven't run it in a cluster.
#
# - If leaselock reaches the store through a sidecar proxy, your program must not stop that proxy, as jobs under Istio
#   often do with /quitquitquit. leaselock records the success after your program exits, so without the proxy, every
#   retry repeats the work. Run the proxy as a native sidecar, or stop it only after leaselock has exited. The same goes
#   for a VPN or tunnel.
# - An OOM kill or eviction leaves the period unfinished, so the next pod restarts the work from the beginning, provided
#   the Job's backoffLimit allows another pod.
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
