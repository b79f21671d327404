#!/usr/bin/env python3
"""Runs the examples of functions.md and each.md in the real runtimes: tests/interop/runtimes.py LEASELOCK [PATTERN]

`./test runtimes` installs the programs, and starts MinIO. The Python extension is in the folder of LEASELOCK.
Lambda is AWS's runtime client with a stand-in for the service. Every runtime listens on the loopback interface only.
"""

import contextlib
import ipaddress
import json
import queue
import re
import shutil
import signal
import socket
import threading
import time
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import psutil

from hosts import ENDPOINT, LEASELOCK, MINIO, ROOT, Relay, TwoHosts, expect, lines, main, wait_for

PAGES = "".join((ROOT / "docs" / name).read_text() for name in ["tasks/functions.md", "tools/each.md"])
#: The code below each heading that has some.
EXAMPLES = dict(re.findall(r"^#+ ([\w ]+)\n(?:(?!^#).)*?```python\n(.*?)```", PAGES, re.S | re.M))

SHOP = '''
import time
from pathlib import Path

import leaselock._asyncio

SITE = Path(__file__).parent.parent
# The usual 2 s are too short for a host that stalls.
leaselock._asyncio.WITHDRAWAL_TIMEOUT = 60

def load_orders(day):
    """Notes the run, and works for as long as the file `hold` exists."""
    with open(SITE / "runs", "a") as file:
        file.write(f"{day}\\n")
    while (SITE / "hold").exists():
        time.sleep(0.1)
    return f"loaded {day}"

async def fetch_orders(day):
    return load_orders(day)
'''


class SlowRelay(Relay):
    """Delays what a client sends by `delay` seconds, and notes the days about which each connection has asked."""

    delay = 0

    def __init__(self):
        super().__init__()
        self.days_by_connection = {}

    def before_sending(self, data):
        # Each connection has a thread of its own.
        days = self.days_by_connection.setdefault(threading.current_thread(), set())
        days.update(re.findall(rb"/orders/(day-\d+)", data))
        time.sleep(self.delay)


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
    """Hands out the keys of MinIO, as the agent of a container does."""

    def do_GET(self):
        self.server.fetches.append(self.path)
        keys = {"AccessKeyId": MINIO["aws_access_key_id"], "SecretAccessKey": MINIO["aws_secret_access_key"]}
        self.reply(200, {**keys, "Token": "", "Expiration": "2100-01-01T00:00:00Z"})


class Runtime(TwoHosts):
    """Each subclass has the `title` of its example, which becomes the module `example`."""

    def prepare(self):
        self.servers = []
        self.project = self.folder / "project"
        shutil.copytree(ROOT / "python/leaselock", self.project / "leaselock")
        (self.project / "leaselock/_leaselock.abi3.so").symlink_to(LEASELOCK.with_name("lib_leaselock.so"))
        (self.project / "shop.py").write_text(SHOP)
        (self.project / "example.py").write_text(EXAMPLES[self.title].replace("s3://lake", f"s3://{self.bucket}"))

        self.relay = self.serve(SlowRelay())
        self.export(
            PATH=f"{ROOT}/target/runtimes/bin:{self.first.env['PATH']}",
            PYTHONPATH=str(self.project),
            PYTHONUNBUFFERED="1",
            AWS_ENDPOINT=self.relay.url,
            # Nothing listens there, so a runtime that reports its usage or looks for a cloud reaches nobody.
            http_proxy="http://127.0.0.1:9",
            https_proxy="http://127.0.0.1:9",
            no_proxy="127.0.0.1,localhost",
        )
        # The page recommends this for a deployment.
        self.first.run("leaselock", "doctor")

    def serve(self, server):
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.servers.append(server)
        return server

    def close(self):
        super().close()
        for server in self.servers:
            server.shutdown()
            server.server_close()

    def runs(self):
        return lines(self.folder / "runs")

    def show(self, name):
        """The record of a lock, read without the delay of the relay."""
        return json.loads(self.second.run("leaselock", "show", "--json", name, AWS_ENDPOINT=ENDPOINT))


class RuntimeApi(JsonHandler):
    """The part of Lambda's Runtime API with which a runtime client fetches calls and returns their results."""

    def do_GET(self):
        event, time_limit = self.server.calls.get()
        headers = {
            "Lambda-Runtime-Aws-Request-Id": uuid.uuid4(),
            "Lambda-Runtime-Deadline-Ms": int((time.time() + time_limit) * 1000),
            "Lambda-Runtime-Invoked-Function-Arn": "arn:aws:lambda:us-east-1:000000000000:function:example",
            "Lambda-Runtime-Trace-Id": f"Root={uuid.uuid4()}",
            "Content-Type": "application/json",
        }
        self.reply(200, event, headers)

    def do_POST(self):
        result = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        # We freeze at the earliest moment, so that nothing can finish in the background.
        self.server.process.send_signal(signal.SIGSTOP)
        self.reply(202, {"status": "OK"})
        self.server.results.put(result)


class Function:
    """One instance of the example's handler in AWS's runtime client. It is frozen between its calls."""

    def __init__(self, site, host):
        self.api = site.serve(ThreadingHTTPServer(("127.0.0.1", 0), RuntimeApi))
        self.api.calls, self.api.results = queue.Queue(), queue.Queue()
        address = f"127.0.0.1:{self.api.server_port}"
        self.process = host.start("python", "-m", "awslambdaric", "example.handler", AWS_LAMBDA_RUNTIME_API=address)
        self.api.process = self.process

    def begin(self, day, time_limit=60):
        self.api.calls.put(({"day": day}, time_limit))
        self.process.send_signal(signal.SIGCONT)

    def result(self):
        self.process.runs_until("the result of the call", lambda: not self.api.results.empty())
        return self.api.results.get()

    def call(self, day, time_limit=60):
        self.begin(day, time_limit)
        return self.result()


class Lambda(Runtime):
    title = "A handler for AWS Lambda"

    def test_frozen_function_holds_no_lock(self):
        functions = [Function(self, host) for host in self.hosts]
        for number, function in enumerate(functions * 2):
            expect(function.call(f"day-{number}"), f"loaded day-{number}", "the result")
            # On a busy host, the signal takes effect only when the process is next scheduled.
            wait_for("the freeze", lambda pid=function.process.pid: psutil.Process(pid).status() == psutil.STATUS_STOPPED)
            expect(self.show("orders/load")["state"], "free", "the lock of a frozen function")

    def test_call_after_a_kill_gets_the_lock_within_its_time_limit(self):
        killed, other = [Function(self, host) for host in self.hosts]
        (self.folder / "hold").touch()
        killed.begin("monday")
        killed.process.runs_until("the work", self.runs)
        expect(other.call("monday", time_limit=21), "busy", "a call beside the first")

        killed.process.kill()
        (self.folder / "hold").unlink()
        expect(other.call("monday"), "loaded monday", "the call after the kill")
        expect(self.runs(), ["monday", "monday"], "the runs")


class AsyncLambda(Runtime):
    title = "A handler with asyncio"

    def test_cancelled_waiter_is_not_frozen_in_the_queue(self):
        everything = ["--limit", 4, "--permits", 4]
        holder = self.second.start("leaselock", "run", *everything, "partner-api", "--", "sleep", 600)
        holder.runs_until("the permits", lambda: self.show("partner-api")["holders"])
        # Over a quick link, a cleanup in the background would be over before we look.
        self.relay.delay = 0.5

        function = Function(self, self.first)
        function.begin("monday", time_limit=20)
        function.process.runs_until("a waiter", lambda: self.show("partner-api")["waiters"])
        expect(function.result(), "out of time", "the result")
        expect(self.show("partner-api")["waiters"], [], "the queue")

    def test_long_freeze_causes_no_warning(self):
        function = Function(self, self.first)
        expect(function.call("monday"), "loaded monday", "the first result")
        # This is longer than the TTL of the example.
        time.sleep(12)
        expect(function.call("tuesday"), "loaded tuesday", "the result after the freeze")
        expect(function.call("wednesday"), "loaded wednesday", "the next result")
        expect(re.findall("the lease is .*", function.process.output()), [], "the warnings")


class Batch(Runtime):
    """A subclass has a `driver`: a program that loads `DAYS`, and passes the results to `report`."""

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


class Dask(Batch):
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
        """Returns the fetches of credentials, and the most tasks that one connection has served."""
        agent = self.serve(ThreadingHTTPServer(("127.0.0.1", 0), CredentialAgent))
        agent.fetches = []
        del self.first.env["AWS_ACCESS_KEY_ID"], self.first.env["AWS_SECRET_ACCESS_KEY"]

        self.run_driver(AWS_CONTAINER_CREDENTIALS_FULL_URI=f"http://127.0.0.1:{agent.server_port}/credentials")

        fetches = len(agent.fetches)
        most_tasks = max(len(days) for days in list(self.relay.days_by_connection.values()))
        print(f"{len(self.days)} Dask tasks: {fetches} fetches of credentials, up to {most_tasks} tasks on a connection", flush=True)
        return fetches, most_tasks

    def test_tasks_share_credentials_and_connections(self):
        # The number of connections says little, because each slow request on a busy host costs a new one.
        # So we assert that one has served several tasks, which never happens in the control below.
        fetches, most_tasks = self.run_and_count()
        assert 1 <= fetches <= 4, "the tasks of a process have not shared their credentials"
        assert most_tasks > 1, "each task has made its own connections"

    def test_control_with_other_options_in_each_task(self):
        self.days = self.days[:20]  # It takes time to open so many stores.
        example = self.project / "example.py"
        own_store = f'return leaselock.open(f"s3://{self.bucket}/locks?user_agent={{day}}").once'
        example.write_text(example.read_text().replace("return store.once", own_store))
        fetches, most_tasks = self.run_and_count()
        assert fetches >= len(self.days), "tasks with different options have shared credentials"
        expect(most_tasks, 1, "the most tasks on one connection")


class DaskEach(Batch):
    title = "As tasks of Dask"
    days = [f"day-{number}" for number in range(300)]
    driver = Dask.driver

    def test_tasks_share_a_list_although_a_worker_is_killed(self):
        (self.folder / "hold").touch()
        job = self.start_driver()
        job.runs_until("an item for each task", lambda: len(self.runs()) == 6)
        self.expect_loopback_only()

        # Dask replaces the process, and starts its three tasks again.
        item = self.second.run("leaselock", "ls", "--json", "load/8/").splitlines()[0]
        psutil.Process(json.loads(item)["holders"][0]["owner"]["pid"]).kill()
        (self.folder / "hold").unlink()

        expect(job.code(), 0, "the exit code of the driver")
        reports = json.loads((self.folder / "results").read_text())
        expect([(report["done"], report["failures"]) for report in reports], [(300, [])] * 6, "the reports")
        expect(sorted(set(self.runs())), sorted(self.days), "the items")
        expect(len(self.runs()), 300 + 3, "the runs, with those that were killed")


class Ray(Batch):
    title = "Ray"
    driver = """
import ray

ray.init(num_cpus=2, include_dashboard=False, object_store_memory=100 << 20)
report(example.load_all(DAYS))
ray.shutdown()
"""

    def test_repeated_tasks_run_once(self):
        # Despite its name, the first variable also keeps Ray on the loopback interface under Linux.
        self.run_driver(RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER="0", RAY_USAGE_STATS_ENABLED="0")


class Spark(Batch):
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


class Temporal(Batch):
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

    def test_repeated_activities_run_once(self):
        with socket.create_server(("127.0.0.1", 0)) as unused:
            port = unused.getsockname()[1]
        self.export(TEMPORAL_ADDRESS=f"127.0.0.1:{port}")
        server = self.second.start("temporal", "server", "start-dev", "--headless", "--ip", "127.0.0.1", "--port", port)
        describe = ["temporal", "operator", "namespace", "describe", "--namespace", "default"]
        wait_for("the server", lambda: server.poll() is not None or self.second.start(*describe).code() == 0, every=1)
        expect(server.poll(), None, "the exit code of the server")
        self.run_driver()


# Spark and Ray each keep two cores busy while they start, which would let the leases of other tests expire.
main(Lambda, AsyncLambda, Dask, DaskEach, Ray, Spark, Temporal, at_once=1)
