"""Tests the recipes for schedulers and shells.

Runs the commands from the files unchanged, as cron, a CI system or a scheduler would run them. A directory replaces the
bucket, and small scripts replace the work. Each recipe also gets a job that fails, and one that is stopped.
tests/interop/test_programs.py tests the recipes that wrap other programs with those programs.
"""

import contextlib
import itertools
import json
import os
import pathlib
import re
import shlex
import shutil
import signal
import subprocess
import sys
import types
from concurrent.futures import ThreadPoolExecutor

import yaml
from markdown_blocks import blocks_tested_by

from checks import LEASELOCK, ROOT, expect, lines, wait_for
from host import Host

RECIPES = ROOT / "docs/recipes"
BUCKET = "s3://BUCKET/PREFIX"
UNAVAILABLE, GAVE_UP = 69, 123


class HostWithStubs(Host):
    """Stubs stand in for the work. Each stub appends a line to a ledger."""

    def __init__(self, site):
        super().__init__(site)
        self.bin = self.folder / "bin"
        self.bin.mkdir()
        (self.bin / "leaselock").symlink_to(LEASELOCK)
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
        """How the last hold has ended. None while the lock is in use."""
        shown = self.show(lock)
        return shown["history"][-1]["ended"] if shown["history"] and not shown["holders"] else None

    @contextlib.contextmanager
    def held(self, *lock):
        """A context in which another process holds the lock, which options may precede."""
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
    """Replaces the schedule after --once-per by one of ten years, because a period must not end in the middle of a check."""
    schedule = "3650d" if "--timezone" in recipe else "3650d --timezone Europe/Berlin"
    return re.sub(r"""(--once-per,? )('[^']*'|"[^"]*"|\w+)""", rf"\g<1>{schedule}", recipe)


# Like many programs, this job answers a request to stop with exit code 0. It gives up by itself after a minute.
POLITE = """trap 'exit 0' TERM INT; touch started; for _ in $(seq 600); do sleep 0.1; done; exit 1"""


def fails_and_stops(
    site, command, job, lock, *, is_once=False, is_retried=True, stops_group=False, prelude="", new_host=HostWithStubs
):
    """Runs `command` with a program `job` that fails, and then with one that is stopped.

    A failure must reach the caller. The history of `lock` must tell of both, and the next call must do the work, unless
    its attempts are used up, and then it must not report a success. The stop goes to the process of `command`, or to
    its whole group. `prelude` is the beginning of each job's script.
    """

    def check_what_follows(host, ended):
        # If the stop has ended a shell around leaselock, the release comes a moment later.
        wait_for(f"the end of the hold of {lock}", lambda: host.last_end(lock) is not None)
        expect(host.last_end(lock), ended, f"the history of {lock}")
        host.script(job, f"{prelude}\ntouch repeated")
        expect(host.exit_code(command), 0 if is_retried else GAVE_UP, f"the call of {job} after one that {ended}")
        expect((host.folder / "repeated").exists(), is_retried, f"whether {job} runs again after it {ended}")

    host = new_host(site)
    host.script(job, f"{prelude}\nexit 3")
    expect(host.exit_code(command) != 0, True, f"whether the failure of {job} reaches the caller")
    check_what_follows(host, "failed")

    host = new_host(site)
    host.script(job, f"{prelude}\n{POLITE}")
    running = host.start(*command)
    wait_for(f"{job} to start", (host.folder / "started").exists)
    (os.killpg if stops_group else os.kill)(running.pid, signal.SIGTERM)
    code = running.wait(60)
    # The caller of work that runs once takes 0 for a promise that it is done.
    expect(is_once and code == 0, False, f"whether {job} counts as done after it was stopped")
    check_what_follows(host, "interrupted")


def is_repeated_after_a_kill_and_an_outage(site, command, job, new_host=HostWithStubs):
    """For a recipe that promises a retry. Both faults must reach the caller, and its next call must do the work."""
    host = new_host(site)
    host.script(job, "kill -KILL $$")
    expect(host.exit_code(command), 128 + signal.SIGKILL, f"the exit code after a kill of {job}")

    host.stub(job)
    # The variable only shortens the wait for the store, at whose port nothing listens.
    absent = {"LEASELOCK_WAIT": "1s", "LEASELOCK_STORE": "s3://locks?aws_endpoint=http://127.0.0.1:9&allow_http=true"}
    keys = {"AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": "secret", "AWS_REGION": "us-east-1"}
    expect(host.exit_code(command, **absent, **keys), UNAVAILABLE, f"the exit code of {job} in an outage")
    expect((host.exit_code(command), len(host.lines())), (0, 1), f"the exit code and the runs of {job} after both")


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
    expect(len(jobs), 3, "jobs in crontab")
    # The first job finds the command where `cargo install` puts it, and the others where the installer, pipx and uv do.
    for folder in (".cargo/bin", ".local/bin"):
        (host.folder / folder).mkdir(parents=True)
    installed = (host.bin / "leaselock").rename(host.folder / ".cargo/bin/leaselock")
    variables["PATH"] = (
        variables["PATH"].replace("/usr/local/bin", str(host.bin)).replace("/home/USER", str(host.folder))
    )

    def run(job):
        # As cron does: only the variables of the crontab, and % only with a backslash.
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

    # Here it is leaselock that searches PATH for the inner call, and not the shell.
    host.stub("dump")
    nested = line_of("tasks/cron.md").replace("leaselock", "leaselock -q")
    expect(run(in_one_period(nested.replace("@daily", "1d"))), 0, "a job under a common lock")

    fails_and_stops(site, ["bash", "-c", close], "close-the-day", "close", is_once=True)
    is_repeated_after_a_kill_and_an_outage(site, ["bash", "-c", close], "close-the-day")
    fails_and_stops(site, ["bash", "-c", nightly], "nightly", "etl/nightly", is_once=True, is_retried=False)
    fails_and_stops(site, ["bash", "-c", sync], "sync-orders", "sync/orders", is_once=True)


def line_of(page):
    """The one block of a page that is tested here."""
    [block] = blocks_tested_by(__file__, page)
    return block.code.strip()


#: The beginning of a scheduled job's line. Its period does not end during a check.
SCHEDULED = "leaselock run --once-per 3650d --timezone UTC"


def test_jobs_that_share_a_lock(site):
    host = HostWithStubs(site)
    for job in ("dump", "vacuum"):
        host.script(job, f"echo {job} >>ledger")
        host.exit_code(shlex.split(f"{SCHEDULED} one-name -- ./{job}"))
    expect(host.lines(), ["dump"], "runs of two jobs with one name")

    host.clear()
    line = in_one_period(line_of("tasks/cron.md").replace("@daily", "1d"))
    for job in ("dump", "vacuum", "dump"):
        expect(host.exit_code(shlex.split(line.replace("dump", job))), 0, job)
    expect(host.lines(), ["dump", "vacuum"], "runs of two jobs with their own names")
    fails_and_stops(site, shlex.split(line), "dump", "dump", is_once=True)


def test_backup_with_a_warning(site):
    [tolerant] = re.findall("`-- (sh -c 'rsync .*?)`", (ROOT / "docs/tasks/cron.md").read_text())
    for job, code, runs in [("rsync", 24, 2), (tolerant, 24, 1), (tolerant, 23, 2)]:
        host = HostWithStubs(site)
        host.stub("rsync", code)
        for _ in range(2):
            host.exit_code(shlex.split(f"{SCHEDULED} backup -- {job}"))
        expect(len(host.lines()), runs, f"runs of {job} on two hosts, if rsync exits with {code}")


def test_period_that_is_marked_as_done(site):
    host = HostWithStubs(site)
    host.stub("close", code=1)
    line = shlex.split(f"{SCHEDULED} --max-attempts 1 close -- close")
    status = ["leaselock", "status", "close"]
    expect([host.exit_code(line), host.exit_code(status)], [1, 1], "a job that was given up, and its status")
    expect(host.exit_code(shlex.split(f"{SCHEDULED} close -- true")), 0, "the mark")
    expect([host.exit_code(line), host.exit_code(status)], [0, 0], "the job and its status after the mark")


def test_script_that_locks_itself(site):
    host = HostWithStubs(site)
    line = line_of("tasks/from-filelock.md")
    host.script("report", f'{line}\necho "$1 held=$LEASELOCK_NAME" >>ledger')
    with host.held("report"):
        expect(host.exit_code(["./report", "busy"]), 1, "the script beside a holder")
    expect(host.exit_code(["sh", "report", "two words"]), 0, "the script as an argument of its shell")
    expect(host.exit_code(shlex.split("leaselock run other -- ./report nested")), 0, "the script under another lock")
    expect(host.lines(), ["two words held=report", "nested held=report"], "runs of the script")


[DAYS_IN_ORDER] = (block.code for block in blocks_tested_by(__file__, "tools/each.md"))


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


def test_one_token_breaks_a_quorum_lock_and_spares_its_successor(site):
    """The runbook of tools/quorums.md. The holder stops, and another takes over, before the operator reaches the last store."""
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
    """The command of a service. As for systemd, a backslash continues a line."""
    return re.search(r"^ExecStart=(.*)$", service.replace("\\\n", " "), re.M).group(1)


def command_of_unit(unit):
    """The command of a service, with its programs taken from PATH."""
    command = exec_start(text(unit))
    return shlex.split(in_one_period(re.sub(r"/usr(/local)?/bin/", "", command)))


def verify_units(host, *units):
    code = host.exit_code(["systemd-analyze", "verify", "--man=no", *(str(host.folder / unit) for unit in units)])
    # Warnings about other units of this host do not count.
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


def test_systemd_service(site):
    host = HostWithStubs(site)
    host.stub("scheduler")
    unit = text("scheduler.service").replace("/usr/bin/leaselock", str(host.bin / "leaselock"))
    unit = unit.replace("/usr/local/bin/scheduler", str(host.bin / "scheduler"))
    (host.folder / "scheduler.service").write_text(unit)
    settings = dict(re.findall(r"^(\w+)=(.*)$", unit, re.M))
    # A standby has not started its program, so systemd must not wait for a message from that.
    expect(
        (settings["Type"], settings.get("WatchdogSec")), ("simple", None), "the type and the watchdog of the service"
    )
    expect(host.exit_code(settings["ExecStart"].split()), 0, "ExecStart")
    expect(host.lines(), ["scheduler  held=scheduler"], "runs of the scheduler")
    refusal = host.exit_code(settings["ExecStart"].split(), LEASELOCK_STORE=f"{host.store}/missing")
    final = settings.get("RestartPreventExitStatus", "").split()
    expect(str(refusal) in final, True, f"whether the restarts end after a refused store ({refusal})")
    verify_units(host, "scheduler.service")
    fails_and_stops(site, command_of_unit("scheduler.service"), "scheduler", "scheduler")


def test_elect_loop(site):
    host = HostWithStubs(site)
    server = "echo $LEASELOCK_TERM >>ledger; [ -e crashed ] && exit 78; touch crashed; kill -9 $$"
    expect(host.exit_code([RECIPES / "elect-loop", "web", "sh", "-c", server]), 78, "the end of the loop")
    expect(len(set(host.lines())), 2, "terms of a server that crashes once")
    expect(host.show("web")["history"][0]["reason"], "killed by SIGKILL", "the history of the crash")

    for sent in (signal.SIGTERM, signal.SIGINT):
        (host.folder / "started").unlink(missing_ok=True)
        loop = host.start("bash", RECIPES / "elect-loop", "web", "sh", "-c", POLITE)
        wait_for("the server to start", (host.folder / "started").exists)
        os.killpg(loop.pid, sent)
        expect(loop.wait(60), 128 + sent, "the exit code of a loop that was stopped")
        expect(host.last_end("web"), "interrupted", "the lock once the loop has exited")


class Project(HostWithStubs):
    """A repository with the branch `main`, and the store and the ledger that all of its jobs in CI share."""

    def __init__(self, site):
        super().__init__(site)
        self.git("init", "--initial-branch=main")

    def commit(self, *names):
        """Adds a commit for each name, with that name as its message and its tag."""
        for name in names:
            self.git("commit", "--allow-empty", "--message", name)
            self.git("tag", name)

    def runner(self, commit):
        """A host with a shallow checkout of this commit, whose work writes the commit's name into the ledger."""
        runner = Runner(self)
        runner.git("init")
        runner.git("remote", "add", "origin", f"file://{self.folder}")
        runner.git("fetch", "--depth=1", "origin", commit)
        runner.git("checkout", "FETCH_HEAD")
        for work in ("migrate", "deploy"):
            runner.script(work, f'echo "{work} {commit}" >>"{self.ledger}"')
        return runner


class Runner(HostWithStubs):
    """A host that runs a job of a project."""

    def __init__(self, project):
        super().__init__(project.site)
        self.project = project
        self.ledger = project.ledger
        self.env |= {"LEASELOCK_STORE": project.store, "CI_JOB_ID": "17"}
        shutil.copy(RECIPES / "unless-superseded", self.folder)

    def is_waiting(self):
        return "leaselock: waiting" in self.last_output()


def new_runner(site):
    """A runner for the only commit of a new project."""
    project = Project(site)
    project.commit("first")
    return project.runner("first")


def steps(workflow, job):
    """The steps that run a script. The actions before them stand for what a Runner has from the start."""
    job = workflow["jobs"][job]
    actions = [step.get("uses", "").partition("@")[0] for step in job["steps"][:2]]
    expect(actions, ["actions/checkout", "OWNER/leaselock"], "the first steps of a workflow")
    expect(job["env"]["LEASELOCK_STORE"], BUCKET, "the store of a workflow")
    return [step for step in job["steps"] if "run" in step]


def step_command(host, step):
    """Writes the script to a file, as the runner does. With -c, bash would replace itself by the last command."""
    script = host.folder / "step.sh"
    script.write_text(step["run"])
    return ["bash", "--noprofile", "--norc", "-eo", "pipefail", str(script)]


def cancel(host, step, worker):
    """Cancels a run during this step, as the runner does. `worker` must end with the step."""
    work = host.folder / worker
    work.write_text("#!/bin/sh\necho $$ >pid.new; mv pid.new pid; exec sleep 60\n")
    pid = host.folder / "pid"
    pid.unlink(missing_ok=True)
    running = host.start(*step_command(host, step))
    wait_for(f"{worker} to start", pid.exists)
    for sent, seconds in ((signal.SIGINT, 7.5), (signal.SIGTERM, 2.5)):
        running.send_signal(sent)
        try:
            running.wait(seconds)
            break
        except subprocess.TimeoutExpired:
            continue
    is_running = pathlib.Path("/proc", pid.read_text().strip()).exists()
    if is_running:
        os.kill(int(pid.read_text()), signal.SIGKILL)
    expect(is_running, False, f"whether {worker} still runs after the run was cancelled")


def github(host, all_steps):
    """Runs the steps as the runner does, and returns their exit codes. After a failure, a step needs a condition."""
    (host.folder / "lease.json").unlink(missing_ok=True)
    ended = {}
    failed = False
    outcomes = {}
    for step in all_steps:
        condition = step.get("if", "success()").removeprefix("${{ ").removesuffix(" }}")
        if condition == "always() && steps.lock.outcome == 'success'":
            should_run = outcomes.get("lock") == "success"
        else:
            expect(condition, "success()", "a condition that this check does not support")
            should_run = not failed
        if not should_run:
            continue
        expect("${{" in step["run"], False, "an expression in a script")
        variables = {"GITHUB_RUN_ID": "17", "GITHUB_REPOSITORY": "us/shop"}
        for name, value in step.get("env", {}).items():
            expect(value, "${{ job.status }}", "an expression that this check does not support")
            variables[name] = "failure" if failed else "success"
        code = host.exit_code(step_command(host, step), **variables)
        ended[step["name"]] = code
        failed = failed or code != 0
        outcomes[step.get("id")] = "failure" if code else "success"
    return ended


def test_github_actions(site):
    host = new_runner(site)
    host.stub("deploy")
    workflow = yaml.safe_load(text("github-actions.yml"))
    expect(github(host, steps(workflow, "deploy")), {"Deploy, one at a time": 0}, "the deployment")
    expect(host.lines(), ["deploy production held=deploy/production"], "deployments")
    [step] = steps(workflow, "deploy")
    cancel(host, step, "deploy")
    expect(host.state("deploy/production"), "free", "the lock after a cancelled run")
    fails_and_stops(site, step_command(host, step), "deploy", "deploy/production", new_host=new_runner)


def test_github_actions_with_several_steps(site):
    host = new_runner(site)
    host.stub("migrate")
    host.stub("deploy")
    all_steps = steps(yaml.safe_load(text("github-actions-steps.yml")), "release")
    ended = github(host, all_steps)
    expect(set(ended.values()), {0}, f"a successful release: {ended}")
    expect(len(ended), 5, "steps")
    expect(host.state("deploy/production"), "free", "the lock at the end")
    expect(host.last_end("deploy/production"), "released", "the history of a success")

    host.stub("migrate", code=1)
    ended = github(host, all_steps)
    expect(list(ended.values()), [0, 1, 0], f"a failed release: {ended}")
    expect(host.last_end("deploy/production"), "failed", "the lock after a failure")

    # The lease is broken during the first step.
    migrate = host.folder / "migrate"
    migrate.write_text("#!/bin/sh\nleaselock break deploy/production --force\n")
    host.clear()
    ended = github(host, all_steps)
    expect(ended["Renew the lease"], 120, f"a renewal of a lost lock: {ended}")
    expect(ended["Release the lock"], 1, f"a release of a lost lock: {ended}")
    expect(host.lines(), [], "deployments without the lock")
    by_name = {step["name"]: step for step in all_steps}
    expect(host.exit_code(step_command(host, by_name["Acquire the lock"])), 0, "the first step")
    cancel(host, by_name["Migrate"], "migrate")
    cancel(host, by_name["Deploy"], "deploy")
    code = host.exit_code(step_command(host, by_name["Release the lock"]), STATUS="cancelled")
    expect((code, host.last_end("deploy/production")), (0, "interrupted"), "the lock after a cancelled run")


def gitlab_shell(job, part):
    return ["bash", "-eo", "pipefail", "-c", "\n".join(job.get(part, []))]


def after_script(host, job, status):
    expect(host.exit_code(gitlab_shell(job, "after_script"), CI_JOB_STATUS=status), 0, "after_script")


def gitlab(host, job):
    """Runs a job as the runner does, and returns its exit code."""
    code = host.exit_code(gitlab_shell(job, "script"))
    after_script(host, job, "failed" if code else "success")
    return code


def test_gitlab_ci(site):
    host = new_runner(site)
    jobs = yaml.safe_load(text("gitlab-ci.yml"))
    expect(jobs["variables"]["LEASELOCK_STORE"], BUCKET, "the store of the pipeline")
    deploy, release = jobs["deploy"], jobs["release"]

    for name in ("deploy", "migrate"):
        host.stub(name)
    expect(gitlab(host, deploy), 0, "the deployment")
    expect(host.lines(), ["deploy production held=deploy/production"], "deployments")
    expect(gitlab(host, release), 0, "a successful release")
    host.stub("migrate", code=1)
    expect(gitlab(host, release), 1, "a failed release")
    expect(host.last_end("deploy/production"), "failed", "the lock after a failure")

    # The runner cancels a job by a signal to its process group.
    host.script("migrate", POLITE)
    running = host.start(*gitlab_shell(release, "script"))
    wait_for("migrate to start", (host.folder / "started").exists)
    os.killpg(running.pid, signal.SIGTERM)
    running.wait(60)
    after_script(host, release, "canceled")
    expect(host.last_end("deploy/production"), "interrupted", "the lock after a cancelled job")
    fails_and_stops(
        site, gitlab_shell(deploy, "script"), "deploy", "deploy/production", stops_group=True, new_host=new_runner
    )
    impatient = [word.replace("--wait 30m", "") for word in gitlab_shell(deploy, "script")]
    is_repeated_after_a_kill_and_an_outage(site, impatient, "deploy", new_host=new_runner)
    expect(UNAVAILABLE in deploy["retry"]["exit_codes"], True, "whether GitLab retries the job after an outage")


class Deployment:
    """One job of the recipes for CI. `work` names the programs that it runs if it deploys."""

    def __init__(self, file, job, work):
        self.file, self.job, self.work = file, job, work

    def succeeds(self, runner):
        recipe = yaml.safe_load(text(self.file))
        if self.file == "gitlab-ci.yml":
            return gitlab(runner, recipe[self.job]) == 0
        return not any(github(runner, steps(recipe, self.job)).values())

    def expect(self, runner, outcome, what):
        """Runs the job. It must be `deployed`, or else do no work and be `skipped` or have `failed`."""
        runner.clear()
        has_succeeded = self.succeeds(runner)
        work_done = [line.split()[0] for line in runner.lines()]
        expected = (outcome != "failed", self.work if outcome == "deployed" else [])
        expect((has_succeeded, work_done), expected, f"{self.file}, {self.job}: the success and the work of {what}")


DEPLOYMENTS = [
    Deployment("github-actions.yml", "deploy", ["deploy"]),
    Deployment("github-actions-steps.yml", "release", ["migrate", "deploy"]),
    Deployment("gitlab-ci.yml", "deploy", ["deploy"]),
    Deployment("gitlab-ci.yml", "release", ["migrate", "deploy"]),
]


def test_commits_in_every_order(site):
    # All three are pushed before the first arrives, so this also shows that a commit without a job holds nobody back.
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
            # The newest commit begins only when the others wait, so a job that asked before it had the lock would deploy.
            with project.held("deploy/production"):
                jobs = [pool.submit(deployment.succeeds, waiter) for waiter in waiters]
                for waiter in waiters:
                    wait_for("a job to wait for the lock", waiter.is_waiting)
                code = newest.exit_code(["./unless-superseded", "main", "deploy/production", "./deploy"])
            expect([code, *(job.result() for job in jobs)], [0, True, True], f"{deployment.file}: the ends of a burst")
        expect(project.lines(), ["deploy v3"], f"{deployment.file}: the work of a burst")


def test_repeated_deployments(site):
    for deployment in DEPLOYMENTS:
        project = Project(site)
        project.commit("v1", "v2")
        old, broken = project.runner("v1"), project.runner("v2")
        deployment.expect(old, "deployed", "the first commit")
        broken.script(deployment.work[0], "exit 3")
        deployment.expect(broken, "failed", "a deployment that fails")
        deployment.expect(old, "skipped", "an old job after a deployment that is half done")
        deployment.expect(project.runner("v2"), "deployed", "the repeat of a failed job")
        deployment.expect(project.runner("v2"), "deployed", "the repeat of a successful job")


def test_rollbacks(site):
    roll_back = shlex.split(line_of("tasks/ci.md"))
    for deployment in DEPLOYMENTS:
        project = Project(site)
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

        with project.held("deploy/production"):
            rollback = old.start(*roll_back)
            wait_for("the rollback to wait for the lock", old.is_waiting)
        expect((rollback.code(), project.lines()), (0, ["deploy v1"]), "the rollback")
        deployment.expect(project.runner("v2"), "skipped", "a late job after the rollback")
        project.commit("v4")
        deployment.expect(project.runner("v4"), "deployed", "a new commit after the rollback")


def test_deployments_whose_release_fails(site):
    for deployment in [deployment for deployment in DEPLOYMENTS if deployment.job == "release"]:
        runner = new_runner(site)
        store = runner.project.folder / "store"
        runner.script("deploy", f'echo deploy >>"{runner.ledger}"; mv "{store}" "{store}.away"')
        deployment.expect(runner, "deployed", "a job that loses the store after its work")
        expect((runner.folder / "lease.json").exists(), True, "whether the release has failed")


def test_steps_that_end_before_their_lease():
    # The services enforce these timeouts, so we can only compare the numbers.
    def ttl_minutes(file):
        return int(re.search(r"--ttl (\d+)m", text(file))[1])

    workflow = yaml.safe_load(text("github-actions-steps.yml"))
    job_timeout = workflow["jobs"]["release"]["timeout-minutes"]
    guarded = [step for step in steps(workflow, "release") if "unless-superseded" in step["run"]]
    timeouts = [step.get("timeout-minutes", job_timeout) for step in guarded]
    expect(max(timeouts) < ttl_minutes("github-actions-steps.yml"), True, "whether GitHub ends each step in time")
    timeout = int(yaml.safe_load(text("gitlab-ci.yml"))["release"]["timeout"].removesuffix("m"))
    expect(timeout < ttl_minutes("gitlab-ci.yml"), True, "whether GitLab ends the job in time")


def test_old_commits_that_lose_the_lock_and_finish_last(site):
    # In the other jobs, `run` stops the work.
    for deployment in [deployment for deployment in DEPLOYMENTS if deployment.job == "release"]:
        project = Project(site)
        project.commit("v1", "v2")
        slow = project.runner("v1")
        slow.script("deploy", f'touch started; until [ -e go ]; do sleep 0.1; done; echo "deploy v1" >>"{slow.ledger}"')
        with ThreadPoolExecutor() as pool:
            job = pool.submit(deployment.succeeds, slow)
            try:
                wait_for("the old commit to deploy", (slow.folder / "started").exists)
                expect(
                    project.exit_code(["leaselock", "break", "deploy/production", "--force", "--now"]), 0, "the break"
                )
                deployment.expect(project.runner("v2"), "deployed", "the commit that takes the lock")
            finally:
                (slow.folder / "go").touch()
            expect(
                (job.result(), project.lines()[-1]), (False, "deploy v1"), f"{deployment.file}: the end of the old job"
            )
        deployment.expect(project.runner("v1"), "skipped", "the repeat of the job that has failed")
        deployment.expect(project.runner("v2"), "deployed", "the repeat of the newest job")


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

    # A shallow checkout of v2 does not know that v1 came before it, and would find v1 among what the merge has added.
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


def test_airflow(site):
    tasks = {}

    class Dag:
        def __init__(self, **settings):
            expect(settings["dag_id"], "nightly", "the DAG")

        def __enter__(self):
            return self

        def __exit__(self, *_):
            return None

    # Replaces Airflow, and records the tasks of the file.
    sdk = types.ModuleType("airflow.sdk")
    sdk.DAG = Dag
    bash = types.ModuleType("airflow.providers.standard.operators.bash")
    bash.BashOperator = lambda task_id, **settings: tasks.update({task_id: settings})
    names = ["airflow", "airflow.providers", "airflow.providers.standard", "airflow.providers.standard.operators"]
    modules = {name: types.ModuleType(name) for name in names} | {sdk.__name__: sdk, bash.__name__: bash}
    sys.modules.update(modules)
    exec(compile(text("airflow_dag.py"), "airflow_dag.py", "exec"), {"__name__": "dag"})
    for name in modules:
        del sys.modules[name]

    host = HostWithStubs(site)

    def shell(task):
        command = task["bash_command"].replace("{{ run_id }}", "manual__1")
        command = command.replace("{{ (dag_run.logical_date or dag_run.run_after) | ds }}", "2026-11-22")
        expect("{{" in command, False, "a template that this check does not support")
        expect(task["env"], {"LEASELOCK_STORE": BUCKET}, "the environment of a task")
        expect(task["append_env"], True, "append_env, without which there is no PATH")
        return ["bash", "-c", command]

    def run(task):
        return host.exit_code(shell(task))

    for name in ("load-orders", "close-the-day"):
        host.stub(name)
    expect(run(tasks["load"]), 0, "the task load")
    with host.held("etl/load"):
        impatient = [word.replace("--wait 10m", "--wait 1s") for word in shell(tasks["load"])]
        expect(host.exit_code(impatient), 75, "the task load while the lock is busy")
    expect("skip_on_exit_code" in tasks["load"], False, "whether Airflow skips the task for a code of leaselock")
    expect([run(tasks["close"]), run(tasks["close"])], [0, 0], "the task close, twice")
    expect(
        host.lines(),
        ["load-orders  held=etl/load", "close-the-day 2026-11-22 held=close/2026-11-22"],
        "the commands of both tasks",
    )
    expect(host.exit_code(["leaselock", "forget", "--force", "close/2026-11-22"]), 0, "forget")
    expect((run(tasks["close"]), len(host.lines())), (0, 3), "the task close after its day was forgotten")
    fails_and_stops(site, shell(tasks["load"]), "load-orders", "etl/load")
    fails_and_stops(site, shell(tasks["close"]), "close-the-day", "close/2026-11-22", is_once=True)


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

    # As Kubernetes does: it starts pods until one succeeds, and then calls the Job complete.
    host = HostWithStubs(site)
    host.stub("nightly", code=3)
    is_complete = any(host.exit_code(container["command"]) == 0 for _ in range(1 + job["backoffLimit"]))
    expect(is_complete, False, "whether a Job whose work has failed is complete")
    fails_and_stops(site, container["command"], "nightly", "etl/nightly", is_once=True)
    is_repeated_after_a_kill_and_an_outage(site, container["command"], "nightly")


def test_make_and_xargs(site):
    host = HostWithStubs(site)
    for name in ("deploy", "export"):
        host.stub(name)
    shutil.copy(RECIPES / "Makefile", host.folder)
    expect(host.exit_code(["make", "deploy", "ENVIRONMENT=test"]), 0, "make deploy")
    expect(host.lines(), ["deploy test held=deploy/test"], "deployments")
    host.clear()
    expect(host.exit_code(["make", "export"]), 0, "make export")
    expected = [f"export {name} held=exports" for name in ("ada", "barbara", "edsger", "grace")]
    expect(sorted(host.lines()), expected, "exports")

    make = ["make", "-f", RECIPES / "Makefile"]
    fails_and_stops(site, [*make, "deploy"], "deploy", "deploy/staging")
    # Only one export goes wrong, and it is the last to end.
    others_succeed = """[ "$1" = ada ] || exit 0
        for _ in $(seq 600); do [ "$(leaselock history exports | grep -c succeeded)" -lt 3 ] || break; sleep 0.1; done"""
    fails_and_stops(site, [*make, "export"], "export", "exports", stops_group=True, prelude=others_succeed)


def test_payments(site):
    host = HostWithStubs(site)
    host.stub("send-payment")
    (host.folder / "payments").write_text("".join(f"2026-{number} {number}0.00\n" for number in range(3)))
    script = str(RECIPES / "pay")
    # Two hosts at the same time, and a third later.
    both = [host.start(script, "payments") for _ in range(2)]
    expect([process.code() for process in both], [0, 0], "two hosts at the same time")
    expect(host.exit_code([script, "payments"]), 0, "a third host")
    paid = sorted(line.split(" held=")[0] for line in host.lines())
    expected = [f"send-payment --idempotency-key 2026-{number} {number}0.00" for number in range(3)]
    expect(paid, expected, "payments")

    for unreadable in ("missing", "store"):
        expect(host.exit_code([script, unreadable]) != 0, True, f"whether the list {unreadable!r} is an error")
    (host.folder / "empty-lines").write_text("\n5 50.00\n \n6 60.00\n\n")
    expect((host.exit_code([script, "empty-lines"]), len(host.lines())), (0, 5), "a list with empty lines")
    unfinished_line = host.folder / "unfinished-line"
    unfinished_line.write_text("7 70.00")
    fails_and_stops(site, [script, unfinished_line], "send-payment", "payments/7", is_once=True, stops_group=True)


def test_payments_with_one_id_and_two_amounts(site):
    host = HostWithStubs(site)
    host.stub("send-payment")
    for amount, code in [("10.00", 0), ("20.00", 1)]:
        (host.folder / "payments").write_text(f"7 {amount}\n")
        expect(host.exit_code([RECIPES / "pay", "payments"]), code, f"the exit code for the amount {amount}")
    expect(host.lines(), ["send-payment --idempotency-key 7 10.00 held=payments/7"], "payments")


def test_wrappers_of_other_programs(site):
    workspace = '[ "$1" != workspace ] || exec echo default'
    fails_and_stops(site, [RECIPES / "terraform-apply"], "terraform", "terraform/default", prelude=workspace)
    fails_and_stops(site, [RECIPES / "restic-backup", "data"], "restic", "restic/repository")
    fails_and_stops(site, [RECIPES / "rclone-bisync", "data", "remote:"], "rclone", "rclone/bisync")
    serve = [RECIPES / "litestream-serve", "shop.db", "replica", "server"]
    fails_and_stops(site, serve, "litestream", "sqlite/shop.db", prelude='[ "$1" != restore ] || exit 0')


def test_links_from_the_documents():
    docs = RECIPES.parent
    pages = "".join(page.read_text() for page in docs.rglob("*.md"))
    for path in sorted(RECIPES.iterdir()):
        expect(f"recipes/{path.name})" in pages, True, f"whether a page links recipes/{path.name}")
