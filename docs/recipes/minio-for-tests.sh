# Points this shell at a local MinIO, and creates a bucket for tests. Source it, so that the variables stay set. See
# docs/tasks/testing.md.
#
# shellcheck shell=sh

export AWS_ENDPOINT_URL=http://127.0.0.1:9000 AWS_ALLOW_HTTP=true LEASELOCK_STORE=s3://tests
export AWS_ACCESS_KEY_ID=minioadmin AWS_SECRET_ACCESS_KEY=minioadmin
curl -X PUT --aws-sigv4 aws:amz:us-east-1:s3 -u "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" "$AWS_ENDPOINT_URL/tests"
