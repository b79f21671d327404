"""Tasks that run one at a time, over all schedulers and workers. For Airflow 3."""

from datetime import datetime

from airflow.providers.standard.operators.bash import BashOperator
from airflow.sdk import DAG

# A run that backfills an earlier day has that day as its logical date. One that is triggered by hand may have none.
DAY = "{{ (dag_run.logical_date or dag_run.run_after) | ds }}"

with DAG(dag_id="nightly", schedule="@daily", start_date=datetime(2026, 1, 1), catchup=False) as nightly:
    BashOperator(
        task_id="load",
        # exec: SIGTERM reaches leaselock, which ends the command and releases the lock.
        # If the lock stays busy, the task fails. A skipped task would let the run succeed without its load.
        bash_command="exec leaselock run --require-store --wait 10m --max-hold 2h --note '{{ run_id }}' etl/load -- load-orders",
        env={"LEASELOCK_STORE": "s3://BUCKET/PREFIX"},
        append_env=True,
    )
    BashOperator(
        task_id="close",
        # Closes each day once, even if two schedulers start it. The outer lock keeps two days apart.
        # A cleared task succeeds without running. To close a day again, first run `leaselock forget close/DAY`.
        bash_command=f"exec leaselock run --require-store close -- leaselock run --max-hold 2h --once close/{DAY} -- close-the-day {DAY}",
        env={"LEASELOCK_STORE": "s3://BUCKET/PREFIX"},
        append_env=True,
    )
