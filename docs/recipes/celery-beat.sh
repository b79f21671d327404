# Only one instance of beat, Celery's scheduler, may run at a time, or every periodic task is sent twice. Run this
# election as a service on several hosts, as scheduler.service does. One host runs beat, and another takes over if it
# fails.
#
# You also need this line in tasks.py, after the rest of Celery's configuration:
#
#   app.conf.timezone = "UTC"
#
# In a time zone with daylight saving time, beat can send a task thousands of times if it starts in the hour after the
# clocks go back. Convert the times in your `crontab` schedules to UTC as well.
#
# `--scheduler` selects a scheduler with no state file. Omit this option if your schedule is in a database, or beat will
# ignore that schedule. The default scheduler records in a local file when it last sent each task, so a host that
# regains leadership would resend the tasks that another host sent in between. Without the file, a task is skipped if it
# falls due while no host is running beat. Intervals such as "every hour" also restart after each takeover, so prefer
# `crontab`.
#
# A leader that can't reach its broker remains the leader, so monitor that tasks arrive, and stop the leader if they
# don't. Don't lower `broker_connection_max_retries` instead: a broker outage would then make every worker exit.
#
# shellcheck shell=sh

# pip install "celery[redis]==5.7.0"
leaselock elect --store s3://lake/locks shop/beat -- \
    celery -A tasks beat --scheduler celery.beat:Scheduler
