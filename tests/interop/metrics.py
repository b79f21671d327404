#!/usr/bin/env python3
"""Follows --metrics through the node exporter and Prometheus to an alert: tests/interop/metrics.py LEASELOCK

`./test metrics` installs the programs and psutil.
"""

import contextlib
import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from urllib.parse import quote
from urllib.request import ProxyHandler, build_opener

import psutil

RULES = Path(__file__).resolve().parents[2] / "docs/alerts/leaselock.rules.yml"
LEASELOCK = Path(sys.argv[1]).resolve()
#: Seconds.
PATIENCE = 120


def wait_for(what, condition):
    end = time.monotonic() + PATIENCE
    while not (found := condition()):
        assert time.monotonic() < end, f"waited in vain for {what}"
        time.sleep(0.2)
    print(f"seen: {what}", flush=True)
    return found


def start(*command, **options):
    process = stack.enter_context(subprocess.Popen(command, env=env, **options))
    stack.callback(process.kill)
    return process


def serve(*command):
    """Starts a server on a free port, and returns its address."""
    server = psutil.Process(start(*command, "--web.listen-address=127.0.0.1:0", "--log.level=error").pid)
    ports = wait_for(command[0], lambda: [it.laddr.port for it in server.net_connections() if it.status == "LISTEN"])
    return f"127.0.0.1:{ports[0]}"


def query(expression):
    """The locks of the result; None while Prometheus starts."""
    url = f"http://{prometheus}/api/v1/query?query={quote(expression)}"
    with contextlib.suppress(OSError), build_opener(ProxyHandler({})).open(url, timeout=PATIENCE) as answer:
        return {series["metric"].get("lock") for series in json.load(answer)["data"]["result"]}


def expect(expression, *locks):
    wait_for(f"{expression} for {locks}", lambda: query(expression) == set(locks))


with contextlib.ExitStack() as stack:
    folder = stack.enter_context(tempfile.TemporaryDirectory())
    os.chdir(folder)
    os.mkdir("store")
    env = {
        "PATH": os.environ["PATH"],
        "XDG_RUNTIME_DIR": folder,
        "LEASELOCK_CONFIG": "",
        "LEASELOCK_STORE": f"file://{folder}/store",
        "LEASELOCK_METRICS": "leaselock.prom",
    }
    collectors = ["--collector.disable-defaults", "--collector.textfile", f"--collector.textfile.directory={folder}"]
    exporter = serve("prometheus-node-exporter", *collectors)
    configuration = {
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
        "rule_files": [str(RULES)],
        "scrape_configs": [{"job_name": "node", "static_configs": [{"targets": [exporter]}]}],
    }
    Path("prometheus.yml").write_text(json.dumps(configuration))
    prometheus = serve("prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=data")

    leader = start(LEASELOCK, "elect", "web", "--", "sleep", "1000")
    start(LEASELOCK, "hold", "etl/nightly", stdin=subprocess.PIPE, stdout=subprocess.DEVNULL)
    expect("leaselock_command_hold_seconds_total > 0", "web", "etl/nightly")

    runs = [start(LEASELOCK, "run", "-q", "backup", "--", "true") for _ in range(20)]
    assert [run.wait(PATIENCE) for run in runs] == [0] * 20
    expect("leaselock_command_acquired_total == 20", "backup")

    assert start(LEASELOCK, "run", "--metrics", "second.prom", "other", "--", "true").wait(PATIENCE) == 0
    expect("leaselock_store_requests_total > 0", "web", "etl/nightly", "backup", "other")

    invalid = 'a "name"\\ with\ntwo lines'
    assert start(LEASELOCK, "run", invalid, "--", "true").wait(PATIENCE) == 64
    expect("leaselock_command_errors_total == 1", invalid)

    expect("ALERTS")
    for lock in ("web", "etl/nightly"):
        assert start(LEASELOCK, "break", "--force", lock).wait(PATIENCE) == 0
    expect('ALERTS{alertname="LeaselockCommandLost", alertstate="firing"}', "web", "etl/nightly")
    for lock, code in ("backup", 0), ("never", 1):
        assert start(LEASELOCK, "status", lock, "--succeeded-within", "1h").wait(PATIENCE) == code
    expect("time() - leaselock_check_last_success_timestamp_seconds < 3600", "backup")
    expect('ALERTS{alertname="LeaselockJobLate"}', "never")
    expect("max_over_time(node_textfile_scrape_error[1h]) == 0", None)
    subprocess.run(["promtool", "check", "metrics"], input=Path("leaselock.prom").read_bytes(), check=True)
    leader.terminate()
    leader.wait(PATIENCE)
