"""Tests the recipes for schedulers and shells.

The commands from the recipe files run unmodified, the way cron, a CI system or a scheduler would run them. A directory
replaces the bucket, and small scripts replace the work. Each recipe is also tested with a job that fails and a job that
is stopped.

Recipes that wrap other programs are tested against those programs in tests/interop/test_programs.py.
"""

import contextlib
import http.server
import itertools
import json
import os
import pathlib
import re
import shlex
import shutil
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
import yaml
from markdown_blocks import blocks_of, blocks_tested_by
from transcripts import commands_of

from checks import LEASELOCK, ROOT, changed, expect, lines, wait_for
from host import Host

RECIPES = ROOT / "docs/recipes"
BUCKET = "s3://BUCKET/PREFIX"
USAGE, UNAVAILABLE, BUSY, DENIED, WRONG_SETTING, STOPPED, GAVE_UP = 64, 69, 75, 77, 78, 120, 123


class HostWithStubs(Host):
    """A host on which stubs replace the real work. Each stub appends a line to the `ledger` file."""

    def __init__(self, site):
        super().__init__(site)
        self.bin = self.folder / "bin"
        self.bin.mkdir()
        (self.bin / "leaselock").symlink_to(LEASELOCK)
        (self.bin / "jq").symlink_to(shutil.which("jq"))
        self.ledger = self.folder / "ledger"
        self.store = self.env["LEASELOCK_STORE"]
        self.env |= {"PATH": f"{self.bin}:/usr/bin:/bin", "LANG": "C.UTF-8"}

    def stub(self, name, code=0):
        """Creates an executable on PATH and in the working directory. It logs its arguments and exits with `code`."""
        self.script(name, f'echo "{name} $* held=${{LEASELOCK_NAME-}}" >>"{self.ledger}"\nexit {code}')

    def script(self, name, body):
        """Creates an executable on PATH and in the working directory."""
        for folder in (self.bin, self.folder):
            (folder / name).write_text(f"#!/bin/sh\n{body}\n")
            (folder / name).chmod(0o755)

    def exit_code(self, command, **variables):
        return self.start(*command, **variables).code()

    def last_output(self):
        return self.jobs[-1].output()

    def git(self, *arguments):
        self.run("git", "-c", "user.name=Ana", "-c", "user.email=ana@example.com", *arguments)

    def lines(self):
        return lines(self.ledger)

    def clear(self):
        self.ledger.unlink(missing_ok=True)

    def show(self, lock):
        return json.loads(self.run(LEASELOCK, "show", lock, "--json"))

    def state(self, lock):
        return self.show(lock)["state"]

    def last_end(self, lock):
        """Returns how the last hold ended, or None while the lock is in use."""
        shown = self.show(lock)
        return shown["history"][-1]["ended"] if shown["history"] and not shown["holders"] else None

    @contextlib.contextmanager
    def held(self, *lock):
        """Holds a lock in another process for the duration of the block. Options may precede the lock's name."""
        holder = self.start(LEASELOCK, "run", *lock, "--", "sh", "-c", "echo held; exec sleep 600")
        holder.runs_until("the lock", holder.printed)
        try:
            yield
        finally:
            holder.terminate()
            holder.code()


def text(name):
    return (RECIPES / name).read_text()


def in_one_period(recipe):
    """Replaces the --once-per schedule with a ten-year period, so that the period doesn't end during a test."""
    schedule = "3650d" if "--timezone" in recipe else "3650d --timezone Europe/Berlin"
    return re.sub(r"""(--once-per,? )('[^']*'|"[^"]*"|\w+)""", rf"\g<1>{schedule}", recipe)


# Like many programs, this job exits with 0 when asked to stop. Otherwise it gives up after a minute.
POLITE = """trap 'exit 0' TERM INT; touch started; for _ in $(seq 600); do sleep 0.1; done; exit 1"""


def fails_and_stops(
    site, command, job, lock, *, is_once=False, is_retried=True, stops_group=False, new_host=HostWithStubs
):
    """Runs `command` twice: once with a `job` program that fails, and once with one that is stopped.

    A failure must reach the caller, and the history of `lock` must record both outcomes. The next call must redo the
    work, unless the attempts are used up, in which case it must not report success.

    The stop signal goes to the `command` process, or to its whole process group if `stops_group` is set.
    """

    def check_what_follows(host, ended):
        # If the signal killed a shell that wraps leaselock, the release comes slightly later.
        wait_for(f"the end of the hold of {lock}", lambda: host.last_end(lock) is not None)
        expect(host.last_end(lock), ended, f"the history of {lock}")
        host.script(job, "touch repeated")
        expect(host.exit_code(command), 0 if is_retried else GAVE_UP, f"the call of {job} after one that {ended}")
        expect((host.folder / "repeated").exists(), is_retried, f"whether {job} runs again after it {ended}")

    host = new_host(site)
    host.script(job, "exit 3")
    expect(host.exit_code(command) != 0, True, f"whether the failure of {job} reaches the caller")
    check_what_follows(host, "failed")

    host = new_host(site)
    host.script(job, POLITE)
    running = host.start(*command)
    wait_for(f"{job} to start", (host.folder / "started").exists)
    (os.killpg if stops_group else os.kill)(running.pid, signal.SIGTERM)
    code = running.wait(60)
    # For run-once work, the caller takes exit code 0 as a promise that the work is done.
    expect(is_once and code == 0, False, f"whether {job} counts as done after it was stopped")
    check_what_follows(host, "interrupted")


def is_repeated_after_a_kill_and_an_outage(site, command, job, new_host=HostWithStubs):
    """Tests a recipe that promises a retry. Both faults must reach the caller, and the next call must do the work."""
    host = new_host(site)
    host.script(job, "kill -KILL $$")
    expect(host.exit_code(command), 128 + signal.SIGKILL, f"the exit code after a kill of {job}")

    host.stub(job)
    # Nothing listens on the store's port. LEASELOCK_WAIT only shortens the wait for it.
    absent = {"LEASELOCK_WAIT": "1s", "LEASELOCK_STORE": "s3://locks?aws_endpoint=http://127.0.0.1:9&allow_http=true"}
    keys = {"AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": "secret", "AWS_REGION": "us-east-1"}
    expect(host.exit_code(command, **absent, **keys), UNAVAILABLE, f"the exit code of {job} in an outage")
    expect((host.exit_code(command), len(host.lines())), (0, 1), f"the exit code and the runs of {job} after both")


def recovers_from_a_hang(site, command, job):
    """Makes the first run of `job` hang, and checks that the next call still gets to run."""
    host = HostWithStubs(site)
    command = [word.replace("8h", "10s") for word in command]
    host.script(job, "touch started; sleep 600")
    hung = host.start(*command).runs_until(job, (host.folder / "started").exists)
    # Unlink the script before replacing it, so that the running shell keeps the old file.
    (host.bin / job).unlink()
    host.stub(job)
    expect(host.exit_code(command, LEASELOCK_WAIT="90s"), 0, f"the call of {job} after one that hangs")
    expect((hung.code(), len(host.lines())), (STOPPED, 1), "the exit code of the run that hung, and the later runs")


COMMON_LOCK, TWO_PROGRAMS = (block.code.strip() for block in blocks_tested_by(__file__, "tasks/cron.md"))


def test_cron(site):
    host = HostWithStubs(site)
    for name in ("nightly", "close-the-day", "sync-orders"):
        host.stub(name)
    variables, jobs = {}, []
    for line in text("crontab").splitlines():
        if re.match(r"[A-Z_]+=", line):
            name, value = line.split("=", 1)
            variables[name] = value
        elif line and not line.startswith("#"):
            *times, job = line.split(maxsplit=5)
            words = shlex.split(job)
            schedule = words[words.index("--once-per") + 1].replace("10m", "*/10 * * * *")
            expect(schedule, " ".join(times), "the schedule after --once-per")
            jobs.append(in_one_period(job))
    expect(variables["LEASELOCK_STORE"], BUCKET, "the store in crontab")
    expect(sorted(variables), ["LEASELOCK_STORE", "PATH", "SHELL"], "the variables, of which none stores stderr")
    expect(len(jobs), 3, "jobs in crontab")
    # The first job finds the CLI where `cargo install` puts it. The others find it where the installer, pipx and uv do.
    for folder in (".cargo/bin", ".local/bin"):
        (host.folder / folder).mkdir(parents=True)
    installed = (host.bin / "leaselock").rename(host.folder / ".cargo/bin/leaselock")
    variables["PATH"] = (
        variables["PATH"].replace("/usr/local/bin", str(host.bin)).replace("/home/USER", str(host.folder))
    )

    def run(job):
        # Mimic cron: pass only the crontab's variables, and require % to be escaped with a backslash.
        expect(re.search(r"(?<!\\)%", job), None, "an unescaped % in crontab")
        variables["LEASELOCK_STORE"] = host.store
        bare = [f"{name}={value}" for name, value in variables.items()]
        job = job.replace(r"\%", "%")
        code = host.exit_code(["env", "-i", f"HOME={host.folder}", "LOGNAME=ops", *bare, variables["SHELL"], "-c", job])
        expect(host.last_output(), "", f"the mail of cron after {job}")
        return code

    close, nightly, sync = jobs
    expect(run(nightly), 0, "the first host")
    installed.rename(host.folder / ".local/bin/leaselock")
    expect(run(nightly), 0, "another host, a little later")
    expect(host.lines(), ["nightly  held=etl/nightly"], "nightly runs")
    host.clear()
    expect([run(close), run(close)], [0, 0], "close-the-day, twice")
    expect(len(host.lines()), 1, "runs of close-the-day")
    host.clear()
    with host.held("--once-per", "3650d", "--timezone", "Europe/Berlin", "sync/orders"):
        expect(run(sync), 0, "sync-orders beside a run")
    expect(host.lines(), [], "runs of sync-orders beside a run")
    expect(run(sync), 0, "sync-orders")
    expect(host.lines(), ["sync-orders  held=sync/orders"], "runs of sync-orders")

    # For the inner call, leaselock searches PATH itself, rather than the shell.
    host.stub("dump")
    nested = COMMON_LOCK.replace("leaselock", "leaselock -q")
    expect(run(in_one_period(nested.replace("@daily", "1d"))), 0, "a job under a common lock")

    fails_and_stops(site, ["bash", "-c", close], "close-the-day", "close", is_once=True)
    is_repeated_after_a_kill_and_an_outage(site, ["bash", "-c", close], "close-the-day")
    recovers_from_a_hang(site, ["bash", "-c", close], "close-the-day")
    fails_and_stops(site, ["bash", "-c", nightly], "nightly", "etl/nightly", is_once=True, is_retried=False)
    fails_and_stops(site, ["bash", "-c", sync], "sync-orders", "sync/orders", is_once=True)


def line_of(page):
    """Returns the page's only code block that is marked as tested by this file."""
    [block] = blocks_tested_by(__file__, page)
    return block.code.strip()


#: The start of a scheduled job's command line, with a period that won't end during a test.
SCHEDULED = "leaselock run --once-per 3650d --timezone UTC"


def test_jobs_that_share_a_lock(site):
    host = HostWithStubs(site)
    for job in ("dump", "vacuum"):
        host.script(job, f"echo {job} >>ledger")
        host.exit_code(shlex.split(f"{SCHEDULED} one-name -- ./{job}"))
    expect(host.lines(), ["dump"], "runs of two jobs with one name")

    host.clear()
    line = in_one_period(COMMON_LOCK.replace("@daily", "1d"))
    for job in ("dump", "vacuum", "dump"):
        expect(host.exit_code(shlex.split(line.replace("dump", job))), 0, job)
    expect(host.lines(), ["dump", "vacuum"], "runs of two jobs with their own names")
    fails_and_stops(site, shlex.split(line), "dump", "dump", is_once=True)


def test_report_is_made_from_the_data_of_its_period(site):
    call = TWO_PROGRAMS.partition(" sales ")[0]
    two_calls = f"{call} load -- ./load && {call} report -- ./report"
    for line, is_consistent in [(TWO_PROGRAMS, True), (two_calls, False)]:
        host = HostWithStubs(site)
        # The load runs on into the next period.
        host.script(
            "load",
            """until [ "$(date +%s)" -gt "$(date -d "$LEASELOCK_PERIOD_END" +%s)" ]; do sleep 0.1; done
            echo "$LEASELOCK_PERIOD" >data""",
        )
        host.script("report", 'echo "$LEASELOCK_PERIOD" >reported')
        host.run("sh", "-c", line.replace("@daily", "20s"))
        found = lines(host.folder / "reported") == lines(host.folder / "data")
        expect(found, is_consistent, f"whether {line} reports on its own period")

    host = HostWithStubs(site)
    host.stub("load", code=3)
    host.stub("report")
    code = host.exit_code(["sh", "-c", TWO_PROGRAMS.replace("@daily", "3650d")])
    expect((code, host.lines()), (3, ["load  held=sales"]), "the exit code and the work if the load fails")


def test_staging_needs_a_prefix_of_its_own(site):
    [line] = [line.split(maxsplit=5)[5] for line in text("crontab").splitlines() if line.endswith("close-the-day")]
    for prefixes, runs in [(["staging", "production"], 2), (["production", "production"], 1)]:
        host = HostWithStubs(site)
        host.stub("close-the-day")
        host.run("mkdir", "store/staging", "store/production")
        for prefix in prefixes:
            host.run("bash", "-c", in_one_period(line), LEASELOCK_STORE=f"{host.store}/{prefix}")
        expect(len(host.lines()), runs, f"runs with the prefixes {prefixes}")


def test_calls_with_their_own_work_lose_it_only_if_they_give_up(site):
    host = HostWithStubs(site)
    host.stub("append")

    def append(hour, *options):
        return host.start("leaselock", "run", "--exclusive", *options, "orders", "--", "./append", hour)

    with host.held("--exclusive", "orders"):
        waiting = [append("01"), append("02")]
        for call in waiting:
            call.runs_until("its wait for the lock", lambda call=call: "leaselock: waiting" in call.output())
        expect(append("03", "--wait", "1s").code(), BUSY, "the exit code of a call with --wait")
    expect([call.code() for call in waiting], [0, 0], "the exit codes of the calls without it")
    expect(sorted(host.lines()), ["append 01 held=orders", "append 02 held=orders"], "the hours that were appended")


def test_period_that_is_marked_as_done(site):
    host = HostWithStubs(site)
    host.stub("close", code=1)
    line = shlex.split(f"{SCHEDULED} --max-attempts 1 close -- close")
    status = ["leaselock", "status", "close"]
    expect([host.exit_code(line), host.exit_code(status)], [1, 1], "a job that was given up, and its status")
    expect(host.exit_code(shlex.split(f"{SCHEDULED} close -- true")), 0, "the mark")
    expect([host.exit_code(line), host.exit_code(status)], [0, 0], "the job and its status after the mark")


def test_period_that_is_marked_as_done_after_background_work(site):
    host = HostWithStubs(site)
    line = shlex.split(f"{SCHEDULED} --kill-grace 1s close -- sh -c 'tail -f /dev/null &'")
    mark = shlex.split(f"{SCHEDULED} close -- true")
    expect([host.exit_code(line), host.exit_code(mark)], [122, 123], "the job, and the mark without `forget`")
    host.run("leaselock", "forget", "--force", "close")
    expect([host.exit_code(mark), host.exit_code(line)], [0, 0], "the mark and the job after `forget`")


def test_job_that_is_renamed_keeps_its_cursor_and_its_period(site):
    host = HostWithStubs(site)
    host.run("leaselock", "forget", "--force", "--cursor", "500", "new")
    host.run(*shlex.split(f"{SCHEDULED} new -- true"))
    expect(host.exit_code(shlex.split(f"{SCHEDULED} new -- false")), 0, "the job after the mark")
    expect(json.loads(host.run("leaselock", "show", "--json", "new"))["next_cursor"], "500", "the job's cursor")


@pytest.mark.parametrize("has_job_run", [False, True])
def test_pause_that_has_run_out(site, has_job_run):
    [transcript] = (block.code for block in blocks_of(ROOT / "docs/tasks/cron.md") if "pause.json" in block.code)
    pause, release = (["sh", "-c", command] for command, _ in commands_of(changed(transcript, "8h", "1s")))
    host = HostWithStubs(site)
    host.run(*pause)
    wait_for("the end of the pause", lambda: host.state("etl/nightly") == "expired", every=1)
    if has_job_run:
        host.run(*shlex.split(f"{SCHEDULED} etl/nightly -- true"))

    expect(host.exit_code(pause), USAGE, "the next pause without a release")
    expect(host.exit_code(release) != 0, has_job_run, "whether the release reports a lost lock")
    expect(host.exit_code(pause), 0, "the next pause after it")


FLOCK_CALL, FLOCK_IN_SCRIPT = (block.code for block in blocks_tested_by(__file__, "tasks/migrating.md"))


def test_script_that_locks_itself(site):
    host = HostWithStubs(site)
    host.script("report.sh", f'{FLOCK_IN_SCRIPT}echo "$1 held=$LEASELOCK_NAME" >>ledger')
    with host.held("reports/daily"):
        expect(host.exit_code(["./report.sh", "busy"]), 1, "the script beside a holder")
    expect(host.exit_code(["sh", "report.sh", "two words"]), 0, "the script as an argument of its shell")
    expect(host.exit_code(shlex.split("leaselock run other -- ./report.sh nested")), 0, "the script under another lock")
    expect(host.exit_code([*shlex.split(FLOCK_CALL), "both"]), 0, "the script under its own lock")
    expected = [f"{argument} held=reports/daily" for argument in ("two words", "nested", "both")]
    expect(host.lines(), expected, "runs of the script")


@pytest.mark.parametrize("line", [FLOCK_CALL, f"{FLOCK_IN_SCRIPT}./report.sh"], ids=["call", "script"])
def test_replacement_for_flock_under_cron_or_sudo(site, line):
    host = HostWithStubs(site)
    host.stub("report.sh")
    host.script("job", line)
    with host.held("reports/daily"):
        expect(host.exit_code(["./job"]), 1, "the exit code beside a holder")
        expect(host.exit_code(["env", "-u", "LEASELOCK_STORE", "./job"]), WRONG_SETTING, "the same without the store")
    expect(host.lines(), [], "runs beside the holder")


@pytest.mark.parametrize("shell", ["dash", "bash"])
def test_replacement_for_flock_waits_for_background_work_and_keeps_a_failure(site, shell):
    [trap] = re.findall("`(trap .*?)`", (ROOT / "docs/tasks/migrating.md").read_text())
    call = shlex.split(changed(FLOCK_CALL, " -- ", f" --kill-grace 1s -- {shell} "))
    work = "(sleep 3; echo finished >>ledger) &\nsh -c 'exit 3'"
    for script, expected in [
        (f"{trap}\n{work}", (3, ["finished"])),
        (f"trap 'wait; echo cleaned >>ledger' EXIT\n{work}", (3, ["finished", "cleaned"])),
        (f"trap 'code=$?; wait; exit $code' EXIT\n{work}", (3, ["finished"])),
        (f"trap 'wait; exit $?' EXIT\n{work}", (0, ["finished"])),
        (f"{work}\nwait", (0, ["finished"])),
        # Sleep longer here, so that the work can't finish while leaselock is stalled on a busy host.
        (changed(work, "sleep 3", "sleep 600"), (3, [])),
    ]:
        host = HostWithStubs(site)
        host.script("report.sh", script)
        expect((host.exit_code(call), host.lines()), expected, f"the exit code and the work of {script!r}")


def test_steps_of_a_second_run_leave_the_first_its_lease(site):
    steps = blocks_of(ROOT / "docs/tools/detached-leases.md")[0].code
    host = HostWithStubs(site)
    host.run("sh", "-c", steps.splitlines()[0])
    expect(host.exit_code(["sh", "-c", steps]) != 0, True, "whether a second run in the same directory fails")
    expect("if the run that wrote it has ended" in host.last_output(), True, "whether the hint spares the first run")
    expect(host.state("deploy/production"), "held", "the lock of the first run")


def test_runbook_breaks_only_the_job_that_was_seen(site):
    transcripts = [
        block.code for block in blocks_of(ROOT / "docs/operate/stuck-lock.md") if block.language == "console"
    ]
    look, break_lock = ("".join(command for command, _ in commands_of(code)) for code in transcripts[:2])
    holders_token = re.compile(r"^  token +(\d+)", re.M)
    [example] = holders_token.findall(transcripts[0])
    host = HostWithStubs(site)

    def step_3_after_step_1():
        [token] = holders_token.findall(host.run("sh", "-c", look))
        return ["sh", "-c", break_lock.replace(example, token)]

    with host.held("etl/nightly"):
        outdated = step_3_after_step_1()
    with host.held("etl/nightly"):
        expect(host.exit_code(outdated), 1, "the break after a healthy job has taken over")
        expect(host.exit_code(step_3_after_step_1()), 0, "the break of the job that was seen")
        wait_for("the end of that job", lambda: host.last_end("etl/nightly"))
    ends = [past["ended"] for past in host.show("etl/nightly")["history"]]
    expect(ends, ["interrupted", "broken"], "the history")


[DAYS_IN_ORDER] = (block.code for block in blocks_tested_by(__file__, "tools/once.md"))


def test_days_keep_their_order_after_a_failure(site):
    days = ["2027-01-01", "2027-01-02", "2027-01-03"]
    control = f"printf '%s\\n' {shlex.join(days)} | leaselock each --max-failures 1 days -- ./load.sh"
    for script, keeps_order in [(DAYS_IN_ORDER, True), (control, False)]:
        host = HostWithStubs(site)
        host.script("load.sh", f'[ "$1" != {days[1]} ] && echo "$1" >>ledger')
        expect(host.exit_code(["sh", "-c", script]) != 0, True, "whether the failure reaches the caller")
        host.script("load.sh", 'echo "$1" >>ledger')
        host.run("sh", "-c", script)
        expect(sorted(host.lines()), days, "the days that were loaded")
        expect(host.lines() == days, keeps_order, f"whether {script} keeps the order")


def test_days_keep_their_order_behind_one_that_hangs(site):
    host = HostWithStubs(site)
    host.stub("load.sh")
    with host.held("--once", "days/2027-01-02"):
        code = host.exit_code(["sh", "-c", changed(DAYS_IN_ORDER, "--wait 1h", "--wait 5s")])
    expect((code, host.lines()), (BUSY, ["load.sh 2027-01-01 held=days/2027-01-01"]), "the exit code and the work")


def test_one_token_breaks_a_quorum_lock_and_spares_its_successor(site):
    """Tests the runbook in tools/more-locks.md.

    The holder stops and a successor takes over before the operator reaches the last store.
    """
    host = HostWithStubs(site)
    stores = [f"--store={host.store}/{name}" for name in "abc"]
    for store in stores:
        host.run("leaselock", store, "init")

    def tokens_in(store):
        shown = json.loads(host.run("leaselock", store, "show", "db", "--json"))
        return [holder["token"] for holder in shown["holders"]]

    def start_holder():
        job = host.start("leaselock", "run", *stores, "db", "--", "sh", "-c", "echo $LEASELOCK_TOKEN; exec sleep 600")
        token = int(job.runs_until("the lock", job.printed).printed())
        wait_for("its entry in every store", lambda: all(tokens_in(store) == [token] for store in stores))
        return job, token

    hung, token = start_holder()
    break_it = ["leaselock", "break", "db", f"--expect-token={token}"]
    for store in stores[:2]:
        host.run(*break_it, store)
    expect(hung.code(), 120, "the exit code of the broken holder")

    start_holder()
    expect(host.exit_code([*break_it, stores[2]]), 1, "the exit code of the late break")


def exec_start(service):
    """Returns a service's ExecStart command. As in systemd, a backslash continues the line."""
    return re.search(r"^ExecStart=(.*)$", service.replace("\\\n", " "), re.M).group(1)


def command_of_unit(unit):
    """Returns a service's command, rewritten to find its programs on PATH."""
    command = exec_start(text(unit))
    return shlex.split(in_one_period(re.sub(r"/usr(/local)?/bin/", "", command)))


def verify_units(host, *units):
    code = host.exit_code(["systemd-analyze", "verify", "--man=no", *(str(host.folder / unit) for unit in units)])
    # Ignore warnings about the host's other units.
    relevant = [line for line in host.last_output().splitlines() if pathlib.Path(units[0]).stem in line]
    expect((code, relevant), (0, []), "systemd-analyze verify")


def test_systemd_timer(site):
    host = HostWithStubs(site)
    host.stub("nightly")
    service = text("nightly.service").replace("/usr/bin/leaselock", str(host.bin / "leaselock"))
    service = service.replace("/usr/local/bin/nightly", str(host.bin / "nightly"))
    (host.folder / "nightly.service").write_text(service)
    (host.folder / "nightly.timer").write_text(text("nightly.timer"))
    command = exec_start(service)
    expect(
        "'0 3 * * *' --timezone Europe/Berlin" in command,
        "03:00:00 Europe/Berlin" in text("nightly.timer"),
        "the schedule",
    )
    expect(host.exit_code(shlex.split(in_one_period(command))), 0, "ExecStart")
    expect(host.exit_code(shlex.split(in_one_period(command))), 0, "ExecStart on a second host")
    expect("SuccessExitStatus" in service, False, "whether systemd takes an exit code of the job for a success")
    expect(host.lines(), ["nightly  held=etl/nightly"], "nightly runs on one host")
    verify_units(host, "nightly.service", "nightly.timer")
    fails_and_stops(site, command_of_unit("nightly.service"), "nightly", "etl/nightly", is_once=True)
    recovers_from_a_hang(site, command_of_unit("nightly.service"), "nightly")


@contextlib.contextmanager
def access_denied(host):
    """Within the block, the store denies every request from a leaselock process started on this host."""

    class Refusal(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_error(403)

        do_PUT = do_HEAD = do_GET

    # Use a config file because, unlike an environment variable, it can change while a loop is running.
    settings = host.folder / "leaselock.toml"
    del host.env["LEASELOCK_STORE"]
    host.env |= {"LEASELOCK_CONFIG": str(settings), "AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": "secret"}
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Refusal) as server, ThreadPoolExecutor() as pool:
        endpoint = f"http://127.0.0.1:{server.server_port}"
        settings.write_text(f'store = "s3://locks?aws_endpoint={endpoint}&allow_http=true&aws_region=us-east-1"')
        pool.submit(server.serve_forever)
        try:
            yield
            # Replace the file atomically, because a leaselock process may be starting.
            repaired = settings.with_suffix(".new")
            repaired.write_text(f'store = "{host.store}"')
            repaired.replace(settings)
        finally:
            server.shutdown()


def test_systemd_service(site):
    host = HostWithStubs(site)
    host.stub("scheduler")
    unit = text("scheduler.service").replace("/usr/bin/leaselock", str(host.bin / "leaselock"))
    unit = unit.replace("/usr/local/bin/scheduler", str(host.bin / "scheduler"))
    (host.folder / "scheduler.service").write_text(unit)
    settings = dict(re.findall(r"^(\w+)=(.*)$", unit, re.M))
    # A standby hasn't started its program, so systemd must not wait for a notification from the program.
    expect(
        (settings["Type"], settings.get("WatchdogSec")), ("simple", None), "the type and the watchdog of the service"
    )
    expect(host.exit_code(settings["ExecStart"].split()), 0, "ExecStart")
    expect(host.lines(), ["scheduler  held=scheduler"], "runs of the scheduler")
    with access_denied(host):
        expect(host.exit_code(settings["ExecStart"].split()), DENIED, "ExecStart while the store refuses it")
    restarts = (settings["Restart"], settings.get("RestartPreventExitStatus"))
    expect(restarts, ("always", None), "when systemd restarts the service")
    # By default, systemd gives up after more than 5 starts within 10 seconds.
    expect(5 * int(settings["RestartSec"]) > 10, True, "whether the restarts stay below systemd's limit")
    expect(host.exit_code(settings["ExecStart"].split()), 0, "ExecStart afterwards")
    verify_units(host, "scheduler.service")
    fails_and_stops(site, command_of_unit("scheduler.service"), "scheduler", "scheduler")


def test_elect_loop_outlasts_a_refusal_and_a_crash(site):
    host = HostWithStubs(site)
    somebody_leads = ["sh", "-c", line_of("tools/elections.md")]
    server = "echo $LEASELOCK_TERM >>ledger; [ -e crashed ] && exec sleep 600; touch crashed; kill -9 $$"
    with access_denied(host):
        loop = host.start(RECIPES / "elect-loop", "scheduler", "sh", "-c", server)
        loop.runs_until("the refusal", lambda: "403" in loop.output())
        expect(host.exit_code(somebody_leads), DENIED, "the monitoring while the store refuses it")
    loop.runs_until("the second term", lambda: len(set(host.lines())) == 2)
    expect(host.show("scheduler")["history"][0]["reason"], "killed by SIGKILL", "the history of the crash")
    expect(host.exit_code(somebody_leads), 0, "the monitoring while there is a leader")

    host.die()
    wait_for("the monitoring to notice the dead host", lambda: host.exit_code(somebody_leads) == 1, every=2)


def test_elect_loop_stops(site):
    host = HostWithStubs(site)
    for sent in (signal.SIGTERM, signal.SIGINT):
        (host.folder / "started").unlink(missing_ok=True)
        loop = host.start("bash", RECIPES / "elect-loop", "web", "sh", "-c", POLITE)
        wait_for("the server to start", (host.folder / "started").exists)
        os.killpg(loop.pid, sent)
        expect(loop.wait(60), 128 + sent, "the exit code of a loop that was stopped")
        expect(host.last_end("web"), "interrupted", "the lock once the loop has exited")


class Project(HostWithStubs):
    """A Git repository with a `main` branch, plus the store and ledger shared by all its CI jobs."""

    def __init__(self, site):
        super().__init__(site)
        self.git("init", "--initial-branch=main")

    def commit(self, *names):
        """Adds one commit per name, using the name as both its message and its tag."""
        for name in names:
            self.git("commit", "--allow-empty", "--message", name)
            self.git("tag", name)

    def runner(self, commit):
        """Returns a host with a shallow checkout of `commit`. Its `deploy` script logs the commit to the ledger."""
        runner = Runner(self)
        runner.git("init")
        runner.git("remote", "add", "origin", f"file://{self.folder}")
        runner.git("fetch", "--depth=1", "origin", commit)
        runner.git("checkout", "FETCH_HEAD")
        runner.script("deploy", f'echo "deploy {commit}" >>"{self.ledger}"')
        return runner


class Runner(HostWithStubs):
    """A host that runs one of a project's CI jobs."""

    def __init__(self, project):
        super().__init__(project.site)
        self.project = project
        self.ledger = project.ledger
        self.env |= {"LEASELOCK_STORE": project.store, "CI_JOB_ID": "17"}
        shutil.copy(RECIPES / "unless-superseded", self.folder)

    def is_waiting(self):
        return "leaselock: waiting" in self.last_output()


def new_runner(site):
    """Creates a project with a single commit, and returns a runner for that commit."""
    project = Project(site)
    project.commit("first")
    return project.runner("first")


def github_step(host):
    """Returns the command for the workflow's only script. The preceding actions set up what a `Runner` already has."""
    job = yaml.safe_load(text("github-actions.yml"))["jobs"]["deploy"]
    *actions, step = job["steps"]
    used = [action["uses"].partition("@")[0] for action in actions]
    expect(used, ["actions/checkout", "OWNER/leaselock"], "the first steps of the workflow")
    expect(job["env"]["LEASELOCK_STORE"], BUCKET, "the store of the workflow")
    expect("${{" in step["run"], False, "an expression in the script")
    # Write the script to a file, as GitHub's runner does. With -c, bash would exec the last command.
    script = host.folder / "step.sh"
    script.write_text(step["run"])
    return ["bash", "--noprofile", "--norc", "-eo", "pipefail", str(script)]


def gitlab_script(_host):
    pipeline = yaml.safe_load(text("gitlab-ci.yml"))
    expect(pipeline["variables"]["LEASELOCK_STORE"], BUCKET, "the store of the pipeline")
    return ["bash", "-eo", "pipefail", "-c", "\n".join(pipeline["deploy"]["script"])]


def test_github_actions(site):
    host = new_runner(site)
    host.stub("deploy")
    host.run(*github_step(host))
    expect(host.lines(), ["deploy production held=deploy/production"], "deployments")
    fails_and_stops(site, github_step(host), "deploy", "deploy/production", new_host=new_runner)


def test_cancelled_run_ends_the_children_of_its_script(site):
    host = new_runner(site)
    # An ordinary multi-step script, with no `exec` to pass signals on.
    host.script("deploy", "./migrate\necho deploy >>ledger")
    host.script("migrate", "echo $$ >pid.new; mv pid.new pid; exec sleep 600")
    pid = host.folder / "pid"
    running = host.start(*github_step(host)).runs_until("the migration", pid.exists)

    # GitHub's runner signals only the step's top-level process.
    running.send_signal(signal.SIGINT)
    with contextlib.suppress(subprocess.TimeoutExpired):
        running.wait(7.5)
    running.terminate()
    running.code()

    expect(pathlib.Path("/proc", pid.read_text().strip()).exists(), False, "whether the migration still runs")
    expect(lines(host.folder / "ledger"), [], "the steps after it")
    expect(host.last_end("deploy/production"), "interrupted", "the lock after a cancelled run")


def test_gitlab_ci(site):
    host = new_runner(site)
    host.stub("deploy")
    script = gitlab_script(host)
    host.run(*script)
    expect(host.lines(), ["deploy production held=deploy/production"], "deployments")
    # GitLab's runner cancels a job by signalling its process group.
    fails_and_stops(site, script, "deploy", "deploy/production", stops_group=True, new_host=new_runner)
    impatient = [word.replace("--wait 30m", "") for word in script]
    is_repeated_after_a_kill_and_an_outage(site, impatient, "deploy", new_host=new_runner)
    retried = yaml.safe_load(text("gitlab-ci.yml"))["deploy"]["retry"]["exit_codes"]
    expect(UNAVAILABLE in retried, True, "whether GitLab retries the job after an outage")


class Deployment:
    """The job from one CI recipe. `command` returns the command to execute on a given runner."""

    def __init__(self, service, command):
        self.service, self.command = service, command

    def succeeds(self, runner):
        return runner.exit_code(self.command(runner)) == 0

    def expect(self, runner, outcome, what):
        """Runs the job and checks its `outcome`: `deployed`, or else `skipped` or `failed` without doing any work."""
        runner.clear()
        has_succeeded = self.succeeds(runner)
        expected = (outcome != "failed", 1 if outcome == "deployed" else 0)
        expect((has_succeeded, len(runner.lines())), expected, f"{self.service}: the success and the work of {what}")


DEPLOYMENTS = [Deployment("GitHub", github_step), Deployment("GitLab", gitlab_script)]


def test_commits_in_every_order(site):
    # All three are pushed before the first job runs, so this also shows that a commit without a job blocks no others.
    commits = ["v1", "v2", "v3"]
    for deployment, order in itertools.product(DEPLOYMENTS, itertools.permutations(commits)):
        project = Project(site)
        project.commit(*commits)
        for position, commit in enumerate(order):
            is_newest_so_far = commit == max(order[: position + 1])
            deployment.expect(
                project.runner(commit), "deployed" if is_newest_so_far else "skipped", f"{commit} in {order}"
            )


def test_commits_that_wait_for_the_lock(site):
    for deployment in DEPLOYMENTS:
        project = Project(site)
        project.commit("v1", "v2", "v3")
        waiters = [project.runner("v1"), project.runner("v2")]
        newest = project.runner("v3")
        with ThreadPoolExecutor() as pool:
            # Start the newest commit only once the others are waiting. A job that checked for newer commits before
            # acquiring the lock would then wrongly deploy.
            with project.held("deploy/production"):
                jobs = [pool.submit(deployment.succeeds, waiter) for waiter in waiters]
                for waiter in waiters:
                    wait_for("a job to wait for the lock", waiter.is_waiting)
                code = newest.exit_code(["./unless-superseded", "main", "deploy/production", "./deploy"])
            expect(
                [code, *(job.result() for job in jobs)], [0, True, True], f"{deployment.service}: the ends of a burst"
            )
        expect(project.lines(), ["deploy v3"], f"{deployment.service}: the work of a burst")


def test_repeated_deployments(site):
    for deployment in DEPLOYMENTS:
        project = Project(site)
        project.commit("v1", "v2")
        old, broken = project.runner("v1"), project.runner("v2")
        deployment.expect(old, "deployed", "the first commit")
        broken.script("deploy", "exit 3")
        deployment.expect(broken, "failed", "a deployment that fails")
        deployment.expect(old, "skipped", "an old job after a deployment that is half done")
        deployment.expect(project.runner("v2"), "deployed", "the repeat of a failed job")
        deployment.expect(project.runner("v2"), "deployed", "the repeat of a successful job")


def test_rollbacks(site):
    for deployment in DEPLOYMENTS:
        project = Project(site)
        project.script("deploy", f'echo "deploy $(git describe --tags)" >>"{project.ledger}"')
        project.git("add", "deploy")
        project.commit("v1", "v2", "v3")
        old = project.runner("v1")
        deployment.expect(old, "deployed", "the first commit")
        deployment.expect(project.runner("v3"), "deployed", "the newest commit")
        deployment.expect(old, "skipped", "the repeat of an old job")
        expect(
            any("to roll back" in job.output() for job in old.jobs),
            True,
            "whether the skipped job says how to roll back",
        )

        laptop = Runner(project)
        laptop.git("clone", "--branch=v1", project.folder, "shop")
        with project.held("deploy/production"):
            rollback = laptop.start("sh", "-c", f"cd shop && {line_of('tasks/ci.md')}")
            rollback.runs_until("its wait for the lock", laptop.is_waiting)
        expect((rollback.code(), project.lines()), (0, ["deploy v1"]), "the rollback")
        laptop.run("sh", "-c", f"cd shop && {line_of('tasks/ci.md')}")
        expect(project.lines(), ["deploy v1"] * 2, "the work after a second rollback")
        deployment.expect(project.runner("v2"), "skipped", "a late job after the rollback")
        project.commit("v4")
        deployment.expect(project.runner("v4"), "deployed", "a new commit after the rollback")


def test_force_pushes_and_merges(site):
    deployment = DEPLOYMENTS[0]
    project = Project(site)
    project.commit("v1", "v2")
    deployment.expect(project.runner("v2"), "deployed", "the newest commit")
    project.git("reset", "--hard", "v1")
    deployment.expect(project.runner("v1"), "deployed", "the commit to which the branch was set back")
    project.commit("v3")
    deployment.expect(project.runner("v3"), "deployed", "the commit that replaces another")
    deployment.expect(project.runner("v2"), "failed", "the commit that was replaced")

    project.git("switch", "--create", "feature", "v3")
    project.commit("feature-1")
    deployment.expect(project.runner("feature-1"), "failed", "a commit of another branch")

    # A shallow checkout of v2 doesn't know that v1 is its ancestor, and would think that the merge added v1.
    project = Project(site)
    project.commit("v1")
    deployment.expect(project.runner("v1"), "deployed", "the first commit")
    project.commit("v2")
    project.git("switch", "--create", "feature", "v1")
    project.commit("feature-1")
    project.git("switch", "main")
    project.git("merge", "--no-edit", "feature")
    deployment.expect(project.runner("v2"), "deployed", "a commit before a merge")


def test_deployments_whose_questions_fail(site):
    deployment = DEPLOYMENTS[0]
    calls = [("git", word) for word in ("fetch", "rev-parse", "merge-base", "rev-list")]
    calls += [("leaselock", word) for word in ("ls", "--once")]
    project = Project(site)
    project.commit("v1")
    for program, word in calls:
        runner = project.runner("v1")
        real = pathlib.Path(shutil.which(program, path=runner.env["PATH"])).resolve()
        (runner.bin / program).unlink(missing_ok=True)
        runner.script(program, f'case " $* " in *" {word} "*) exit 128 ;; esac\nexec {real} "$@"')
        deployment.expect(runner, "failed", f"a job in which {program} {word} fails")
    deployment.expect(project.runner("v1"), "deployed", "a job in which nothing fails")


def test_kubernetes(site):
    host = HostWithStubs(site)
    host.stub("nightly")
    spec = yaml.safe_load(text("kubernetes-cronjob.yaml"))["spec"]
    options = f'--once-per, "{spec["schedule"]}", --timezone, {spec["timeZone"]},'
    expect(options in text("kubernetes-cronjob.yaml"), True, "whether the command has the CronJob's schedule")
    manifest = yaml.safe_load(in_one_period(text("kubernetes-cronjob.yaml")))
    job = manifest["spec"]["jobTemplate"]["spec"]
    [container] = job["template"]["spec"]["containers"]
    [variable] = container["env"]
    expect(variable, {"name": "LEASELOCK_STORE", "value": BUCKET}, "the container's environment")
    expect(host.exit_code(container["command"]), 0, "the container's command")
    expect(host.exit_code(container["command"]), 0, "the same command in another cluster, a little later")
    expect(host.lines(), ["nightly  held=etl/nightly"], "nightly runs")

    # Mimic Kubernetes, which starts pods until one succeeds and then marks the Job complete.
    host = HostWithStubs(site)
    host.stub("nightly", code=3)
    is_complete = any(host.exit_code(container["command"]) == 0 for _ in range(1 + job["backoffLimit"]))
    expect(is_complete, False, "whether a Job whose work has failed is complete")
    fails_and_stops(site, container["command"], "nightly", "etl/nightly", is_once=True)
    is_repeated_after_a_kill_and_an_outage(site, container["command"], "nightly")
    recovers_from_a_hang(site, container["command"], "nightly")


def test_container_that_is_started_without_the_store(site):
    """If each container fell back to a store of its own, two containers would both acquire the lock."""
    [entrypoint] = re.findall("(?m)^ENTRYPOINT (.*)", (ROOT / "docs/start/installation.md").read_text())
    command = [*json.loads(entrypoint), "nightly"]
    host = HostWithStubs(site)
    host.stub("nightly")
    expect(host.exit_code(command), 0, "the exit code with the store")
    expect(host.exit_code(["env", "-u", "LEASELOCK_STORE", *command]), WRONG_SETTING, "the same without it")
    with host.held("etl/nightly"):
        impatient = json.loads(changed(entrypoint, '"--wait", "1h"', '"--wait", "1s"'))
        expect(host.exit_code([*impatient, "nightly"]), BUSY, "the same behind a run that hangs")
    expect(host.lines(), ["nightly  held=etl/nightly"], "nightly runs")


def test_links_from_the_documents():
    docs = RECIPES.parent
    pages = "".join(page.read_text() for page in docs.rglob("*.md"))
    for path in sorted(RECIPES.iterdir()):
        expect(f"recipes/{path.name})" in pages, True, f"whether a page links recipes/{path.name}")
