#!/usr/bin/env python3
"""Follows `status --prometheus` through the node exporter to the alerts: tests/interop/metrics.py LEASELOCK

`./test metrics` installs the programs and psutil. LEASELOCK needs the feature test-clock.
"""

import contextlib
import json
import os
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from urllib.parse import quote
from urllib.request import ProxyHandler, build_opener

import psutil

DOCS = Path(__file__).resolve().parents[2] / "docs"
RULES = DOCS / "alerts/leaselock.rules.yml"
CRON_LINE = re.search(r"cd \S+ && (leaselock .*--prometheus.*)", (DOCS / "operate/monitoring.md").read_text())[1]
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


def start(*command):
    process = stack.enter_context(subprocess.Popen(command, env=env))
    stack.callback(process.kill)
    return process


def shell(line, code=0, **variables):
    ended = subprocess.run(line, shell=True, env=env | variables, timeout=PATIENCE, check=False)
    assert ended.returncode == code, ended


def serve(*command):
    """Starts a server on a free port, and returns its address."""
    server = psutil.Process(start(*command, "--web.listen-address=127.0.0.1:0", "--log.level=error").pid)
    ports = wait_for(command[0], lambda: [it.laddr.port for it in server.net_connections() if it.status == "LISTEN"])
    return f"127.0.0.1:{ports[0]}"


def query(expression):
    """The label `lock` of each series of the result, or None if it has none. Nothing while Prometheus starts."""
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
        "PATH": f"{LEASELOCK.parent}:{os.environ['PATH']}",
        "LEASELOCK_CONFIG": "",
        "LEASELOCK_STORE": f"file://{folder}/store",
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

    # An alert is in ALERTS as soon as it is pending. leaselock.test.yml tests the minutes until it fires.
    expect('ALERTS{alertname="LeaselockNoJobs", store=""}', None)
    shell(CRON_LINE)
    expect('ALERTS{alertname="LeaselockNoJobs", store=~"file:.*"}', None)

    scheduled = "leaselock run --once-per 3650d --zone UTC"
    shell(f"{scheduled} backup -- true && {CRON_LINE}")
    expect("time() - leaselock_check_last_success_timestamp_seconds < 3600", "backup")
    expect("ALERTS")

    shell(f"{scheduled} report -- false; {CRON_LINE}")
    expect('ALERTS{alertname="LeaselockJobLate"}', "report")
    shell(f"leaselock retire report && {CRON_LINE}")
    expect("ALERTS")

    shell("leaselock run deploy -- true")
    shell(CRON_LINE.replace("jobs.", "others.").replace("status", "status deploy never --succeeded-within 1h"))
    expect('ALERTS{alertname="LeaselockJobLate"}', "never")
    expect("sum(leaselock_check_jobs) == 2", None)

    # The last call that has reached the store was half an hour ago.
    expect('ALERTS{alertname="LeaselockStatusStale"}')
    shell(CRON_LINE, LEASELOCK_TEST_CLOCK="-1800000 0")
    shell(CRON_LINE, code=78, LEASELOCK_STORE=f"file://{folder}/missing")
    expect('ALERTS{alertname="LeaselockStatusStale", alertstate="firing"}', None)

    # A deadline that passes after the check raises no alert, even beside a newer file.
    shell("leaselock run sync -- true")
    shell(CRON_LINE.replace("status", "status sync --succeeded-within 1s"), LEASELOCK_TEST_CLOCK="-60000 0")
    deadline = "leaselock_check_last_success_timestamp_seconds + leaselock_check_succeeded_within_seconds"
    expect(f"{deadline} < time() - 3", "sync", "never")
    shell(CRON_LINE.replace("jobs.", "others.").replace("status", "status mistyped/"))
    expect('ALERTS{alertname="LeaselockNoJobs", names="mistyped/"}', None)
    expect('ALERTS{alertname="LeaselockJobLate"}', "mistyped/")

    expect("max_over_time(node_textfile_scrape_error[1h]) == 0", None)
    shell("promtool check metrics <jobs.prom && promtool check metrics <others.prom")
