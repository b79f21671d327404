"""Tasks that run one at a time, over all schedulers and workers. For Airflow 3."""

from datetime import datetime

from airflow.providers.standard.operators.bash import BashOperator
from airflow.sdk import DAG

with DAG(dag_id="nightly", schedule="@daily", start_date=datetime(2026, 1, 1), catchup=False) as nightly:
    BashOperator(
        task_id="load",
        # exec: SIGTERM reaches leaselock, which ends the command and releases the lock.
        bash_command="exec leaselock run --require-store -n -E 99 --max-hold 2h --note '{{ run_id }}' etl/load -- load-orders",
        env={"LEASELOCK_STORE": "s3://BUCKET/PREFIX"},
        append_env=True,
        # -E 99: if the lock is busy, Airflow skips the task. The usual 75 could also come from a command that failed.
        skip_on_exit_code=99,
    )
    BashOperator(
        task_id="close",
        # Runs once a day, even if it is cleared or if two schedulers start it. The inner lock keeps two days apart.
        bash_command="exec leaselock run --require-store --once close/{{ dag_run.run_after | ds }}"
        " -- leaselock run close -- close-the-day {{ dag_run.run_after | ds }}",
        env={"LEASELOCK_STORE": "s3://BUCKET/PREFIX"},
        append_env=True,
    )
