# The warehouse's pipeline of docs/tasks/pipelines.md, in Python. It uses that page's schema. Have cron run it every
# hour.
#
# With PostgreSQL and psycopg:
#
# - Connect with `autocommit=True`, and write inside `with db.transaction()`. Otherwise the first read opens a
#   transaction that's never committed, and the job succeeds without saving anything.
# - Set `lock_timeout` and `idle_in_transaction_session_timeout`, or a host that pauses in a transaction blocks the
#   others. The second doesn't fire after `executemany`, so call `execute` for each row.
# - Use `bigint`, because a token and BUILD overflow `integer`. It rounds a fraction, so make `amount` a `numeric` with
#   a check.
# - Write today as `(now() at time zone 'UTC')::date`, because `current_date` follows the session's zone.
# - Refuse `truncate` with a trigger of its own, because it skips the one for deletes.
import json
import os
import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager
from hashlib import sha256
from pathlib import Path
from urllib.request import urlopen

import leaselock

BUILD = 202701051430
LOOK_BACK = 1000
CODE = sha256(Path(__file__).read_bytes()).hexdigest()
UPSERT = """insert into raw values (:source, :id, :seq, :night, :amount, :deleted, :loaded)
    on conflict (source, id) do update
    set seq = :seq, night = :night, amount = :amount, deleted = :deleted, loaded = :loaded where raw.seq < :seq"""

store = leaselock.open(os.environ["LEASELOCK_STORE"])
db = sqlite3.connect("warehouse.db")


def read(sql: str, *values: object) -> list[tuple]:
    return db.execute(sql, values).fetchall()


@contextmanager
def fenced(token: int) -> Iterator[None]:
    with db:
        db.execute("update fence set token = ?", [token])
        yield


def fetch(source: str, since: int) -> list[dict]:
    with urlopen(f"{os.environ['API']}/{source}?since={since}", timeout=60) as response:
        return json.load(response)


def load(token: int, source: str) -> None:
    [[highest]] = read("select coalesce(max(seq), 0) from raw where source = ?", source)
    since = max(0, highest - LOOK_BACK)
    while (page := fetch(source, since)) != []:
        with fenced(token):
            for row in page:
                try:
                    db.execute(UPSERT, row | {"source": source, "loaded": token})
                except Exception as error:
                    raise ValueError(f"id {row.get('id')}: {error}") from error
        since = page[-1]["seq"]


def build(token: int, night: str, stamp: str) -> None:
    [[revenue]] = read("select total(amount) from raw where night = ? and not deleted", night)
    with fenced(token):
        db.execute("replace into sales values (?, ?, ?)", [night, revenue, stamp])


@store.once_per("pipeline", "@hourly", max_hold=50 * 60, keep_output=True)
def pipeline(guard: leaselock.ScheduledRun) -> None:
    with fenced(guard.token):
        db.execute("update fence set build = ?, code = ?", [BUILD, CODE])
    for [source] in read("select name from sources"):
        try:
            load(guard.token, source)
        except Exception as error:
            raise RuntimeError(f"can't load {source}: {error}") from error

    problems = [problem for [problem] in read("select problem from late")]
    for night, stamp in read("select night, stamp from stale order by night desc"):
        guard.check()
        try:
            build(guard.token, night, stamp)
        except Exception as error:
            problems.append(f"{night}: {error}")
    if problems:
        raise RuntimeError("\n".join(problems))


pipeline()
