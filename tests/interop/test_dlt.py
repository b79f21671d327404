"""Tests the advice on dlt in docs/tasks/tables.md.

Each day's run loads one new row, with the day as its id. `./test dlt` installs dlt.
"""

import json
import signal
import sys

import pytest

from checks import lines

PIPELINE = """
import os, signal, sys

import dlt
from dlt.common.runtime.collector import NullCollector

day, kind, pipelines_dir = int(sys.argv[1]), *sys.argv[2:]


class KillDuringTheLoad(NullCollector):
    def _start(self, step):
        if step.startswith("Load") and "KILL" in os.environ:
            os.kill(os.getpid(), signal.SIGKILL)


@dlt.resource
def orders(cursor=dlt.sources.incremental("id", initial_value=0)):
    yield [{"id": id} for id in range(cursor.start_value + 1, day + 1)]


lake = dlt.destinations.filesystem(os.path.abspath("lake"))
pipeline = dlt.pipeline("orders", pipelines_dir=pipelines_dir, destination=lake, progress=KillDuringTheLoad())
pipeline.run(orders if kind == "incremental" else [{"id": day}], table_name="orders")
"""


@pytest.fixture(autouse=True)
def prepare(host):
    (host.folder / "load.py").write_text(PIPELINE)
    host.env.update(RUNTIME__DLTHUB_TELEMETRY="false", DATA_WRITER__DISABLE_COMPRESSION="true")


def command(host, day, kind, pipelines_dir="pipelines"):
    return ["leaselock", "run", "orders", "--", sys.executable, "load.py", day, kind, host.folder / pipelines_dir]


def load_day_1_and_kill_day_2(host, kind):
    host.run(*command(host, 1, kind))
    assert host.start(*command(host, 2, kind), KILL="1").code() == 128 + signal.SIGKILL
    assert ids(host) == [1]


def ids(host):
    return sorted(json.loads(line)["id"] for file in host.folder.glob("lake/*/orders/*") for line in lines(file))


def test_incremental_resource_loads_each_row_once_after_a_kill(host):
    load_day_1_and_kill_day_2(host, "incremental")

    host.run(*command(host, 3, "incremental"))
    assert ids(host) == [1, 2]
    host.run(*command(host, 4, "incremental"))
    assert ids(host) == [1, 2, 3, 4]


def test_control_with_a_list_loses_a_day(host):
    load_day_1_and_kill_day_2(host, "list")

    host.run(*command(host, 3, "list"))
    host.run(*command(host, 4, "list"))
    assert ids(host) == [1, 2, 4]


def test_control_with_a_second_pipelines_dir_doubles_a_row(host):
    load_day_1_and_kill_day_2(host, "incremental")

    host.run(*command(host, 2, "incremental", "other-pipelines"))
    host.run(*command(host, 2, "incremental"))
    assert ids(host) == [1, 2, 2]
