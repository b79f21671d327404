"""Tests `status --prometheus` end to end, from the node exporter to the alerts.

`./test metrics` installs the programs. The CLI must be built with the test-clock feature.
"""

import contextlib
import json
from urllib.parse import quote
from urllib.request import ProxyHandler, build_opener

import psutil
import pytest
from markdown_blocks import blocks_tested_by

from checks import PATIENCE, ROOT, changed, wait_for

RULES = ROOT / "docs/alerts/leaselock.rules.yml"
[LOCKS_CRONTAB, CRONTAB] = blocks_tested_by(__file__, "operate/monitoring.md")
#: The crontab's command, without the `cd` into the exporter's directory.
CRON_LINE = CRONTAB.code.partition(" && ")[2].strip()
#: The command that checks locks, with a limit that a test can exceed.
LOCKS_LINE = changed(LOCKS_CRONTAB.code.split(maxsplit=5)[5].strip(), "=2h", "=1s")


def serve(host, *command):
    """Starts a server on a free port, and returns its address."""
    server = psutil.Process(host.start(*command, "--web.listen-address=127.0.0.1:0", "--log.level=error").pid)
    ports = wait_for(command[0], lambda: [it.laddr.port for it in server.net_connections() if it.status == "LISTEN"])
    return f"127.0.0.1:{ports[0]}"


def query(prometheus, expression):
    """Returns the set of `lock` labels in the query's result, with None for a series that lacks the label.

    Returns None instead of a set while Prometheus is starting.
    """
    url = f"http://{prometheus}/api/v1/query?query={quote(expression)}"
    with contextlib.suppress(OSError), build_opener(ProxyHandler({})).open(url, timeout=PATIENCE) as answer:
        return {series["metric"].get("lock") for series in json.load(answer)["data"]["result"]}


def start_prometheus(host):
    """Starts Prometheus with our rules, and a node exporter that reads the host's directory.

    Returns the address of Prometheus.
    """
    collectors = [
        "--collector.disable-defaults",
        "--collector.textfile",
        f"--collector.textfile.directory={host.folder}",
    ]
    exporter = serve(host, "prometheus-node-exporter", *collectors)
    configuration = {
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
        "rule_files": [str(RULES)],
        "scrape_configs": [{"job_name": "node", "static_configs": [{"targets": [exporter]}]}],
    }
    (host.folder / "prometheus.yml").write_text(json.dumps(configuration))
    return serve(host, "prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=data")


@pytest.mark.parametrize(("renamed", "codes"), [("jobs", (0, 0)), ("jobs.prom", (1, 0))])
def test_second_line_needs_its_own_temporary_file(host, renamed, codes):
    """A second crontab line runs between the first line's `status` and its `mv`."""
    slow = CRON_LINE.replace("&& mv", "&& touch written && until [ -e go ]; do sleep 0.1; done && mv")
    first = host.start("sh", "-c", slow).runs_until("its status", (host.folder / "written").exists)
    second_code = host.start("sh", "-c", CRON_LINE.replace(renamed, f"other-{renamed}")).code()
    (host.folder / "go").touch()
    assert (first.code(), second_code) == codes


def test_status_reaches_the_alerts(host):
    prometheus = start_prometheus(host)

    def shell(line, code=0, **variables):
        job = host.start("sh", "-c", line, **variables)
        assert job.code() == code, job.output()

    def expect(expression, *locks):
        wait_for(f"{expression} for {locks}", lambda: query(prometheus, expression) == set(locks), every=0.2)

    # An alert appears in ALERTS as soon as it's pending. leaselock.test.yml tests the delay until it fires.
    expect('ALERTS{alertname="LeaselockNoJobs", store=""}', None)
    shell(CRON_LINE)
    expect('ALERTS{alertname="LeaselockNoJobs", store=~"file:.*"}', None)

    scheduled = "leaselock run --once-per 3650d --timezone UTC"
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

    # Simulate that the last call to reach the store was half an hour ago.
    expect('ALERTS{alertname="LeaselockStatusStale"}')
    shell(CRON_LINE, LEASELOCK_TEST_CLOCK="-1800000 0")
    shell(CRON_LINE, code=78, LEASELOCK_STORE=f"file://{host.folder}/missing")
    expect('ALERTS{alertname="LeaselockStatusStale", alertstate="firing"}', None)

    # A deadline that passes after the check doesn't raise an alert, even if another metrics file is newer.
    shell("leaselock run sync -- true")
    shell(CRON_LINE.replace("status", "status sync --succeeded-within 1s"), LEASELOCK_TEST_CLOCK="-60000 0")
    deadline = "leaselock_check_last_success_timestamp_seconds + leaselock_check_succeeded_within_seconds"
    expect(f"{deadline} < time() - 3", "sync", "never")
    shell(CRON_LINE.replace("jobs.", "others.").replace("status", "status mistyped/"))
    expect('ALERTS{alertname="LeaselockNoJobs", names="mistyped/"}', None)
    expect('ALERTS{alertname="LeaselockJobLate"}', "mistyped/")

    expect("max_over_time(node_textfile_scrape_error[1h]) == 0", None)
    shell("promtool check metrics <jobs.prom && promtool check metrics <others.prom")


def test_stuck_lock_and_missing_leader_raise_alerts_that_clear(host):
    prometheus = start_prometheus(host)
    publish = changed(CRON_LINE.replace("jobs.", "locks."), "leaselock status", LOCKS_LINE)

    def expect(alerts, *locks):
        def is_so():
            assert host.start("sh", "-c", f"{CRON_LINE} && {publish}").code() == 0
            return query(prometheus, f"ALERTS{{{alerts}}}") == set(locks)

        wait_for(f"{alerts} for {locks}", is_so, every=0.5)

    def hold(verb, name, marker):
        script = f"touch {marker}; until [ -e {marker}-go ]; do sleep 0.1; done"
        process = host.start("leaselock", verb, name, "--owner", marker, "--", "sh", "-c", script)
        return process.runs_until("its hold", (host.folder / marker).exists)

    hung = hold("run", "tables/orders", "hung")
    scheduled = "leaselock run --once-per 3650d --timezone UTC etl"
    job = host.start("sh", "-c", f"{scheduled} -- leaselock run tables/orders -- true")
    expect('alertname="LeaselockHeldTooLong", alertstate="firing"', "tables/orders")
    expect('alertname="LeaselockNoLeader"', "scheduler")
    mail = host.start("sh", "-c", LOCKS_LINE)
    assert mail.code() == 1 and "held by hung" in mail.printed(), mail.output()

    hold("elect", "scheduler", "leader")
    (host.folder / "hung-go").touch()
    assert (hung.code(), job.code()) == (0, 0)
    expect("")
    mail = host.start("sh", "-c", LOCKS_LINE)
    assert (mail.code(), mail.printed()) == (0, "")
    assert query(prometheus, "max_over_time(node_textfile_scrape_error[1h]) == 0") == {None}
    assert host.start("sh", "-c", "promtool check metrics <locks.prom").code() == 0
