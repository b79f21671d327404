# .github/workflows/deploy.yml. Fill in your store, copy unless-superseded into your repository, and make it executable.
#
# - Instead of using stored access keys, a job can authenticate with OIDC (see docs/reference/credentials.md).
# - Don't add --keep-stderr, because it would store the output before GitHub has masked any secrets.
# - Keep Terraform's own state locking on, because nothing stops an apply that has lost this lock from saving its state.
# - If you split the deployment into `leaselock acquire`, other steps and `leaselock release`, nothing renews the lease.
#   Give each step a timeout, and make --ttl longer than their sum. Set --wait well above the TTL, to outlast a dead
#   runner's lease. Don't release the lock after a cancellation or timeout, because the step's processes may still be
#   running.
name: deploy
on:
  push:
    branches: [main]
jobs:
  deploy:
    # Don't use `container:`. Cancelling a run doesn't stop processes in containers.
    runs-on: ubuntu-24.04
    permissions:
      contents: read
    env:
      LEASELOCK_STORE: s3://BUCKET/PREFIX
      AWS_ACCESS_KEY_ID: ${{ secrets.AWS_ACCESS_KEY_ID }}
      AWS_SECRET_ACCESS_KEY: ${{ secrets.AWS_SECRET_ACCESS_KEY }}
      AWS_REGION: eu-central-1
    steps:
      - uses: actions/checkout@v7
      - uses: OWNER/leaselock@v0.1.0
      - name: Deploy, one at a time
        # exec: a cancelled run signals only the first process of a step.
        run: |
          exec leaselock run --wait 30m --max-hold 1h \
            --owner deploy --note "run $GITHUB_RUN_ID of $GITHUB_REPOSITORY" \
            deploy/production -- \
            ./unless-superseded main deploy/production ./deploy production
