# .gitlab-ci.yml. The image needs leaselock and git.
# Keep only one of the two jobs, or a newer `deploy` would supersede an older `release`, with its migration.
variables:
  LEASELOCK_STORE: s3://BUCKET/PREFIX

deploy:
  image: IMAGE-WITH-LEASELOCK
  rules:
    - if: $CI_COMMIT_BRANCH == "main"
  script:
    - leaselock run --require-store --wait 30m --max-hold 1h --owner "job $CI_JOB_ID" deploy/production --
      ./unless-superseded main deploy/production ./deploy production
  retry:
    max: 2
    # 69: the store was unreachable. 75: the lock was busy for 30 minutes.
    exit_codes: [69, 75]

release:
  image: IMAGE-WITH-LEASELOCK
  # GitLab has no timeout for one line of a script, so the lease must outlast the whole job.
  timeout: 45m
  variables:
    # The script must end earlier, because `after_script` does not run once the job has timed out.
    RUNNER_SCRIPT_TIMEOUT: 35m
  rules:
    - if: $CI_COMMIT_BRANCH == "main"
  script:
    - leaselock acquire --require-store --wait 15m --ttl 50m --handle lease.json --owner "job $CI_JOB_ID" deploy/production
    - ./unless-superseded main deploy/production ./migrate production
    - leaselock renew --handle lease.json --owner "job $CI_JOB_ID"
    - ./unless-superseded main deploy/production ./deploy production
    # 121: the lock was lost. After any other error it just expires, which must not fail a finished deployment.
    - leaselock release --handle lease.json || [ $? != 121 ]
  # Also runs after a failure. GitLab ignores its exit code, so `script` needs its own release.
  after_script:
    # The next holder learns that the deployment may be half done.
    - if [ "$CI_JOB_STATUS" = canceled ]; then end=--interrupted; else end=--failed; fi
    - if [ "$CI_JOB_STATUS" != success ] && [ -e lease.json ]; then leaselock release --handle lease.json "$end" "job $CI_JOB_ID"; fi
