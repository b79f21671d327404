# Two overlapping dbt runs of an incremental model insert the new rows twice, even if the model has a `unique_key`. With
# this command, a second run on any host waits for the first, and gives up after an hour.
#
# Use it for every run, because a bare `dbt run` ignores the lock. For manual runs, replace `--wait 1h` with
# `--no-wait`: dbt reads your checkout only after the wait, so it would build whatever you changed in the meantime. If a
# run is killed, a query it already sent can keep running in the database.
#
# shellcheck shell=sh

# pip install dbt-core==1.11.16 dbt-postgres==1.11.0
leaselock run --store s3://lake/locks --wait 1h warehouse/shop -- dbt run
