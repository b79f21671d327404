"""A typed program for mypy and pyright to check. It's never run."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from concurrent.futures import Executor
from datetime import timedelta
from typing import ParamSpec, TypeVar, assert_type

import leaselock
from leaselock.status import RepairReport, Verdict, View

P = ParamSpec("P")
T = TypeVar("T")


def work(store: leaselock.Store) -> int:
    with store.lock("etl/nightly", ttl=30, timeout=timedelta(minutes=10)) as guard:
        guard.check()
        token = guard.token
        manifest = guard.fence().claim("tables/events/manifest.json")
        manifest.put((manifest.data or b"") + b"[1]\n")
        return token


def work_if_free(lock: leaselock.Lock) -> int:
    if guard := lock.acquire(blocking=False):
        return guard.token
    try:
        with lock.acquire(True, 5) as waited:
            return waited.token
    except leaselock.Timeout as timeout:
        return 0 if timeout.holder is None else int(timeout.holder["token"])
    except leaselock.Lost as lost:
        return len(lost.reason)


async def work_in_asyncio(store: leaselock.Store) -> bool:
    async with store.semaphore("permits", 3, permits=2) as guard:
        await guard.renew_async()
    taken = await store.lock("x").try_acquire_async()
    return taken is not None and await taken.release_async()


async def lead(store: leaselock.Store) -> str:
    async def reconcile(guard: leaselock.Guard) -> str:
        return f"term {guard.token}"

    async for leader in store.election("x").observe():
        if leader is None:
            return await store.election("x").lead_async(reconcile)
    async with store.lock("x") as guard:
        return await guard.run_async(reconcile(guard))


async def yield_to_others(guard: leaselock.Guard) -> bool:
    since = await guard.wanted_async()
    return since is not None and since == guard.wanted_since and guard.previous is None


async def pay_once_in_asyncio(store: leaselock.Store) -> str:
    @store.once("pay/{order}")
    async def pay(order: int) -> str:
        return f"paid {order}"

    return await pay(7)


def run_under_locks(store: leaselock.Store) -> int:
    @store.lock("a")
    def plain(day: str) -> int:
        return len(day)

    @store.lock("b")
    def with_guard(day: str, *, guard: leaselock.Guard) -> int:
        return guard.token

    return plain("2026-11-22") + with_guard("2026-11-22")


async def run_under_a_lock_in_asyncio(store: leaselock.Store) -> str:
    @store.lock("a")
    async def work(day: str) -> str:
        return day

    lock = store.lock("b")
    await lock.acquire_async()
    await lock.release_async()
    return await work("2026-11-22")


def count(store: leaselock.Store) -> list[str]:
    store.objects(allow_padding=True).update("count", lambda old: (old or b"") + b"1")
    return [info["name"] for info in store.list()]


async def prune(store: leaselock.Store) -> int:
    progress = leaselock.PruneProgress()
    store.prune("users/", older_than=3600, also=["crashes"], progress=progress)
    report = await store.prune_async(dry_run=True)
    return sum(report["deleted"].values()) + progress.report()["unknown"]


def pay_once(store: leaselock.Store) -> str:
    @store.once("pay/{order}", retention=3600)
    def pay(order: int) -> str:
        return f"paid {order}"

    return pay(7)


def pay_with_key(store: leaselock.Store, url: str) -> str:
    @store.once("pay/{order}", fingerprint=lambda order, cents: cents)
    def pay(order: str, cents: int, *, guard: leaselock.Run) -> str:
        return guard.key

    return pay(leaselock.escape(url), 5)


def scheduled_work_always_has_a_period(store: leaselock.Store) -> int:
    @store.once_per("nightly", "30 1 * * *", timezone="Europe/Berlin")
    def nightly(guard: leaselock.ScheduledRun) -> int:
        guard.set_cursor(guard.cursor)
        return guard.period.start.day

    return nightly()


def decorators_keep_the_types_of_arguments(store: leaselock.Store) -> int:
    @store.once("b/{order}")
    def guard_first(guard: leaselock.Run, order: int) -> int:
        return order

    @store.lock("c")
    def locked(guard: leaselock.Guard, order: int) -> int:
        return order

    @store.once("d/{order}")
    def guard_last(order: int, guard: leaselock.Run) -> int:
        return order

    # If mypy accepted these calls, it would report the ignore comments as unused.
    guard_first("7")  # type: ignore[arg-type]
    locked("7")  # type: ignore[arg-type]
    return guard_first(order=7) + locked(7) + guard_last(7)


async def once_checks_the_arguments_of_its_work(
    once: leaselock.Once, callback: Callable[[], Awaitable[str]], pool: Executor, outer: leaselock.Guard
) -> None:
    def charge(order: int, *, work: str = "") -> str:
        return work

    async def charge_async(order: int) -> str:
        return ""

    def with_guard(guard: leaselock.ScheduledRun, order: int) -> str:
        return guard.key

    async def with_guard_async(guard: leaselock.Run, order: int) -> str:
        return guard.key

    def with_own_guard(guard: leaselock.Guard) -> int:
        return guard.token

    assert_type(once.run(with_guard, 7), str)
    assert_type(once.run(with_own_guard, outer), int)
    assert_type(await once.run_async(with_guard_async, order=7), str)
    once.run(lambda guard: guard.key)
    assert_type(once.run(charge, 7, work="a"), str)
    assert_type(await once.run_async(callback), str)
    assert_type(await once.run_async(charge_async, order=7), str)
    assert_type(await once.run_async(lambda: asyncio.ensure_future(callback())), str)
    assert_type(await once.run_async(lambda: pool.submit(charge, 7)), str)

    # If mypy accepted these calls, it would report the ignore comments as unused.
    once.run(charge)  # type: ignore[call-overload]
    once.run(with_guard)  # type: ignore[call-overload]
    once.run(with_guard, "7")  # type: ignore[call-overload]
    once.run(charge, "7")  # type: ignore[call-overload]
    await once.run_async(charge_async, "7")  # type: ignore[call-overload]
    await once.run_async(charge, 7)  # type: ignore[call-overload]


async def generic_wrapper(
    once: leaselock.Once, work: Callable[P, Awaitable[T]], *arguments: P.args, **named: P.kwargs
) -> T:
    return await once.run_async(work, *arguments, **named)


async def status_has_types(store: leaselock.Store) -> str:
    overview = store.status()
    if not overview:
        # If mypy accepted these keys, it would report the ignore comments as unused.
        overview["job"]  # type: ignore[call-overload]
        overview["jobs"][0]["helth"]  # type: ignore[typeddict-item]
        return overview["jobs"][0]["health"]

    job: Verdict = (await store.status_async())["jobs"][0]
    failure = job["last_failure"]
    return failure["owner"]["host"] if failure else job["name"]


async def inspect_has_types(store: leaselock.Store, quorum: leaselock.Quorum) -> None:
    assert_type(store.lock("a").inspect()["holders"][0]["owner"]["host"], str)
    if done := (await store.once("a").inspect_async()).get("done"):
        assert_type(done["token"], int)
    assert_type(next(store.list())["waiters"][0]["since"], str)
    assert_type(quorum.lock("a").inspect()["members"][0]["url"], str)


async def repairs_have_types(store: leaselock.Store) -> None:
    view = assert_type(await store.show_async("night"), View)
    for step in view.get("steps") or []:
        assert_type(step.get("failures", [])[0]["key"], str)
        assert_type(step.get("item_outputs", {})["night/sales/a"], str)
    assert_type(store.show("load").get("history", [])[0].get("cursor"), str | None)

    assert_type(store.forget("load", "nightly", max_keys=2, cursor="100")["cursors"]["load"], str | None)
    assert_type(await store.forget_async("load", max_keys=1, clear_cursor=True, dry_run=True), RepairReport)

    # If mypy accepted these, it would report the ignore comments as unused.
    view["stepps"]  # type: ignore[typeddict-item]
    store.forget("load")  # type: ignore[call-arg]
    store.forget("load", max_keys=1, cursor=100)  # type: ignore[arg-type]


def several(stores: list[leaselock.Store]) -> dict[str, int]:
    with leaselock.Quorum(stores).lock("x", ttl=10) as guard:
        return guard.tokens
