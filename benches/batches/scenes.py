"""The scenes. Each measures one interface, and yields rows of the table."""

import contextlib
import dataclasses
import functools
import json
import sys
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

from calls import Call, Interface
from link import Link, Request, round_trips

#: The default TTL, in seconds. A waiting call's polling repeats within this time.
TTL = 30

#: How long a scene waits for an event, in seconds.
LONGEST_WAIT = 330


@dataclasses.dataclass(frozen=True)
class Row:
    label: str
    target: float
    value: float


@dataclasses.dataclass
class Stage:
    """What all scenes share."""

    #: The emulator's bucket.
    bucket: str
    cli: Interface
    #: The interface that makes the calls that aren't measured.
    helper: Interface
    delay: float
    #: The share of the usual number of items.
    scale: float
    cleanup: contextlib.ExitStack
    #: The batches of `running_items`, by size.
    _running: dict[int, Call] = dataclasses.field(default_factory=dict)
    _starting: threading.Lock = dataclasses.field(default_factory=threading.Lock)

    def __post_init__(self) -> None:
        self.url = self.new_store()

    def new_store(self) -> str:
        bucket, query = self.bucket.split("?", 1)
        url = f"{bucket}/batches-{uuid.uuid4().hex}?{query}"
        # Cache the result of the store check, as on a bucket that's already in use.
        self.command(url, "run", "first", "--", "true")
        return url

    @functools.cached_property
    def finished(self) -> tuple[str, list[Call]]:
        """A store with a few batches, each finished by one call."""
        url = self.new_store()
        sizes = [3286, 7382, 7382, 7382]
        calls = [Call(f"finished-{number}", self.items(size), jobs=32) for number, size in enumerate(sizes)]
        for call in calls:
            self.helper.call(url, call)
        return url, calls

    def running_items(self, count: int) -> Call:
        """Returns a batch whose items are all running. The interfaces share it, to keep the host's load low."""
        with self._starting:
            if count not in self._running:
                call = self._running[count] = new_call(self.items(count, "slow"))
                self.cleanup.enter_context(self.helper.running(self.url, dataclasses.replace(call, jobs=count)))
                show = functools.partial(self.command, self.url, "show", "--json", call.prefix, may_fail=True)
                if not wait_until(lambda: len(json.loads(show() or "{}").get("running", [])) == len(call.items), 2):
                    sys.exit("the slow items have not started")
            return self._running[count]

    def command(self, url: str, *words: str, text: str = "", may_fail: bool = False) -> str:
        ended = self.cli.run(url, [self.cli.build, "-q", *words], text)
        if ended.returncode != 0 and not may_fail:
            sys.exit(f"leaselock {words[0]} has failed:\n{ended.stderr}")
        return ended.stdout

    def items(self, count: int, kind: str = "good", bad_every: int = 0) -> list[str]:
        numbers = range(max(2, round(count * self.scale)))
        return [f"{'bad' if bad_every and number % bad_every == 0 else kind}-{number:05}" for number in numbers]

    def link(self, slowdown: int = 1, url: str | None = None) -> Link:
        """Returns a link with `slowdown` times the usual delay.

        Requests count as one round trip only if they overlap. With many jobs, that takes a longer delay.
        """
        return Link(url or self.url, self.delay * slowdown)

    def measure(self, interface: Interface, call: Call, slowdown: int = 1, url: str | None = None) -> list[Request]:
        with self.link(slowdown, url) as link:
            interface.call(link.url, call)
        return link.log


def new_call(items: list[str], jobs: int = 1, limit: int | None = None) -> Call:
    return Call(f"batch-{uuid.uuid4().hex}", items, jobs, limit)


def wait_until(condition: Callable[[], object], interval: float = 0.2) -> bool:
    deadline = time.monotonic() + LONGEST_WAIT
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(interval)
    return True


def one_job(stage: Stage, interface: Interface) -> Iterator[Row]:
    short, long = new_call(stage.items(20)), new_call(stage.items(20) + stage.items(100, "more"))
    trips = round_trips(stage.measure(interface, long)) - round_trips(stage.measure(interface, short))
    yield Row("RT for each item of one job", 1.1, trips / (len(long.items) - len(short.items)))


def failures(stage: Stage, interface: Interface) -> Iterator[Row]:
    log = stage.measure(interface, new_call(stage.items(200, "bad"), jobs=32))
    yield Row("200 items fail, 32 jobs: requests", 650, len(log))


def many_jobs(stage: Stage, interface: Interface) -> Iterator[Row]:
    call = new_call(stage.items(730), jobs=12)
    log = stage.measure(interface, call, slowdown=4)
    yield Row("730 items, 12 jobs: requests", 2250, len(log))
    yield Row("730 items, 12 jobs: RT", 80, round_trips(log))
    yield Row("their first rerun: requests", 20, len(stage.measure(interface, call)))


def shared(stage: Stage, interface: Interface) -> Iterator[Row]:
    call = new_call(stage.items(150))
    with stage.link() as link, ThreadPoolExecutor(3) as pool:
        list(pool.map(lambda _: interface.call(link.url, call), range(3)))
    yield Row("3 calls of one job share 150 items: requests", 760, len(link.log))
    yield Row("3 calls of one job share 150 items: RT", 115, round_trips(link.log))


def reruns(stage: Stage, interface: Interface) -> Iterator[Row]:
    for jobs, target in [(1, 86), (16, 40)]:
        call = new_call(stage.items(200, bad_every=10), jobs)
        stage.helper.call(stage.url, call)
        yield Row(
            f"retrying 20 failed items of 200, jobs: {jobs}: RT", target, round_trips(stage.measure(interface, call))
        )

    call = new_call(stage.items(200, bad_every=2), limit=1)
    # A batch with failures isn't summarised until its first rerun.
    for _ in range(2):
        stage.helper.call(stage.url, call)
    yield Row("a rerun with 100 given-up items: RT", 12, round_trips(stage.measure(interface, call)))


def short(stage: Stage, interface: Interface) -> Iterator[Row]:
    call = new_call(stage.items(16), jobs=16)
    yield Row("16 items, 16 jobs: RT", 22, round_trips(stage.measure(interface, call, slowdown=2)))
    yield Row("their rerun: RT", 8, round_trips(stage.measure(interface, call, slowdown=2)))


def inspection(stage: Stage, interface: Interface) -> Iterator[Row]:
    url, calls = stage.finished
    log = stage.measure(interface, dataclasses.replace(calls[0], action="inspect"), url=url)
    yield Row("show or inspect of 3,286 finished items: requests", 10, len(log))
    if interface is stage.cli:
        with stage.link(url=url) as link:
            stage.command(link.url, "ls")
        yield Row("ls of 25,432 finished items: requests", 50, len(link.log))


def dry_run(stage: Stage, interface: Interface) -> Iterator[Row]:
    if interface is stage.cli:
        with stage.link() as link:
            stage.command(link.url, "each", "--dry-run", "new", "--", "true", text="\n".join(stage.items(10_000)))
        yield Row("--dry-run of 10,000 new items: requests", 4, len(link.log))


def status(stage: Stage, interface: Interface) -> Iterator[Row]:
    if interface.name != "Rust":
        names = [f"job-{number}" for number in range(20)]
        for name in names:
            stage.command(stage.url, "run", "--once-per=@yearly", "--timezone=UTC", name, "--", "true")
        log = stage.measure(interface, Call("status", names, action="status"), slowdown=2)
        yield Row("status of 20 names: RT", 4, round_trips(log))


def last_item(stage: Stage, interface: Interface) -> Iterator[Row]:
    call = dataclasses.replace(new_call([*stage.items(39), "slow"], jobs=4), slow=27)
    with stage.link(slowdown=10) as link:
        interface.call(link.url, call)
        # Divide the time, because a chain of requests wouldn't show a sleep. The item's last write is its success.
        tail = time.monotonic() - link.writes("slow")[-1].started
    yield Row("from the end of a long last item to the exit: RT", 8, tail / link.delay)


def retry(stage: Stage, interface: Interface) -> Iterator[Row]:
    bad = stage.items(10, "bad")
    call = dataclasses.replace(new_call(["slow", *stage.items(30), *bad], jobs=2, limit=2), slow=300)
    with stage.link() as link, interface.running(link.url, call), interface.running(link.url, call):
        # Each of an item's two attempts writes its claim and its failure.
        wait_until(lambda: len(link.writes("bad")) >= 4 * len(bad))
        seconds = time.monotonic() - link.writes("slow")[0].ended
    yield Row("the last retry beside another call's 300 s item: seconds", 20, seconds)


def takeover(stage: Stage, interface: Interface) -> Iterator[Row]:
    call, orphan = stage.running_items(40), f"slow-{uuid.uuid4().hex}"
    with stage.link() as other, stage.link() as link, contextlib.ExitStack() as doomed:
        doomed.enter_context(stage.helper.running(other.url, dataclasses.replace(call, items=[orphan])))
        wait_until(lambda: other.writes(orphan))
        with interface.running(link.url, dataclasses.replace(call, items=[*call.items, orphan])):
            # The worst time for a crash is just after a renewal.
            wait_until(lambda: len(other.writes(orphan)) > 1)
            doomed.close()
            killed = time.monotonic()
            wait_until(lambda: link.writes(orphan))
            seconds = time.monotonic() - killed
    yield Row("takeover beside 40 running items: seconds", 50, seconds)


def idle(stage: Stage, interface: Interface) -> Iterator[Row]:
    call = stage.running_items(250)
    with stage.link() as link, interface.running(link.url, call):
        # Leave out the first pass, in which the call finds that every item is taken.
        time.sleep(TTL)
        before = len(link.log)
        time.sleep(TTL)
        reads = len(link.log) - before
    if link.writes("slow"):
        sys.exit(f"{interface.name}: the idle call has taken an item over; is the host overloaded?")
    yield Row("an idle call beside 250 running items: reads a second", 5, reads / TTL)


Scene = Callable[[Stage, Interface], Iterator[Row]]

#: These scenes need the host to themselves.
BUSY: list[Scene] = [one_job, failures, many_jobs, shared, reruns, short, inspection, dry_run, status]

#: These scenes mostly wait, so a whole group runs at once, in all interfaces. `retry` measures its first seconds, in
#: which the others would load the host.
WAITING: list[list[Scene]] = [[retry], [last_item, takeover, idle]]
