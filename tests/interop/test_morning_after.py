"""Simulates a bad night on three hosts with real processes, and checks that `leaselock status` reports every fault.

A day is compressed into a period of several seconds. The faults are a killed host, a hung job, a full disk, a job that
is no longer started, a paused job, a batch with a bad item, and a hung program that blocks a job. Each host is a UTS
namespace, so this requires Linux.

The test saves the `status --html` page as target/bad-night.html, for status_page.test.mjs to check.
"""

import json
import shlex
import subprocess
import time

from checks import ROOT, wait_for

HOSTS = ["web-1", "web-2", "web-3"]
#: Length of a simulated day, in seconds.
PERIOD = 20
PERIODS = 7
LOAD = 'case $LEASELOCK_ITEM in *17*) echo "$LEASELOCK_ITEM, line 3: no price" >&2; exit 1 ;; esac'

# Each job's expected health, and substrings expected in its reason and its output.
FAULTS = {
    "report": ("failing", "exit 2 on web-1, web-2", "No space left on device"),
    "sync/orders": ("overdue", "on web-3", ""),
    "cleanup": ("late", "not started", ""),
    "billing": ("paused", "new schema", ""),
    "import": ("failing", "exit 123 on web-", "shop 17.csv"),
    "invoices": ("overdue", "waiting for tables/orders, held by ana on laptop", ""),
}


class Night:
    """The simulation. `machine` runs the processes of all three hosts, and provides their store."""

    def __init__(self, machine):
        self.machine = machine
        machine.env["USER"] = "ana"

    def start(self, host, *arguments):
        """Starts the CLI on `host`, in a new session."""
        on_host = ["unshare", "--uts", "--map-root-user", "sh", "-c", 'hostname "$0" && exec "$@"', host]
        return self.machine.start(*on_host, "leaselock", "-q", *arguments)

    def cron(self, host, job, script):
        options = [f"--once-per={PERIOD}s", "--timezone=UTC", f"--ttl={PERIOD // 3}s", "--keep-stderr"]
        return self.start(host, "run", *options, "--max-attempts=2", job, "--", "sh", "-c", script)

    def play(self, number):
        """Does what the three crontabs would do in period `number`, counting from 0."""
        first, second = HOSTS[number % 3], HOSTS[(number + 1) % 3]
        work = f"sleep {PERIOD / 6}"

        for host in first, second:
            self.cron(host, "report", f"{work}; ls -l / >/dev/{'full' if number >= 4 else 'null'}")
        self.cron(first, "sync/orders", "sleep 3600" if number == 2 else work)
        if number < 3:
            self.cron(second, "cleanup", work)
        if number == 4:
            pause = ["acquire", "--ttl=1h", "--note=new schema", "--handle=pause.json", "billing"]
            self.start("laptop", *pause).code()
        self.cron(second, "billing", work)
        if number == 3:
            self.start("laptop", "run", "--note=fix.py", "tables/orders", "--", "sleep", "3600")
        self.cron(first, "invoices", f"sleep 2; leaselock -q run tables/orders -- {work}")
        # A new shop opens each day.
        shops = f"seq -f 'shop %g.csv' 11 {12 + number}"
        each = 'leaselock -q each "shops/$LEASELOCK_PERIOD"'
        self.cron(first, "import", f"{shops} | {each} -- sh -c {shlex.quote(LOAD)}")

        if number == 1:
            doomed = self.cron(first, "backup", f"touch begun; sleep {PERIOD}")
            wait_for("the backup", (self.machine.folder / "begun").exists)
            # Kill the watchdog too, or it would free the lock immediately.
            subprocess.run(["pkill", "-KILL", "--session", str(doomed.pid)], check=True)
        self.cron(second, "backup", work)

    def status(self, *options):
        job = self.machine.start("leaselock", "status", *options)
        assert job.code() == 1, job.output()
        return job.printed()

    def check(self):
        print(self.status(), flush=True)
        (ROOT / "target/bad-night.html").write_text(self.status("--html", "", "--held-at-most=tables/orders=1m"))
        jobs = {job["name"]: job for job in map(json.loads, self.status("--json").splitlines())}
        for name, (health, why, output) in FAULTS.items():
            job = jobs[name]
            assert (job["ok"], job["health"]) == (False, health), job
            assert why in job["why"] and output in (job["output"] or ""), job
        death = jobs["backup"]["last_failure"]
        assert (death["ended"], death["owner"]["host"]) == ("expired", "web-2"), death


def test_status_names_each_fault(host):
    night = Night(host)
    for number in range(PERIODS):
        time.sleep(PERIOD - time.time() % PERIOD)
        night.play(number)
    time.sleep(PERIOD * 0.7)
    night.check()
