# .github/workflows/release.yml: one lock for several steps.
name: release
on:
  push:
    branches: [main]
jobs:
  release:
    # Do not use `container:`. A cancelled run does not stop processes in containers.
    runs-on: ubuntu-24.04
    # If the runner dies, the lease expires after its TTL.
    timeout-minutes: 60
    env:
      LEASELOCK_STORE: s3://BUCKET/PREFIX
      AWS_ACCESS_KEY_ID: ${{ secrets.AWS_ACCESS_KEY_ID }}
      AWS_SECRET_ACCESS_KEY: ${{ secrets.AWS_SECRET_ACCESS_KEY }}
      AWS_REGION: eu-central-1
    # exec: a cancelled run signals only the first process of a step. A shell would leave the work running.
    steps:
      - uses: actions/checkout@v4
      - uses: OWNER/leaselock@v0.1.0
      - name: Acquire the lock
        id: lock
        run: |
          exec leaselock acquire --require-store --wait 15m --ttl 20m \
            --handle lease.json --owner "run $GITHUB_RUN_ID" deploy/production
      - name: Migrate
        timeout-minutes: 15
        run: exec ./unless-superseded main deploy/production ./migrate production
      # If the lock was lost, this fails with 120, and the deployment does not run.
      - name: Renew the lease
        run: leaselock renew --handle lease.json --owner "run $GITHUB_RUN_ID"
      - name: Deploy
        timeout-minutes: 15
        run: exec ./unless-superseded main deploy/production ./deploy production
      # Also runs after a failure or cancellation.
      - name: Release the lock
        if: ${{ always() && steps.lock.outcome == 'success' }}
        env:
          STATUS: ${{ job.status }}
        # The next holder learns whether the deployment may be half done.
        # 121: the lock was lost. After any other error it just expires, which must not fail a finished deployment.
        run: |
          case $STATUS in
            success) leaselock release --handle lease.json ;;
            cancelled) leaselock release --handle lease.json \
              --interrupted "run $GITHUB_RUN_ID was cancelled" ;;
            *) leaselock release --handle lease.json \
              --failed "run $GITHUB_RUN_ID has failed" ;;
          esac || [ $? != 121 ]
