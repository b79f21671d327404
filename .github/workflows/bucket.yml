# Runs `./test bucket` against a real cloud, which costs a few cents.
#
# It needs no stored access keys, because it authenticates with OpenID Connect (OIDC): GitHub gives the job a signed
# token, which the cloud exchanges for short-lived credentials. The report is shown as the run's summary.
#
# To set up a cloud:
#
# 1. Create an empty bucket, and an identity that may only list, read, write and delete its objects.
# 2. Make that identity trust the issuer https://token.actions.githubusercontent.com, but only for the subject of this
#    repository's environment, such as `repo:OWNER@OWNER_ID/NAME@REPOSITORY_ID:environment:aws`. A repository from
#    before 2026-07-15 may still send the subject without the two numeric ids, as `repo:OWNER/NAME:environment:aws`.
# 3. Create the environment in the repository's settings, and restrict it to your main branch.
# 4. Set BUCKET_URL and the variables below on the environment. They aren't secrets, but they do appear in the run's
#    log.
#
# The environments, with their identities and variables:
#
#   aws      An IAM role that trusts GitHub as an identity provider, with the audience `sts.amazonaws.com`.
#            AWS_ROLE_ARN, AWS_REGION
#   google   A service account with the Storage Object User role. Add GitHub as a provider to a workload identity pool,
#            and grant the subject the Workload Identity User role on that account.
#            GOOGLE_IDENTITY_PROVIDER (the provider's full name), GOOGLE_SERVICE_ACCOUNT
#   azure    An application with a federated credential and the Storage Blob Data Contributor role.
#            AZURE_CLIENT_ID, AZURE_TENANT_ID, AZURE_STORAGE_ACCOUNT_NAME
name: bucket
on:
  workflow_dispatch:
    inputs:
      cloud:
        description: The cloud, and the environment with its variables
        type: choice
        options: [aws, google, azure]
        required: true
permissions:
  contents: read
defaults:
  run:
    shell: bash
jobs:
  bucket:
    runs-on: ubuntu-24.04
    # The cloud credentials expire after about an hour.
    timeout-minutes: 50
    environment: ${{ inputs.cloud }}
    permissions:
      contents: read
      id-token: write
    env:
      LEASELOCK_TEST_BUCKET: ${{ vars.BUCKET_URL }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Check that the environment is set up
        run: verify/bucket/run.py announce
      - run: .github/install_rust.sh

      - if: inputs.cloud == 'aws'
        uses: aws-actions/configure-aws-credentials@v6
        with:
          role-to-assume: ${{ vars.AWS_ROLE_ARN }}
          aws-region: ${{ vars.AWS_REGION }}

      - if: inputs.cloud == 'google'
        uses: google-github-actions/auth@v3
        with:
          workload_identity_provider: ${{ vars.GOOGLE_IDENTITY_PROVIDER }}
          service_account: ${{ vars.GOOGLE_SERVICE_ACCOUNT }}

      - if: inputs.cloud == 'azure'
        uses: azure/login@v3
        with:
          client-id: ${{ vars.AZURE_CLIENT_ID }}
          tenant-id: ${{ vars.AZURE_TENANT_ID }}
          allow-no-subscriptions: true
      # GitHub's token expires within minutes, so exchange it for an Azure Storage token before the build.
      - if: inputs.cloud == 'azure'
        name: Get a token for Azure Storage
        env:
          ACCOUNT: ${{ vars.AZURE_STORAGE_ACCOUNT_NAME }}
        run: |
          token=$(az account get-access-token --resource https://storage.azure.com/ --query accessToken --output tsv)
          echo "::add-mask::$token"
          printf 'AZURE_STORAGE_TOKEN=%s\nAZURE_STORAGE_ACCOUNT_NAME=%s\n' "$token" "$ACCOUNT" >>"$GITHUB_ENV"

      # Use `exec`, because cancelling the job signals only the step's own process. That process is killed 10 seconds
      # later, possibly before it has cleaned up, so the log names the folder.
      - run: exec ./test bucket
      - if: ${{ !cancelled() && hashFiles('target/bucket-report.md') != '' }}
        name: Show the report
        run: cat target/bucket-report.md >>"$GITHUB_STEP_SUMMARY"
