"""Tests the recipes in docs/recipes with the real job runners.

Each runner also has a control: a test that modifies the recipe and must observe a duplicate run or a lost task.
`./test job-runners` installs the programs and starts MinIO.
"""

import re
import shlex
import shutil
import socket
from datetime import UTC, datetime, timedelta

import pytest

from checks import LEASELOCK, ROOT, expect, lines, wait_for
from host import Host
from recipe_packages import code_of
from shifted_clock import ShiftedClock
from two_hosts import Postgres, TwoHosts

SHOP = '''
import os, signal, time
from pathlib import Path

SITE = Path(__file__).parent.parent

def note(name, line):
    with open(SITE / name, "a") as file:
        file.write(f"{line}\\n")

def strikes(fault):
    """A fault strikes once, if the test has created its file."""
    try:
        (SITE / fault).unlink()
    except FileNotFoundError:
        return False
    return True

def load_orders(day=None):
    """Works until the test lets it finish. Returns the name of its host."""
    note("runs", Path.home().name)
    if strikes("exception"):
        raise ConnectionError("the shop is down")
    if strikes("kill"):
        os.kill(os.getpid(), signal.SIGKILL)
    if strikes("hang"):
        time.sleep(600)
    while not (SITE / "finish").exists():
        time.sleep(0.1)
    note("loads", Path.home().name)
    return Path.home().name
'''


class Runner(TwoHosts):
    """A subclass sets its recipe's `title`, and the `environment` in target/recipes that has the recipe's packages."""

    def prepare(self):
        self.recipe = code_of(self.title).replace("s3://lake", f"s3://{self.bucket}").replace("\\\n", "")
        self.project = self.folder / "project"
        shutil.copytree(ROOT / "python/leaselock", self.project / "leaselock")
        (self.project / "leaselock/_leaselock.abi3.so").symlink_to(LEASELOCK.with_name("lib_leaselock.so"))
        self.write("shop.py", SHOP)
        path = f"{ROOT}/target/recipes/{self.environment}/bin:{self.first.env['PATH']}"
        self.export(PATH=path, PYTHONPATH=str(self.project), DO_NOT_TRACK="1")

    def write(self, name, text):
        (self.project / name).write_text(text)

    def change_recipe(self, pattern, replacement=""):
        self.recipe, changes = re.subn(pattern, replacement, self.recipe)
        expect(changes, 1, f"matches of {pattern} in the recipe")

    def start_redis(self):
        path = self.folder / "redis"
        server = Host(self.site, "server").start("redis-server", "--port", 0, "--unixsocket", path, "--save", "")
        server.runs_until("its start", lambda: "ready to accept connections" in server.output().lower())
        self.export(CELERY_BROKER_URL=f"redis+socket://{path}")

    def redis_has(self, *keys):
        return self.second.run("redis-cli", "-s", self.folder / "redis", "exists", *keys).strip() != "0"

    def notes(self, name):
        return lines(self.folder / name)

    def await_notes(self, job, name, count):
        return job.runs_until(f"{count} {name}", lambda: len(self.notes(name)) >= count)

    def finish(self):
        (self.folder / "finish").touch()

    def plan_faults(self, *faults):
        """Injects each fault ("exception", "kill" or "hang") into one attempt. Other attempts finish immediately."""
        for fault in faults:
            (self.folder / fault).touch()
        self.finish()

    def begin_outage(self):
        """Makes the store unreachable for programs started from now on, until `end_outage` is called."""

        def refuse_during_the_outage(_):
            if self.is_down:
                raise ConnectionError("the store is down")

        self.is_down = True
        self.export(AWS_ENDPOINT=self.link_to_minio(refuse_during_the_outage))

    def end_outage(self):
        self.is_down = False


PROFILE = """
shop:
  outputs:
    default: {type: postgres, host: %s, port: 5432, user: shop, pass: "", dbname: postgres, schema: public}
"""
MODEL = """
{{ config(materialized="incremental", unique_key="id", post_hook="lock gate in share mode") }}
select id from incoming
{% if is_incremental() %} where id > (select max(id) from {{ this }}) {% endif %}
"""


class TestDbt(Runner):
    """While the database's gate is closed, a dbt run blocks just before it commits."""

    title = environment = "dbt"

    def prepare(self):
        super().prepare()
        self.database = Postgres(self)
        self.database.sql("create table orders as select 1 as id")
        self.database.sql("create table incoming as select generate_series(1, 3) as id")
        for host in self.hosts:
            (host.folder / "dbt_project.yml").write_text("{name: shop, profile: shop}")
            (host.folder / "profiles.yml").write_text(PROFILE % self.database.folder)
            (host.folder / "models").mkdir()
            (host.folder / "models/orders.sql").write_text(MODEL)

    def keys_after_two_runs(self):
        self.database.close_gate()
        first = self.first.start("sh", "-c", self.recipe).runs_until("its insert", self.database.clients_at_the_gate)
        second = self.second.start("sh", "-c", self.recipe)
        second.runs_until("its wait", lambda: "held by" in second.output() or self.database.clients_at_the_gate() == 2)
        self.database.open_gate()
        expect([first.code(), second.code()], [0, 0], "exit codes")
        return [int(key) for key in self.database.sql("select id from orders order by id")]

    def test_a_stopped_run_fails(self):
        self.database.close_gate()
        job = self.first.start(*shlex.split(self.recipe, comments=True))
        job.runs_until("its insert", self.database.clients_at_the_gate).terminate()
        assert job.code() != 0, "dbt exits with 0 in the middle of a model"

    @pytest.mark.parametrize("option", ["--wait 1s", "--no-wait"])
    def test_a_call_behind_a_run_that_hangs_gives_up(self, option):
        self.change_recipe("--wait 1h", option)
        self.database.close_gate()
        self.first.start("sh", "-c", self.recipe).runs_until("its insert", self.database.clients_at_the_gate)
        expect(self.second.start("sh", "-c", self.recipe).code(), 75, "the exit code")

    def test_two_runs_insert_each_key_once(self):
        expect(self.keys_after_two_runs(), [1, 2, 3], "keys")

    def test_control_without_leaselock(self):
        self.change_recipe("leaselock .* -- ")
        expect(self.keys_after_two_runs(), [1, 2, 2, 3, 3], "keys")


#: The line that the recipe's header says to add to tasks.py.
[BEAT_SETTINGS] = re.findall(r"(?m)^# +(app\..*\n)", (ROOT / "docs/recipes/celery-beat.sh").read_text())
BEAT = """
import os, time
from celery import Celery, schedules, signals
from shop import note

app = Celery()
app.conf.beat_schedule = {"load": {"task": "load", "schedule": schedules.crontab()}}

@signals.after_task_publish.connect
def sent(**_):
    note("minutes", time.time() // 60)
    os.write(1, b"task sent\\n")
"""


class TestBeat(Runner):
    """A task is due every minute."""

    title, environment = "Celery beat", "Celery"

    def prepare(self):
        super().prepare()
        self.start_redis()
        self.write("tasks.py", BEAT + BEAT_SETTINGS)

    def start(self, host):
        return host.start(*shlex.split(self.recipe, comments=True))

    def await_a_task(self, job):
        return job.runs_until("a task", lambda: "task sent" in job.output())

    def has_repeated(self):
        minutes = self.notes("minutes")
        return len(set(minutes)) < len(minutes)

    def lead_in_turns(self):
        for host in (self.first, self.second, self.first):
            job = self.await_a_task(self.start(host))
            job.terminate()
            job.code()

    def test_takeover_from_a_dead_host(self):
        leader = self.await_a_task(self.start(self.first))
        candidate = self.start(self.second)
        self.await_notes(leader, "minutes", 2)
        assert "task sent" not in candidate.output(), "both hosts run beat"
        self.first.die()
        self.await_a_task(candidate)
        assert not self.has_repeated()

    def test_a_leader_that_cannot_reach_the_broker_leads_until_it_is_stopped(self):
        command = shlex.split(self.recipe, comments=True)
        leader = self.first.start(*command, CELERY_BROKER_URL=f"redis+socket://{self.folder}/missing")
        leader.runs_until("its first attempt", lambda: "Connection error" in leader.output())
        candidate = self.start(self.second)
        leader.runs_until("more attempts", lambda: leader.output().count("Connection error") >= 5)
        assert "task sent" not in candidate.output(), "both hosts run beat"
        leader.terminate()
        self.await_a_task(candidate)

    def test_a_returning_leader_repeats_nothing(self):
        self.lead_in_turns()
        assert not self.has_repeated()

    def test_control_with_a_schedule_file(self):
        self.change_recipe("--scheduler .*")
        # Repeat, because after a slow start a host may no longer be in the same minute as the other host.
        wait_for("a repeated task", lambda: self.lead_in_turns() or self.has_repeated())

    def test_control_without_leaselock(self):
        self.change_recipe("leaselock .* -- ")
        self.start(self.first)
        self.start(self.second).runs_until("a repeated task", self.has_repeated)


BEAT_IN_BERLIN = """
import os
from celery import Celery, schedules, signals
from shop import note

app = Celery()
app.config_from_object({"CELERY_TIMEZONE": "Europe/Berlin"}, namespace="CELERY")
app.conf.beat_schedule = {
    "load": {"task": "load", "schedule": schedules.crontab(hour=2, minute=30)},
    "tick": {"task": "tick", "schedule": 1},
}
loads = 0

@signals.after_task_publish.connect
def sent(sender, **_):
    global loads
    note(f"{sender}s", "sent")
    if sender == "load":
        loads += 1
    if loads == 3:
        os._exit(1)  # Three copies prove the fault, and thousands would only slow the other tests down.
"""
#: The second occurrence of 02:10 in Berlin. The date is in the past, so all time zone databases agree on it.
IN_THE_REPEATED_HOUR = datetime(2024, 10, 27, 1, 10, tzinfo=UTC)


class BeatWithAShiftedClock(Runner):
    title, environment = "Celery beat", "Celery"

    def prepare(self):
        super().prepare()
        self.start_redis()
        self.clock = ShiftedClock(self.folder / "clock")
        # Shift only Celery's clock, because MinIO would reject requests with the shifted date.
        variables = shlex.join(f"{name}={value}" for name, value in self.clock.environment.items())
        self.change_recipe("celery -A", f"env {variables} celery -A")

    def start_beat(self, tasks, at):
        self.write("tasks.py", tasks)
        self.clock.skip(at - datetime.now(UTC))
        return self.first.start(*shlex.split(self.recipe, comments=True))


class TestBeatWhenClocksGoBack(BeatWithAShiftedClock):
    """The app uses Berlin time and has a task at 02:30. A second task ticks to show that beat is running."""

    def loads_after_more_ticks(self, beat):
        self.await_notes(beat, "ticks", len(self.notes("ticks")) + 3)
        return len(self.notes("loads"))

    def test_the_task_is_sent_once(self):
        beat = self.start_beat(BEAT_IN_BERLIN + BEAT_SETTINGS, at=IN_THE_REPEATED_HOUR)
        expect(self.loads_after_more_ticks(beat), 0, "copies before the task is due")
        self.clock.skip(timedelta(minutes=80))  # Advance to 02:30 UTC.
        self.await_notes(beat, "loads", 1)
        expect(self.loads_after_more_ticks(beat), 1, "copies after the task was due")

    def test_control_in_the_local_zone(self):
        self.await_notes(self.start_beat(BEAT_IN_BERLIN, at=IN_THE_REPEATED_HOUR), "loads", 3)


#: Beat runs the task itself, so only one process needs the shifted clock. It uses an in-memory store, because MinIO
#: would reject its requests.
HOURLY_BEAT = """
import time
import leaselock
from celery import Celery, schedules
from shop import note

app = Celery()
app.conf.task_always_eager = True
app.conf.beat_schedule = {
    "load": {"task": "tasks.load", "schedule": schedules.crontab(minute=0)},
    "tick": {"task": "tasks.tick", "schedule": 1},
}
nightly = leaselock.open("memory:///").once_per("nightly", "30 2 * * *", timezone="Europe/Berlin")

@app.task
def load():
    nightly.run(lambda: note("runs", time.gmtime().tm_hour))
    note("calls", time.gmtime().tm_hour)

@app.task
def tick():
    note("ticks", "sent")
"""


class TestBeatOnALocalClock(BeatWithAShiftedClock):
    """Beat sends a task every hour, and `once_per` lets the work run at 02:30 Berlin time."""

    def hours_with_work(self, night):
        """Returns which of the UTC hours 23, 0, 1, 2 and 3 the work ran in."""
        beat = self.start_beat(HOURLY_BEAT + BEAT_SETTINGS, at=night - timedelta(minutes=110))
        self.await_notes(beat, "ticks", 1)
        for calls in range(1, 6):
            self.clock.skip(timedelta(hours=1))
            self.await_notes(beat, "calls", calls)
        expect(self.notes("calls"), ["23", "0", "1", "2", "3"], "hours with a call")
        return [int(hour) for hour in self.notes("runs")]

    # On each night, the 23:00 call also runs the work, because it's the first call in the previous day's period.

    def test_an_ordinary_night(self):
        expect(self.hours_with_work(datetime(2024, 1, 15, tzinfo=UTC)), [23, 2], "hours with work")

    def test_the_night_without_that_time(self):
        expect(self.hours_with_work(datetime(2024, 3, 31, tzinfo=UTC)), [23, 1], "hours with work")

    def test_the_night_that_has_that_time_twice(self):
        expect(self.hours_with_work(datetime(2024, 10, 27, tzinfo=UTC)), [23, 1], "hours with work")


class Queue(Runner):
    """Tests that a task queue's recipe must pass. A subclass defines:

    tasks                   source of a module that logs deliveries and results
    retries                 a pattern matching the part of the recipe that enables retries
    task_id                 an expression for the queue's id of the running task
    enqueue(day)            sends a new task
    start_worker(host)      starts a worker and returns its job
    overlook(worker)        makes the queue give up on a task that is still running
    has_given_up()          whether the task has failed and won't be redelivered
    """

    def prepare(self):
        super().prepare()
        self.start_redis()
        self.write("tasks.py", self.tasks)

    def deliver(self):
        self.write("recipe.py", self.recipe)
        self.enqueue("monday")
        return self.start_worker(self.first)

    def deliver_twice(self, interrupt):
        interrupt(self.await_notes(self.deliver(), "runs", 1))
        return self.await_notes(self.start_worker(self.second), "deliveries", 2)

    def test_two_deliveries_work_once(self):
        worker = self.deliver_twice(self.overlook)
        self.finish()
        self.await_notes(worker, "results", 2)
        expect(self.notes("runs"), ["first"], "runs")
        self.enqueue("tuesday")
        self.await_notes(worker, "runs", 2)

    def test_control_without_leaselock(self):
        self.change_recipe(r"store\.once.*", "load_orders(day)")
        self.await_notes(self.deliver_twice(self.overlook), "runs", 2)

    def test_control_with_a_lock(self):
        self.change_recipe(r"store\.once(.*)\.run.*", r"with store.lock\1: load_orders(day)")
        worker = self.deliver_twice(self.overlook)
        self.finish()
        self.await_notes(worker, "runs", 2)

    def runs_of_a_task_that_is_sent_twice(self):
        self.finish()
        worker = self.deliver()
        self.enqueue("monday")
        self.await_notes(worker, "results", 2)
        return len(self.notes("runs"))

    def test_a_task_that_is_sent_twice_works_once(self):
        expect(self.runs_of_a_task_that_is_sent_twice(), 1, "runs")

    def test_control_with_the_id_of_the_queue(self):
        self.change_recipe("{day}", f"{{{self.task_id}}}")
        expect(self.runs_of_a_task_that_is_sent_twice(), 2, "runs")

    def test_takeover_from_a_dead_host(self):
        worker = self.deliver_twice(lambda _: self.first.die())
        self.finish()
        self.await_notes(worker, "results", 1)
        expect(self.notes("runs"), ["first", "second"], "runs")

    def test_a_waiting_duplicate_takes_over(self):
        worker = self.deliver_twice(self.overlook)
        self.first.die()
        self.finish()
        self.await_notes(worker, "results", 1)
        expect(self.notes("loads"), ["second"], "loads")

    def test_control_with_a_duplicate_that_does_not_wait(self):
        self.change_recipe(r"\)\.run", ", timeout=0).run")
        worker = self.deliver_twice(self.overlook)
        worker.runs_until("the end of the retries", self.has_given_up)
        self.first.die()
        self.expect_a_lost_task(worker, runs=1)

    def deliver_with_a_fault(self, fault):
        self.plan_faults(fault)
        return self.deliver()

    def deliver_in_an_outage(self):
        self.finish()
        self.begin_outage()
        worker = self.deliver()
        worker.runs_until("a failed attempt", lambda: "Unavailable" in worker.output())
        self.end_outage()
        return worker

    def expect_one_load(self, worker, runs):
        self.await_notes(worker, "results", 1)
        expect((len(self.notes("runs")), len(self.notes("loads"))), (runs, 1), "runs and loads")

    def expect_a_lost_task(self, worker, runs):
        worker.runs_until("the end of the task", self.has_given_up)
        expect((len(self.notes("runs")), len(self.notes("loads"))), (runs, 0), "runs and loads")

    def test_retry_after_an_exception(self):
        self.expect_one_load(self.deliver_with_a_fault("exception"), runs=2)

    def test_retry_after_a_kill(self):
        self.expect_one_load(self.deliver_with_a_fault("kill"), runs=2)

    def test_retry_after_an_outage(self):
        self.expect_one_load(self.deliver_in_an_outage(), runs=1)

    def test_control_without_retries_after_an_exception(self):
        self.change_recipe(self.retries)
        self.expect_a_lost_task(self.deliver_with_a_fault("exception"), runs=1)

    def test_control_without_retries_after_a_kill(self):
        self.change_recipe(self.retries)
        self.expect_a_lost_task(self.deliver_with_a_fault("kill"), runs=1)

    def test_control_without_retries_after_an_outage(self):
        self.change_recipe(self.retries)
        self.expect_a_lost_task(self.deliver_in_an_outage(), runs=0)


CELERY = """
import os, recipe
from celery import Celery, signals
from shop import note

app = Celery()
app.conf.broker_transport_options = {
    "visibility_timeout": int(os.environ.get("VISIBILITY_TIMEOUT", 3600)),
    "unacked_restore_interval": 2,
    "unacked_restore_throttle": 1,
    "unacked_mutex_expire": 10,
}
app.conf.task_annotations = {"*": {"default_retry_delay": 0}}
signals.task_prerun.connect(lambda task_id, **_: note("deliveries", task_id), weak=False)
signals.task_success.connect(lambda result, **_: note("results", result), weak=False)
signals.task_failure.connect(lambda task_id, **_: note("failures", task_id), weak=False)
"""


class TestCelery(Queue):
    title = environment = "Celery"
    tasks = CELERY
    retries = r", reject_on_worker_lost=.*,\)"
    task_id = "load.request.id"

    def enqueue(self, day):
        self.second.run("celery", "-A", "tasks", "call", "recipe.load", f'--args=["{day}"]')

    def start_worker(self, host):
        options = ["--concurrency=1", "--prefetch-multiplier=1", "--loglevel=info", "--hostname", host.folder.name]
        return host.start("celery", "-A", "tasks", "worker", *options)

    def deliver_twice(self, interrupt):
        # Shorten the timeout only here. In the other tests, a redelivery could be mistaken for a retry.
        self.export(VISIBILITY_TIMEOUT="3")
        return super().deliver_twice(interrupt)

    def overlook(self, worker):
        """Does nothing, because the visibility timeout expires by itself."""

    def has_given_up(self):
        return self.notes("failures") and not self.redis_has("celery", "unacked")

    def test_retry_after_a_soft_time_limit(self):
        self.change_recipe("acks_late=True", r"\g<0>, soft_time_limit=20, time_limit=60")
        self.expect_one_load(self.deliver_with_a_fault("hang"), runs=2)

    def test_control_with_only_a_hard_time_limit(self):
        self.change_recipe("acks_late=True", r"\g<0>, time_limit=20")
        self.expect_a_lost_task(self.deliver_with_a_fault("hang"), runs=1)


class TestAirflow(Runner):
    """Uses a real scheduler, because `DAG.test` would run the task in-process, and the fault kills that process."""

    title = environment = "Airflow"

    def trigger(self):
        """Triggers a DAG run, and returns the scheduler's job."""
        # The shorter timeout is still longer than a killed attempt's lease.
        self.change_recipe("timeout=600", "timeout=60")
        self.change_recipe('"@daily"', "None")
        (self.folder / "dags").mkdir()
        (self.folder / "dags/recipe.py").write_text(self.recipe)
        with socket.create_server(("127.0.0.1", 0)) as unused:
            port = unused.getsockname()[1]
        self.export(
            AIRFLOW__CORE__DAGS_ARE_PAUSED_AT_CREATION="false",
            AIRFLOW__CORE__DAGS_FOLDER=str(self.folder / "dags"),
            AIRFLOW__CORE__DEFAULT_TASK_RETRY_DELAY="1",
            AIRFLOW__CORE__EXECUTION_API_SERVER_URL=f"http://127.0.0.1:{port}/execution/",
            AIRFLOW__CORE__LOAD_EXAMPLES="false",
            AIRFLOW__CORE__PARALLELISM="1",
            # On a busy host, the default timeouts would use up attempts.
            AIRFLOW__CORE__DAGBAG_IMPORT_TIMEOUT="300",
            AIRFLOW__WORKERS__EXECUTION_API_TIMEOUT="300",
            # Otherwise Airflow's process titles overwrite the environment, which `Host.die` uses to find processes.
            SPT_NOENV="1",
        )
        self.first.run("airflow", "db", "migrate")
        self.first.run("airflow", "dags", "reserialize")
        self.first.run("airflow", "dags", "trigger", "nightly")
        api = self.first.start("airflow", "api-server", "--apps", "execution", "--host", "127.0.0.1", "--port", port)
        api.runs_until("its start", lambda: "Uvicorn running" in api.output())
        return self.first.start("airflow", "scheduler", "--skip-serve-logs")

    def has_logged(self, text):
        return any(text in log.read_text() for log in self.first.folder.glob("airflow/logs/dag_id=*/**/*.log"))

    def await_the_end(self, scheduler, state):
        scheduler.runs_until("the end of the run", lambda: "DagRun Finished" in scheduler.output())
        expect(re.search(r"DagRun Finished.*? state=(\w+)", scheduler.output())[1], state, "the state of the run")

    def test_retries_after_an_outage_an_exception_and_a_kill(self):
        self.plan_faults("exception", "kill")
        self.begin_outage()
        scheduler = self.trigger().runs_until("a failed attempt", lambda: self.has_logged("Unavailable"))
        self.end_outage()
        self.await_the_end(scheduler, "success")
        expect((len(self.notes("runs")), len(self.notes("loads"))), (3, 1), "runs and loads")

    def test_control_without_retries(self):
        self.change_recipe("retries=3")
        self.plan_faults("kill")
        self.await_the_end(self.trigger(), "failed")
        expect((len(self.notes("runs")), len(self.notes("loads"))), (1, 0), "runs and loads")


class Scheduled(Runner):
    """Each host runs its own scheduler. A subclass defines the `script` that starts a run."""

    def prepare(self):
        super().prepare()
        self.export(DAGSTER_DISABLE_TELEMETRY="1")

    def start_a_run(self, script, until="runs"):
        self.write("recipe.py", self.recipe)
        return self.await_notes(self.first.start("python", "-c", script), until, 1)

    def expect_a_rival_to_be_refused(self):
        rival = self.second.start("leaselock", "run", "-n", "etl/orders", "--", "true")
        expect(rival.code(), 75, "the exit code of a rival")

    def expect_a_rival_to_get_in(self, run):
        self.second.run("leaselock", "run", "etl/orders", "--", "true")
        expect(run.poll(), None, "the exit code of the run beside the rival")


class Scheduler(Scheduled):
    """Tests that each scheduler's first recipe must pass."""

    def start_two_runs(self):
        self.start_a_run(self.script)
        return self.second.start("python", "-c", self.script)

    def has_a_waiter(self):
        return b"wanted_since" in self.request("GET", "locks/etl/orders.lock")

    def test_a_run_waits_and_takes_over_from_a_dead_host(self):
        second = self.start_two_runs().runs_until("its wait", self.has_a_waiter)
        expect(self.notes("runs"), ["first"], "runs")
        self.first.die()
        self.finish()
        expect(second.code(), 0, "the exit code")
        expect(self.notes("runs"), ["first", "second"], "runs")

    def test_control_without_leaselock(self):
        self.change_recipe("with leaselock.*", "if True:")
        self.await_notes(self.start_two_runs(), "runs", 2)


#: Uses an I/O manager whose write blocks until the file `written` exists, and fails if that file isn't empty.
DAGSTER_WITH_SLOW_WRITES = """
import time, dagster, recipe
from shop import SITE, note

class Slow(dagster.IOManager):
    def handle_output(self, context, rows):
        note("writes", rows)
        while not (SITE / "written").exists():
            time.sleep(0.1)
        assert not (SITE / "written").read_text()

    def load_input(self, context):
        raise NotImplementedError

result = dagster.materialize([recipe.orders], resources={"io_manager": Slow()}, raise_on_error=False)
note("results", result.success)
time.sleep(3600)  # An exit would release the lock in any case.
"""


class TestDagster(Scheduler):
    title = environment = "Dagster"
    script = "import dagster, recipe; dagster.materialize([recipe.orders])"

    def start_a_write(self):
        self.finish()
        return self.start_a_run(DAGSTER_WITH_SLOW_WRITES, until="writes")

    def expect_the_lock_to_last_for_the_write(self, error):
        run = self.start_a_write()
        self.expect_a_rival_to_be_refused()
        (self.folder / "error").write_text(error)
        (self.folder / "error").rename(self.folder / "written")
        self.await_notes(run, "results", 1)
        expect(self.notes("results"), [str(not error)], "the success of the run")
        self.expect_a_rival_to_get_in(run)

    def test_the_lock_covers_the_io_manager(self):
        self.expect_the_lock_to_last_for_the_write(error="")

    def test_a_failed_write_releases_the_lock(self):
        self.expect_the_lock_to_last_for_the_write(error="disk full")

    def test_a_run_that_has_lost_the_lock_writes_nothing(self):
        # Make the run notice the loss at once, instead of at its next renewal.
        notice = r"\g<0>\1with contextlib.suppress(leaselock.Lost): guard.confirm()\n"
        self.change_recipe(r"( +)rows = .*\n", notice)
        self.recipe = f"import contextlib\n{self.recipe}"
        (self.folder / "written").touch()
        run = self.start_a_run(DAGSTER_WITH_SLOW_WRITES)
        self.second.run("leaselock", "break", "--force", "--now", "etl/orders")
        self.finish()
        self.await_notes(run, "results", 1)
        expect([self.notes("results"), self.notes("writes")], [["False"], []], "the run's success, and its writes")

    def test_control_with_return(self):
        self.change_recipe("yield ", "return ")
        self.expect_a_rival_to_get_in(self.start_a_write())
