"""Runs the published Lambda handlers on MinIO, in a mock of Lambda that freezes and kills them.

The handlers are docs/recipes/lambda_handler.py, the one in node/README.md, and examples/lambda_handler.rs. Their work
sends each order to a `Carrier`, which stands for a payment: it can't be undone, and mustn't be repeated. Every scene
fails if an invocation is killed, except the control.

`./test deadlines` builds the handlers, installs AWS's runtime client for Python, and starts MinIO.
"""

import fcntl
import json
import os
import re
import threading
import time
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Literal

import pytest
from markdown_blocks import blocks_of
from stores import S3

from checks import PATIENCE, ROOT, changed, expect, wait_for
from host import Host, Site
from lambda_neighbours import Carrier, Link, Outage
from lambda_service import Function, Result
from recipe_packages import code_of
from two_hosts import MINIO

Language = Literal["python", "node", "rust"]

#: The bucket and the store that the Python recipe names.
BUCKET, STORE = "lake", "s3://lake/locks"
RUST_HANDLER = Path(os.environ["LEASELOCK_BUILD"]) / "examples/lambda_handler"
HANDLERS = {
    "python": code_of("Lambda"),
    "node": next(block.code for block in blocks_of(ROOT / "node/README.md") if block.code.startswith("// index.mjs")),
}
#: The handlers' TTL, and the time that they need to start their work, in seconds.
TTL, TIME_NEEDED = 10, 22
#: The time limit of an invocation that should run out of time. It leaves 8 s to acquire the key.
SHORT_LIMIT = TIME_NEEDED + 8

#: Patterns and replacements that take the deadline out of a handler, or make it use a plain lock.
WITHOUT_DEADLINE = {
    "python": (", deadline=deadline, work_time=WORK_TIME", ""),
    "node": (", deadline, workTimeMs: WORK_TIME_MS", ""),
}
WITH_A_LOCK = {
    "python": (r"once = store\.once(.*)\n +once\.run\(lambda: (.*)\)", r"with store.lock\1: \2"),
    "node": (r"store\.once\(", "store.lock("),
}

#: The module `shop`, which stands for the user's code.
SHOPS = {
    "python": """
import os, socket

def ship(order, timeout):
    with socket.create_connection(os.environ["CARRIER"].split(":"), timeout) as carrier:
        carrier.sendall(f"{order}\\n".encode())
        int(carrier.makefile().read())
""",
    "node": """
import { connect } from "node:net";
import { text } from "node:stream/consumers";

export async function ship(order, signal) {
  const [host, port] = process.env.CARRIER.split(":");
  const carrier = connect({ host, port, signal });
  carrier.write(`${order}\\n`);
  BigInt(await text(carrier));
}
""",
}

BATCH_HANDLERS = {
    "python": """
import time
import leaselock
from shop import ship

store = leaselock.open("s3://lake/locks")

def handler(event, context):
    deadline = time.time() + context.get_remaining_time_in_millis() / 1000
    each = store.each(f"ship/{event['order']}", ttl=10, deadline=deadline, work_time=1)
    each.run([str(item) for item in range(60)], lambda item: ship(item, None), concurrency=6)
""",
    "node": """
import { open } from "leaselock";
import { ship } from "./shop.mjs";

const store = open(process.env.LEASELOCK_STORE);

export async function handler({ order }, context) {
  const deadline = Date.now() + context.getRemainingTimeInMillis();
  const each = store.each(`ship/${order}`, { ttlMs: 10_000, deadline, workTimeMs: 1000 });
  const items = Array.from({ length: 60 }, (_, item) => String(item));
  await each.run(items, (item) => ship(item), { concurrency: 6 });
}
""",
}

#: The `errorType` of an error, where that isn't its kind.
ERROR_TYPES = {
    "python": {"Busy": "Timeout", "work failed": "ValueError", "work timed out": "TimeoutError"},
    "node": {"work failed": "SyntaxError", "work timed out": "ABORT_ERR"},
}

#: For scenes that edit a handler. Rust's would have to be compiled again.
in_scripts = pytest.mark.parametrize("language", ["python", "node"])


class Scene:
    """One order, the carrier, and the instances of a function that receive the order."""

    def __init__(self, site: Site, language: Language, latency: float) -> None:
        self.site, self.language, self.latency = site, language, latency
        self.order = new_order()
        self.carrier = Carrier(site)
        variables = {name.upper(): value for name, value in MINIO.items()}
        variables |= {"LEASELOCK_STORE": STORE, "CARRIER": self.carrier.address, "AWS_EC2_METADATA_DISABLED": "true"}
        self.host = Host(site, variables=variables)
        (self.host.folder / "node_modules").mkdir()
        (self.host.folder / "node_modules/leaselock").symlink_to(ROOT / "node")
        (self.host.folder / "shop.py").write_text(SHOPS["python"])
        (self.host.folder / "shop.mjs").write_text(SHOPS["node"])

    def show(self) -> dict[str, Any]:
        """Returns the state of the order's key, bypassing the links."""
        return json.loads(self.host.run("leaselock", "show", "--json", f"ship/{self.order}"))

    def expect_shipments(self, count: int) -> None:
        __tracebackhide__ = True
        expect(self.carrier.orders.count(str(self.order)), count, "the shipments of the order")

    def hold_the_work(self) -> threading.Event:
        """Makes the carrier reply only once the returned event is set."""
        may_end = threading.Event()
        self.carrier.during_work = may_end.wait
        self.site.callback(may_end.set)
        return may_end


class Instance:
    """An instance of the scene's function, with its own link to the store. `code` replaces the published handler."""

    def __init__(self, scene: Scene, code: str | None = None, language: Language | None = None) -> None:
        self.scene, self.language = scene, language or scene.language
        self.link = Link(scene.site, scene.latency)
        command = self._install(code or HANDLERS.get(self.language, ""))
        variables = {"HTTP_PROXY": self.link.url, "PYTHONPATH": os.environ["PYTHONPATH"], "PYTHONUNBUFFERED": "1"}
        self.function = Function(scene.host, command, **variables)

    def _install(self, code: str) -> list[str | Path]:
        """Returns the command that runs the handler."""
        module = self.scene.host.folder / f"handler_{len(self.scene.host.jobs)}"
        match self.language:
            case "python":
                module.with_suffix(".py").write_text(code)
                return [ROOT / "target/lambda-python/bin/python", "-m", "awslambdaric", f"{module.name}.handler"]
            case "node":
                module.with_suffix(".mjs").write_text(code)
                return ["node", ROOT / "tests/interop/lambda_client.mjs", module.with_suffix(".mjs")]
            case "rust":
                return [RUST_HANDLER]

    def invoke(self, time_limit: float = 60, order: int | None = None) -> Result:
        result = self.function.invoke({"order": order or self.scene.order}, time_limit)
        assert result.end != "killed", "the invocation was killed"
        return result

    def succeeds(self, time_limit: float = 60, order: int | None = None) -> None:
        __tracebackhide__ = True
        expect(self.invoke(time_limit, order), Result("response"), "the result")

    def fails(self, kind: str, time_limit: float = SHORT_LIMIT) -> None:
        __tracebackhide__ = True
        self.expect_error(self.invoke(time_limit), kind)

    def expect_error(self, result: Result, *kinds: str) -> None:
        __tracebackhide__ = True
        expect(result.end, "error", "the end of the invocation")
        # `lambda_runtime` gives all of a handler's errors the same type.
        if self.language != "rust":
            types = [ERROR_TYPES[self.language].get(kind, kind) for kind in kinds]
            assert result.error_type in types, f"expected one of {types}, found {result}"

    def requests_for(self, order: int) -> list[str]:
        """Returns the method of each request for an order's key."""
        return [request.split()[0] for request in self.link.requests if request.endswith(record_of(order))]


def new_order() -> int:
    # A JavaScript number has 53 bits.
    return uuid.uuid4().int % 2**50


def record_of(order: int) -> str:
    return f"/{BUCKET}/locks/ship/{order}.lock"


@pytest.fixture(params=["python", "node", "rust"])
def language(request: pytest.FixtureRequest) -> Language:
    return request.param


@pytest.fixture(params=[0.03, 0.5], ids=["30ms", "500ms"])
def latency(request: pytest.FixtureRequest) -> float:
    return request.param


@pytest.fixture
def scene(site: Site, language: Language, latency: float, tmp_path_factory: pytest.TempPathFactory) -> Scene:
    scene = Scene(site, language, latency)
    # The page says to run `doctor` when deploying. That takes hundreds of requests, so all scenes share one store. The
    # workers of a run have their temporary directories side by side.
    with (tmp_path_factory.getbasetemp().parent / "deployment").open("w") as deployment:
        fcntl.flock(deployment, fcntl.LOCK_EX)
        bucket = S3(BUCKET, MINIO)
        if bucket.request("GET", f"/{BUCKET}/locks/.leaselock/checked-1")[0] != 200:
            bucket.make_bucket()
            scene.host.run("leaselock", "doctor")
    return scene


# --- outages -----------------------------------------------------------------


@pytest.mark.parametrize("outage", ["closes", "hangs"])
def test_long_outage_after_the_work(scene: Scene, outage: Outage) -> None:
    instance = Instance(scene)
    scene.carrier.during_work = lambda: instance.link.cut(outage)
    instance.fails("Unconfirmed")
    scene.expect_shipments(1)
    assert instance.link.losses, "the outage has cost no request"

    # Lambda's first retry comes during the outage, and its second afterwards.
    instance.expect_error(instance.invoke(TIME_NEEDED + 2), "Unconfirmed", "Unavailable")
    instance.link.restore()
    instance.succeeds()
    Instance(scene).succeeds()
    scene.expect_shipments(1)


@in_scripts
@pytest.mark.parametrize("latency", [0.03], ids=["30ms"])
def test_control_without_a_deadline_is_killed_and_ships_twice(scene: Scene) -> None:
    instance = Instance(scene, changed(HANDLERS[scene.language], *WITHOUT_DEADLINE[scene.language]))
    scene.carrier.during_work = lambda: instance.link.cut("hangs")
    expect(instance.function.invoke({"order": scene.order}, SHORT_LIMIT), Result("killed"), "the result")

    # The killed invocation still holds its key, but the published TTL lets the next one take over in time.
    assert scene.show()["holders"], "the key is free"
    Instance(scene).succeeds()
    scene.expect_shipments(2)


@pytest.mark.parametrize("seconds", [2, TTL + 5])
def test_outage_after_the_work_that_ends_in_time(scene: Scene, seconds: float) -> None:
    instance = Instance(scene)
    scene.carrier.during_work = lambda: instance.link.cut("closes", seconds)
    instance.succeeds()
    assert instance.link.losses, "the outage has cost no request"

    Instance(scene).succeeds()
    scene.expect_shipments(1)


def test_short_outage_before_the_work(scene: Scene) -> None:
    instance = Instance(scene)
    instance.link.cut("closes", seconds=2)
    instance.succeeds()
    assert instance.link.losses, "the outage has cost no request"
    scene.expect_shipments(1)


@pytest.mark.parametrize(("outage", "start"), [("closes", "warm"), ("hangs", "cold")])
def test_long_outage_before_the_work(scene: Scene, outage: Outage, start: str) -> None:
    instance = Instance(scene)
    if start == "warm":
        instance.succeeds(order=new_order())
    instance.link.cut(outage)
    instance.fails("Unavailable")
    assert instance.link.losses, "the outage has cost no request"
    scene.expect_shipments(0)

    instance.link.restore()
    instance.succeeds()
    scene.expect_shipments(1)


def test_outage_that_leaves_a_claim_behind_costs_no_later_call(scene: Scene) -> None:
    instance = Instance(scene)
    instance.link.cut_after(f"PUT {record_of(scene.order)}")
    instance.fails("Unavailable")
    assert scene.show()["holders"], "the store hasn't applied the claim"
    scene.expect_shipments(0)

    Instance(scene).succeeds()
    instance.link.restore()
    instance.succeeds()
    scene.expect_shipments(1)


# --- slow and failing work ---------------------------------------------------


def test_work_that_outlasts_the_ttl_keeps_its_key(scene: Scene) -> None:
    first, duplicate = Instance(scene), Instance(scene)
    scene.carrier.during_work = lambda: time.sleep(TTL + 3)
    with ThreadPoolExecutor() as pool:
        call = pool.submit(first.succeeds)
        wait_for("the work", lambda: scene.carrier.orders or call.done())
        duplicate.succeeds()
        call.result()
    assert duplicate.requests_for(scene.order).count("GET") > 1, "the duplicate hasn't waited"
    scene.expect_shipments(1)


def test_work_that_starts_at_the_last_moment_and_uses_all_its_time(scene: Scene) -> None:
    instance = Instance(scene)
    instance.succeeds(order=new_order())
    scene.hold_the_work()

    # Raise the limit until a call has just enough time to start its work.
    time_limit = TIME_NEEDED
    result = instance.invoke(time_limit)
    scene.expect_shipments(0)
    while str(scene.order) not in scene.carrier.orders:
        instance.expect_error(result, "Unavailable")
        scene.order, time_limit = new_order(), time_limit + 0.25
        result = instance.invoke(time_limit)
    instance.expect_error(result, "work timed out")


def test_exception_or_panic_frees_the_key(scene: Scene) -> None:
    instance = Instance(scene)
    scene.carrier.reply = "no number"
    instance.fails("work failed", time_limit=60)
    if scene.language == "rust":
        assert "panicked" in instance.function.process.output(), "the work hasn't panicked"
    key = scene.show()
    expect((key["holders"], key["history"][-1]["ended"]), ([], "failed"), "the key of the frozen function")

    scene.carrier.reply = "7"
    instance.succeeds()
    scene.expect_shipments(2)


# --- other callers -----------------------------------------------------------


def test_duplicates_ship_once(scene: Scene) -> None:
    first, second = Instance(scene), Instance(scene)
    first.succeeds()
    expect(scene.show()["holders"], [], "the holders while the function is frozen")
    for instance in [first, second, first]:
        instance.succeeds()
    scene.expect_shipments(1)


def test_busy_key_is_an_error_and_its_retry_ships(scene: Scene) -> None:
    holder = scene.host.start("leaselock", "run", "--once", f"ship/{scene.order}", "--", "sh", "-c", "echo; sleep 600")
    holder.runs_until("its work", holder.printed)
    instance = Instance(scene)
    instance.fails("Busy")
    assert instance.requests_for(scene.order), "the call hasn't seen the holder"
    scene.expect_shipments(0)

    holder.terminate()
    instance.succeeds()
    scene.expect_shipments(1)


@in_scripts
# On a fast link, even a cleanup in the background would finish before the freeze.
@pytest.mark.parametrize("latency", [0.5], ids=["500ms"])
def test_call_for_a_plain_lock_leaves_its_queue(scene: Scene) -> None:
    def wait_in_the_queue(call: Callable[[], None], then: Callable[[], None]) -> None:
        with ThreadPoolExecutor() as pool:
            waiting = pool.submit(call)
            wait_for("a waiter", lambda: waiting.done() or scene.show()["waiters"], every=1)
            has_queued = not waiting.done()
            then()
            waiting.result()
        assert has_queued, "the call hasn't joined the queue"
        expect(scene.show()["waiters"], [], "the queue while the function is frozen")

    holder = scene.host.start("leaselock", "run", f"ship/{scene.order}", "--", "sh", "-c", "echo; sleep 600")
    holder.runs_until("its work", holder.printed)
    instance = Instance(scene, changed(HANDLERS[scene.language], *WITH_A_LOCK[scene.language]))

    wait_in_the_queue(lambda: instance.fails("Busy", TIME_NEEDED + 20), then=lambda: None)
    scene.expect_shipments(0)
    wait_in_the_queue(lambda: instance.succeeds(PATIENCE), then=holder.terminate)
    expect(scene.show()["holders"], [], "the holders while the function is frozen")
    scene.expect_shipments(1)


# --- batches -----------------------------------------------------------------


@in_scripts
def test_batch_in_short_invocations_starts_each_item_once(scene: Scene) -> None:
    instance = Instance(scene, BATCH_HANDLERS[scene.language])
    scene.carrier.during_work = lambda: time.sleep(0.6)

    progress = []
    # A call that continues a batch needs up to six round trips before its first item. In 6 s, it has only 3 s for them.
    time_limit = 6 if scene.latency < 0.1 else 8
    while (result := instance.invoke(time_limit=time_limit)).end != "response":
        # If the host stalls, an item's success may not be stored in time.
        instance.expect_error(result, "ShutDown", "Unconfirmed")
        progress.append(len(scene.carrier.orders))
        assert progress.count(progress[-1]) < 10, f"the batch is stuck, after these numbers of starts: {progress}"
    assert any(0 < starts < 60 for starts in progress), "no invocation has ended in the middle of the batch"

    Instance(scene, BATCH_HANDLERS[scene.language]).succeeds()
    expect(sorted(map(int, scene.carrier.orders)), list(range(60)), "the items that were started")


# --- requests and freezes ----------------------------------------------------


def requests_of_a_warm_call(instance: Instance) -> list[str]:
    """Returns the requests of the cheapest of several calls, because a stall adds renewals and hedged requests."""
    calls = []
    for _ in range(6):
        order = new_order()
        instance.link.requests.clear()
        instance.succeeds(order=order)
        # Rust's work writes a label through a fence.
        requests = [request for request in instance.link.requests if "/labels/" not in request]
        calls.append([request.replace(str(order), "ORDER") for request in requests])
    return min(calls, key=len)


def test_deadline_adds_no_request(scene: Scene) -> None:
    # Rust's handler can't be edited, but makes the same call as Python's.
    language = "python" if scene.language == "rust" else scene.language
    without = Instance(scene, changed(HANDLERS[language], *WITHOUT_DEADLINE[language]), language)
    expected = requests_of_a_warm_call(without)
    assert expected and all(request.endswith("/ship/ORDER.lock") for request in expected), expected
    expect(requests_of_a_warm_call(Instance(scene)), expected, "the requests with a deadline")


@pytest.mark.parametrize("language", ["python"])
@pytest.mark.parametrize("latency", [0.03], ids=["30ms"])
def test_long_freeze_causes_no_warning(scene: Scene) -> None:
    instance = Instance(scene)
    instance.succeeds()
    time.sleep(TTL + 2)
    for _ in range(2):
        instance.succeeds(order=new_order())
    expect(re.findall("the lease is .*", instance.function.process.output()), [], "the warnings")


# node/test/hazards/lambda.test.mjs has this scene for Node.js.
@pytest.mark.parametrize("language", ["python"])
@pytest.mark.parametrize("latency", [0.05], ids=["50ms"])
def test_freezes_during_the_monthly_check_fail_no_call(scene: Scene) -> None:
    prefix = f"monthly-{scene.order}"
    store = f"s3://{BUCKET}/{prefix}"

    def cache(method: str = "GET", body: bytes = b"") -> bytes:
        return S3(BUCKET, MINIO).request(method, f"/{BUCKET}/{prefix}/.leaselock/checked-1", body=body)[1]

    def call_until(what: str, condition: Callable[[], bool]) -> None:
        def call() -> bool:
            instance.succeeds(order=new_order())
            return condition()

        wait_for(what, call)

    scene.host.run("leaselock", "doctor", LEASELOCK_STORE=store)
    aged = re.sub(rb"^\d+", b"%d" % (time.time() - 100 * 86400), cache())
    cache("PUT", aged)
    code = changed(HANDLERS["python"], STORE, store)
    instance = Instance(scene, code)

    call_until("the check", lambda: any("/check-" in request for request in instance.link.requests))
    expect(cache(), aged, "the cache while the function is frozen in its check")
    Instance(scene, code).succeeds()
    call_until("a new result of the check", lambda: cache() != aged)
    expect(instance.function.process.output().count("over 90 days ago"), 1, "the number of warnings")
