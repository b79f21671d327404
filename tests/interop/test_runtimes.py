"""Tests the documentation's examples in the real runtimes.

Lambda's durable functions run in AWS's local runner. Every runtime listens only on the loopback interface.

`./test runtimes` installs the programs and starts MinIO.
"""

import contextlib
import ipaddress
import json
import os
import queue
import re
import shutil
import socket
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import psutil

from checks import LEASELOCK, ROOT, changed, expect, lines, wait_for
from recipe_packages import code_of
from two_hosts import ENDPOINT, MINIO, TwoHosts

EXAMPLES = {title: code_of(title) for title in ["Dask", "Ray", "Spark", "Temporal"]}
EXAMPLES["Durable"] = (ROOT / "docs/recipes/durable_function.py").read_text()

SHOP = '''
import time
from pathlib import Path

SITE = Path(__file__).parent.parent

def load_orders(day):
    """Notes the run, and works for as long as the file `hold` exists. It fails if the file `broken-DAY` does."""
    with open(SITE / "runs", "a") as file:
        file.write(f"{day}\\n")
    while (SITE / "hold").exists():
        time.sleep(0.1)
    if (SITE / f"broken-{day}").exists():
        raise ConnectionError("the shop is down")
    return f"loaded {day}"

def migrate(event):
    load_orders("migrate")

def deploy(event):
    load_orders("deploy")
'''


class Link:
    """Records which days each connection has made requests for."""

    #: While this is set, every request fails by having its connection closed.
    is_down = False

    def __init__(self):
        self.days_by_connection = {}

    def carry(self, data):
        if self.is_down:
            raise ConnectionError("the link is down")
        # Each connection is handled on its own thread.
        days = self.days_by_connection.setdefault(threading.current_thread(), set())
        days.update(re.findall(rb"/orders/(day-\d+)", data))


class JsonHandler(BaseHTTPRequestHandler):
    def reply(self, status, body, headers=None):
        text = json.dumps(body).encode()
        # The test may have killed the client.
        with contextlib.suppress(OSError):
            self.send_response(status)
            for name, value in {"Content-Length": len(text), **(headers or {})}.items():
                self.send_header(name, str(value))
            self.end_headers()
            self.wfile.write(text)

    def log_message(self, *_):
        pass


class CredentialAgent(JsonHandler):
    """Serves MinIO's credentials, like a container's credential agent."""

    def do_GET(self):
        self.server.fetches.append(self.path)
        keys = {"AccessKeyId": MINIO["aws_access_key_id"], "SecretAccessKey": MINIO["aws_secret_access_key"]}
        self.reply(200, {**keys, "Token": "", "Expiration": "2100-01-01T00:00:00Z"})


class Runtime(TwoHosts):
    """A subclass sets `title` to its example's key in `EXAMPLES`. The example is installed as the module `example`."""

    def prepare(self):
        self.project = self.folder / "project"
        shutil.copytree(ROOT / "python/leaselock", self.project / "leaselock")
        (self.project / "leaselock/_leaselock.abi3.so").symlink_to(LEASELOCK.with_name("lib_leaselock.so"))
        (self.project / "shop.py").write_text(SHOP)
        (self.project / "example.py").write_text(EXAMPLES[self.title].replace("s3://lake", f"s3://{self.bucket}"))

        self.link = Link()
        self.export(
            PATH=f"{ROOT}/target/runtimes/bin:{self.first.env['PATH']}",
            PYTHONPATH=str(self.project),
            PYTHONUNBUFFERED="1",
            AWS_ENDPOINT=self.link_to_minio(self.link.carry),
            # Nothing listens on this port, so a runtime can't send telemetry or probe for a cloud.
            http_proxy="http://127.0.0.1:9",
            https_proxy="http://127.0.0.1:9",
            no_proxy="127.0.0.1,localhost",
        )
        # The page recommends running this when deploying.
        self.first.run("leaselock", "doctor")

    def serve(self, server):
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.site.enter_context(server)
        self.site.callback(server.shutdown)
        return server

    def runs(self):
        return lines(self.folder / "runs")

    def show(self, name):
        """Returns a lock's record, bypassing the link."""
        return json.loads(self.second.run("leaselock", "show", "--json", name, AWS_ENDPOINT=ENDPOINT))


#: Runs one execution. After each attempt of a step, it asks the test whether to deliver the result to the engine. The
#: environment variables LATE_STEP and KILLED_STEP name a step whose first attempt runs late or is killed.
DURABLE_DRIVER = """
import json, os, signal, sys, threading, time, urllib.request
import leaselock
from aws_durable_execution_sdk_python import DurableContext
from aws_durable_execution_sdk_python_testing.runner import DurableFunctionTestRunner
import example
from shop import SITE

def tell_test(*message):
    with urllib.request.urlopen(sys.argv[1], json.dumps(message).encode()) as answer:
        return json.load(answer)

def run_late(function, step_context):
    while not (SITE / "wake").exists():
        time.sleep(0.1)
    try:
        print("the late attempt has got", function(step_context))
    finally:
        (SITE / "woken").touch()

def run_until_killed(function, step_context):
    # The engine shares our process, so the attempt needs one of its own. It dies when it has just detached the lease.
    if child := os.fork():
        os.waitpid(child, 0)
        return
    detach = leaselock.Guard.detach
    def detach_and_die(guard):
        detach(guard)
        (SITE / "killed").touch()
        os.kill(os.getpid(), signal.SIGKILL)
    leaselock.Guard.detach = detach_and_die
    function(step_context)

def step_under_test(context, function, name):
    def attempt(step_context):
        if step_context.attempt == 1 and name == os.environ.get("LATE_STEP"):
            threading.Thread(target=run_late, args=[function, step_context], daemon=True).start()
            raise TimeoutError("the engine has given the attempt up")
        if step_context.attempt == 1 and name == os.environ.get("KILLED_STEP"):
            run_until_killed(function, step_context)
            raise ChildProcessError("the attempt was killed")
        try:
            result = function(step_context)
        except leaselock.Unavailable:
            (SITE / f"failed-{name}").touch()
            raise
        if tell_test("step", name, step_context.attempt) == "lose":
            raise ConnectionError("the answer was lost")
        return result
    return step(context, attempt, name=name)

step, DurableContext.step = DurableContext.step, step_under_test
with DurableFunctionTestRunner(handler=example.handler, poll_interval=0.1, execution_timeout=3600) as runner:
    result = runner.run(input="{}")
tell_test("end", result.status.name, result.error and result.error.message)
"""


class DriverApi(JsonHandler):
    def do_POST(self):
        self.server.messages.put(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
        self.reply(200, self.server.answers.get())


class Execution:
    """One execution of the example's durable function. It pauses each time a step's code returns."""

    def __init__(self, test, host, **variables):
        self.api = test.serve(ThreadingHTTPServer(("127.0.0.1", 0), DriverApi))
        self.api.messages, self.api.answers = queue.Queue(), queue.Queue()
        url = f"http://127.0.0.1:{self.api.server_port}"
        self.process = host.start("python", test.project / "driver.py", url, **variables)

    def next_message(self):
        self.process.runs_until("its next step", lambda: not self.api.messages.empty())
        return self.api.messages.get()

    def expect_step(self, name, attempt=1):
        expect(self.next_message(), ["step", name, attempt], "the next step")

    def go_on(self):
        self.api.answers.put("keep")

    def lose_answer(self):
        self.api.answers.put("lose")

    def pass_steps(self, *names):
        for name in names:
            self.expect_step(name)
            self.go_on()

    def expect_end(self, status, error=""):
        message = self.next_message()
        expect(message[:2], ["end", status], f"the end, of which the driver says {message}")
        assert error in (message[2] or ""), f"the execution has failed for another reason: {message}"
        self.go_on()


#: A version of the first step that doesn't use `once`, and instead releases any leases left by earlier attempts.
ACQUIRE_ANEW = """
        for earlier in lock.inspect()["holders"]:
            lock.release_detached(earlier["id"])
        return lock.acquire(timeout=0).detach()["holder"]
"""


class TestDurable(Runtime):
    title, lock = "Durable", "deploy/production"

    def prepare(self):
        super().prepare()
        (self.project / "driver.py").write_text(DURABLE_DRIVER)

    def change_example(self, pattern, replacement):
        example = self.project / "example.py"
        text, changes = re.subn(pattern, replacement, example.read_text())
        expect(changes, 1, f"matches of {pattern} in the example")
        example.write_text(text)

    def holders(self):
        return [holder["id"] for holder in self.show(self.lock)["holders"]]

    def test_lock_keeps_a_rival_out_although_each_step_is_repeated(self):
        execution = Execution(self, self.first)
        for name in ["acquire", "migrate", "deploy"]:
            execution.expect_step(name)
            before = self.holders()
            Execution(self, self.second).expect_end("FAILED", "is held by")
            execution.lose_answer()
            execution.expect_step(name, attempt=2)
            expect(self.holders(), before, f"the lease after the second attempt of {name}")
            execution.go_on()
        expect(self.runs(), ["migrate", "migrate", "deploy", "deploy"], "the runs")

        # The rival acquires the lock between the two release attempts, and must keep it.
        execution.expect_step("release")
        rival = Execution(self, self.second)
        rival.expect_step("acquire")
        execution.lose_answer()
        execution.expect_step("release", attempt=2)
        execution.go_on()
        execution.expect_end("SUCCEEDED")

        rival.go_on()
        rival.pass_steps("migrate", "deploy", "release")
        rival.expect_end("SUCCEEDED")
        expect(self.show(self.lock)["state"], "free", "the lock")

    def test_control_with_a_key_that_executions_share(self):
        self.change_example("{execution}", "shared")
        Execution(self, self.first).expect_step("acquire")
        Execution(self, self.second).pass_steps("acquire", "migrate")
        expect(self.runs(), ["migrate"], "the work of a rival that has taken the lease")

    def wake_a_late_attempt_beside_a_rival(self):
        """Delays the first attempt of `acquire` until `migrate` runs. Returns the execution and a waiting rival."""
        execution = Execution(self, self.first, LATE_STEP="acquire")
        execution.expect_step("acquire", attempt=2)
        (self.folder / "hold").touch()
        execution.go_on()
        execution.process.runs_until("the migration", self.runs)

        # With --fair, the rival gets the lock as soon as it's released, before the late attempt can reacquire it.
        rival = self.second.start("leaselock", "run", "--fair", self.lock, "--", "sh", "-c", "echo rival >>../runs")
        rival.runs_until("its wait", lambda: self.show(self.lock)["waiters"])
        (self.folder / "wake").touch()
        execution.process.runs_until("the end of the late attempt", (self.folder / "woken").exists)
        return execution, rival

    def test_late_first_attempt_lets_no_rival_in(self):
        execution, rival = self.wake_a_late_attempt_beside_a_rival()
        expect(re.findall("the late attempt has got (.*)", execution.process.output()), self.holders(), "its lease")
        (self.folder / "hold").unlink()
        execution.pass_steps("migrate", "deploy", "release")
        execution.expect_end("SUCCEEDED")
        expect((rival.code(), self.runs()), (0, ["migrate", "deploy", "rival"]), "the rival's exit code, and the runs")

    def test_control_with_a_late_first_attempt_that_acquires_anew(self):
        self.change_example(r"\n +once = .*\n.*\n", ACQUIRE_ANEW)
        _, rival = self.wake_a_late_attempt_beside_a_rival()
        expect((rival.code(), self.runs()), (0, ["migrate", "rival"]), "the work of a rival during the migration")

    def test_step_that_is_killed_keeps_the_lock(self):
        execution = Execution(self, self.first, KILLED_STEP="migrate")
        execution.pass_steps("acquire")
        execution.expect_step("migrate", attempt=2)
        assert (self.folder / "killed").exists(), "no attempt was killed"
        execution.go_on()
        execution.pass_steps("deploy", "release")
        execution.expect_end("SUCCEEDED")
        expect(self.runs(), ["migrate", "deploy"], "the runs")

    def test_kill_before_the_lease_is_recorded_blocks_the_lock_and_fails_the_execution(self):
        Execution(self, self.first, KILLED_STEP="acquire").expect_end("FAILED", "is held by")
        expect((len(self.holders()), self.runs()), (1, []), "the holders and the runs")

    def test_steps_are_retried_after_an_outage(self):
        def end_the_outage_after_a_failure_of(name):
            execution.process.runs_until(f"a failure of {name}", (self.folder / f"failed-{name}").exists)
            self.link.is_down = False
            execution.expect_step(name, attempt=2)

        self.link.is_down = True
        execution = Execution(self, self.first)
        end_the_outage_after_a_failure_of("acquire")
        self.link.is_down = True
        execution.go_on()
        end_the_outage_after_a_failure_of("migrate")
        execution.go_on()
        execution.pass_steps("deploy", "release")
        execution.expect_end("SUCCEEDED")
        expect(self.runs(), ["migrate", "deploy"], "the runs")

    def test_work_that_fails_once_keeps_the_lock(self):
        (self.folder / "broken-deploy").touch()
        # Make the first attempt remove the cause of its own failure.
        shop = self.project / "shop.py"
        shop.write_text(SHOP.replace("        raise", '        (SITE / "broken-deploy").unlink()\n        raise'))

        execution = Execution(self, self.first)
        execution.pass_steps("acquire", "migrate")
        execution.expect_step("deploy", attempt=2)
        execution.go_on()
        execution.pass_steps("release")
        execution.expect_end("SUCCEEDED")
        expect(self.runs(), ["migrate", "deploy", "deploy"], "the runs")

    def test_work_that_keeps_failing_frees_the_lock_and_warns_the_next_holder(self):
        (self.folder / "broken-deploy").touch()
        execution = Execution(self, self.first)
        execution.pass_steps("acquire", "migrate")
        execution.expect_step("give-up")
        execution.lose_answer()
        execution.expect_step("give-up", attempt=2)
        execution.go_on()

        execution.expect_end("FAILED", "the shop is down")
        previous = self.second.run("leaselock", "run", "--no-wait", self.lock, "--", "printenv", "LEASELOCK_PREVIOUS")
        expect(previous.split()[-1], "failed", "the end of the hold")

    def test_lock_that_is_lost_during_the_last_work_fails_the_execution(self):
        execution = Execution(self, self.first)
        execution.pass_steps("acquire")
        execution.expect_step("migrate")
        (self.folder / "hold").touch()
        execution.go_on()
        execution.process.runs_until("the deployment", lambda: "deploy" in self.runs())
        self.second.run("leaselock", "break", "--force", self.lock)
        (self.folder / "hold").unlink()

        execution.pass_steps("give-up")
        execution.expect_end("FAILED", " is lost: ")
        expect(self.runs(), ["migrate", "deploy"], "the runs")

    def test_release_that_keeps_failing_does_not_fail_finished_work(self):
        execution = Execution(self, self.first)
        execution.pass_steps("acquire", "migrate", "deploy")
        # The SDK makes six attempts by default.
        for attempt in range(1, 7):
            execution.expect_step("release", attempt)
            execution.lose_answer()
        execution.expect_end("SUCCEEDED")


class Batch(Runtime):
    """A subclass defines `driver`, a program that loads `DAYS` and passes the results to `report`."""

    days = [f"day-{number}" for number in range(4) for _ in range(2)]

    def start_driver(self, **variables):
        preamble = (
            f"import json, pathlib\nimport example\nDAYS = {self.days!r}\n"
            f"def report(results): pathlib.Path({str(self.folder / 'results')!r}).write_text(json.dumps(results))\n"
        )
        (self.project / "driver.py").write_text(preamble + self.driver)
        return self.first.start("python", self.project / "driver.py", **variables)

    def run_driver(self, **variables):
        (self.folder / "hold").touch()
        job = self.start_driver(**variables)
        job.runs_until("the first task", self.runs)
        self.expect_loopback_only()
        (self.folder / "hold").unlink()

        expect(job.code(), 0, "the exit code of the driver")
        expect(json.loads((self.folder / "results").read_text()), [f"loaded {day}" for day in self.days], "the results")
        expect(sorted(self.runs()), sorted(set(self.days)), "the runs")

    def expect_loopback_only(self):
        addresses = []
        for process in self.first.processes() | self.second.processes():
            with contextlib.suppress(psutil.NoSuchProcess):
                sockets = process.net_connections("tcp")
                addresses += [each.laddr.ip for each in sockets if each.status == psutil.CONN_LISTEN]
        assert addresses, "the runtime listens nowhere, so this check sees nothing"
        exposed = [ip for ip in addresses if not ipaddress.ip_address(ip.removeprefix("::ffff:")).is_loopback]
        expect(exposed, [], "the addresses beyond the loopback interface")


class TestDask(Batch):
    title = "Dask"
    days = [f"day-{number}" for number in range(200)]
    driver = """
from distributed import Client, LocalCluster

if __name__ == "__main__":
    cluster = LocalCluster(n_workers=2, threads_per_worker=3, host="127.0.0.1", dashboard_address="127.0.0.1:0")
    with cluster, Client(cluster) as client:
        report(example.load_all(client, DAYS))
"""

    def run_and_count(self):
        """Returns the number of credential fetches, and the largest number of tasks served by one connection."""
        agent = self.serve(ThreadingHTTPServer(("127.0.0.1", 0), CredentialAgent))
        agent.fetches = []
        del self.first.env["AWS_ACCESS_KEY_ID"], self.first.env["AWS_SECRET_ACCESS_KEY"]

        self.run_driver(AWS_CONTAINER_CREDENTIALS_FULL_URI=f"http://127.0.0.1:{agent.server_port}/credentials")

        fetches = len(agent.fetches)
        most_tasks = max(len(days) for days in list(self.link.days_by_connection.values()))
        print(
            f"{len(self.days)} Dask tasks: {fetches} fetches of credentials, up to {most_tasks} tasks on a connection",
            flush=True,
        )
        return fetches, most_tasks

    def test_tasks_share_credentials_and_connections(self):
        # Counting connections would prove little, because every slow request on a busy host opens a new one. Instead,
        # assert that some connection served several tasks, which never happens in the control below.
        fetches, most_tasks = self.run_and_count()
        assert 1 <= fetches <= 4, "the tasks of a process have not shared their credentials"
        assert most_tasks > 1, "each task has made its own connections"

    def test_control_with_other_options_in_each_task(self):
        self.days = self.days[:20]  # Opening a store for every task is slow.
        example = self.project / "example.py"
        own_store = f'return leaselock.open(f"s3://{self.bucket}/locks?user_agent={{day}}").once'
        example.write_text(example.read_text().replace("return store.once", own_store))
        fetches, most_tasks = self.run_and_count()
        assert fetches >= len(self.days), "tasks with different options have shared credentials"
        expect(most_tasks, 1, "the most tasks on one connection")


class TestRay(Batch):
    title = "Ray"
    driver = """
import ray

ray.init(num_cpus=2, include_dashboard=False, object_store_memory=100 << 20)
report(example.load_all(DAYS))
ray.shutdown()
"""

    def test_repeated_tasks_run_once(self):
        # Despite its name, the first variable keeps Ray on the loopback interface on Linux too.
        self.run_driver(RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER="0", RAY_USAGE_STATS_ENABLED="0")


class TestSpark(Batch):
    title = "Spark"
    driver = """
from pyspark.sql import SparkSession

settings = {
    "spark.driver.host": "127.0.0.1",
    "spark.driver.bindAddress": "127.0.0.1",
    "spark.ui.enabled": "false",
    "spark.default.parallelism": str(len(DAYS)),
}
with SparkSession.builder.master("local[2]").config(map=settings).getOrCreate() as spark:
    report(example.load_all(spark, DAYS))
"""

    def test_repeated_tasks_run_once(self):
        self.run_driver(SPARK_LOCAL_IP="127.0.0.1", SPARK_LOCAL_DIRS=str(self.first.folder))


#: The first run blocks on the named pipe `timeout`, as it would on an unresponsive socket. A Python loop wouldn't work,
#: because Temporal would interrupt it.
SHOP_THAT_HANGS_ONCE = f"""{SHOP}
load_at_once = load_orders

def load_orders(day):
    is_first = not (SITE / "runs").exists()
    result = load_at_once(day)
    if is_first:
        raise TimeoutError((SITE / "timeout").read_text())
    return result
"""


class TestTemporal(Batch):
    title = "Temporal"
    driver = """
import asyncio, os
from concurrent.futures import ThreadPoolExecutor
from temporalio.client import Client
from temporalio.worker import Worker

async def main():
    client = await Client.connect(os.environ["TEMPORAL_ADDRESS"])
    work = {"workflows": [example.LoadDay], "activities": [example.load]}
    async with Worker(client, task_queue="shop", activity_executor=ThreadPoolExecutor(100), **work):
        runs = [
            client.execute_workflow(example.LoadDay.run, day, id=str(number), task_queue="shop")
            for number, day in enumerate(DAYS)
        ]
        report(await asyncio.gather(*runs))

asyncio.run(main())
"""

    def prepare(self):
        super().prepare()
        with socket.create_server(("127.0.0.1", 0)) as unused:
            port = unused.getsockname()[1]
        self.export(TEMPORAL_ADDRESS=f"127.0.0.1:{port}")
        server = self.second.start("temporal", "server", "start-dev", "--headless", "--ip", "127.0.0.1", "--port", port)
        describe = ["temporal", "operator", "namespace", "describe", "--namespace", "default"]
        wait_for("the server", lambda: server.poll() is not None or self.second.start(*describe).code() == 0, every=1)
        expect(server.poll(), None, "the exit code of the server")

    def test_repeated_activities_run_once(self):
        self.run_driver()

    def test_retries_wait_until_hanging_work_gives_up(self):
        def attempt():
            workflow = json.loads(self.second.run("temporal", "workflow", "describe", "-w", "0", "-o", "json"))
            return workflow["pendingActivities"][0]["attempt"]

        self.days = ["monday"]
        example = self.project / "example.py"
        example.write_text(changed(example.read_text(), "minutes=5", "seconds=15"))
        (self.project / "shop.py").write_text(SHOP_THAT_HANGS_ONCE)
        os.mkfifo(self.folder / "timeout")
        job = self.start_driver().runs_until("the first run", self.runs)

        later = attempt() + 2
        job.runs_until("two more attempts", lambda: attempt() >= later)
        expect(self.runs(), ["monday"], "the runs while the first one hangs")
        (self.folder / "timeout").write_text("the shop does not respond")
        expect((job.code(), self.runs()), (0, ["monday", "monday"]), "the exit code of the driver, and the runs")
