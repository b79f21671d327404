# .gitlab-ci.yml. The image needs leaselock and git.
# Fill in your store, copy unless-superseded into your repository, and make it executable.
#
# - Instead of using stored access keys, a job can authenticate with OIDC (see docs/reference/credentials.md).
# - Don't add --keep-stderr, because it would store the output before GitLab has masked any secrets.
variables:
  LEASELOCK_STORE: s3://BUCKET/PREFIX

deploy:
  image: IMAGE-WITH-LEASELOCK
  rules:
    - if: $CI_COMMIT_BRANCH == "main"
  script:
    - leaselock run --wait 30m --max-hold 1h --owner "job $CI_JOB_ID" deploy/production --
      ./unless-superseded main deploy/production ./deploy production
  retry:
    max: 2
    # 69: the store was unreachable. 75: the lock was busy for 30 minutes.
    exit_codes: [69, 75]
