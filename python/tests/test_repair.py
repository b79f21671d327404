"""`Store.show` and `Store.forget`. The rules of a repair are covered by the library's own tests."""

import asyncio
import json
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

import leaselock
from leaselock.testing import FakeStore


@pytest.fixture(params=["blocking", "asyncio"])
def forget(request):
    """A function that calls a store's `forget` or `forget_async`."""
    if request.param == "blocking":
        return lambda store, *names, **options: store.forget(*names, **options)
    return lambda store, *names, **options: asyncio.run(store.forget_async(*names, **options))


def job(store, name):
    return store.once_per(name, "3650d", timezone="UTC")


def fail(*_):
    raise OSError("the disk is full")


def run_failing_batch(store, prefix):
    with pytest.raises(leaselock.ItemsFailed):
        store.each(prefix, keep_output=True).run(["a", "b"], lambda item: item == "b" and fail())


def test_forgotten_work_runs_again(store, forget):
    store.each("sales").run(["a", "b"], str)
    job(store, "nightly").run(lambda: "first")
    expected = {"keys": ["nightly", "sales/a"], "cursors": {}}

    assert forget(store, "sales/a", "nightly", max_keys=2, dry_run=True) == expected
    assert job(store, "nightly").run(fail) == "first"
    assert forget(store, "sales/a", "nightly", max_keys=2, reason="late rows", by="ana") == expected

    entry = store.show("sales/a")["history"][-1]
    assert (entry["ended"], entry["reason"], entry["by"]) == ("forgotten", "late rows", "ana")
    assert store.each("sales").run(["a", "b"], str)["ran_here"] == 1
    assert job(store, "nightly").run(lambda: "second") == "second"


def test_cursor_is_set_and_cleared(store, forget):
    def load(guard):
        guard.set_cursor("900")
        return guard.cursor

    assert forget(store, "load", max_keys=1, cursor="500") == {"keys": ["load"], "cursors": {"load": "500"}}
    assert job(store, "load").run(load) == "500"
    assert store.show("load")["history"][-1]["cursor"] == "900"
    assert (store.show("load")["cursor"], store.show("load")["next_cursor"]) == ("500", "900")

    assert forget(store, "load", max_keys=1, clear_cursor=True)["cursors"] == {"load": None}
    assert job(store, "load").run(load) is None


@pytest.mark.parametrize(
    ("names", "options", "kind"),
    [
        (["load"], {}, TypeError),
        (["load"], {"max_keys": None}, TypeError),
        (["load"], {"max_keys": -1}, OverflowError),
        ([["load"]], {"max_keys": 1}, TypeError),
        (["load"], {"max_keys": 1, "cursor": 500}, TypeError),
        (["load"], {"max_keys": 1, "cursor": "500", "clear_cursor": True}, leaselock.InvalidOptions),
        (["load"], {"max_keys": 1, "cursor": ""}, leaselock.InvalidOptions),
        (["load"], {"max_keys": 0}, leaselock.InvalidOptions),
        ([], {"max_keys": 1}, leaselock.InvalidOptions),
        (["load", "typo"], {"max_keys": 2}, leaselock.NotHeld),
        (["load", "running"], {"max_keys": 2}, leaselock.Timeout),
    ],
)
def test_refused_repair_changes_nothing(store, forget, names, options, kind):
    job(store, "load").run(lambda: None)

    with store.once("running").start() as run:
        with pytest.raises(kind):
            forget(store, *names, **options)
        run.finish(None)

    assert store.show("load")["state"] == "done"


@pytest.mark.parametrize("is_repaired", [True, False])
def test_late_success_of_a_paused_run_counts_unless_a_repair_came_first(is_repaired):
    with FakeStore() as fake:
        night = fake.store.once("sales/a", ttl=30)

        def build():
            fake.start_outage()
            fake.advance(120)
            if is_repaired:
                assert fake.other_process.forget("sales/a", max_keys=1)["keys"] == ["sales/a"]
            fake.end_outage()
            return "old"

        if is_repaired:
            with pytest.raises(leaselock.Lost):
                night.run(build)
        else:
            night.run(build)

        assert night.run(lambda: "new") == ("new" if is_repaired else "old")


def test_repair_rejects_a_paused_run_whose_attempts_were_reset():
    with FakeStore() as fake:
        night, elsewhere = fake.store.once("sales/a", ttl=30), fake.other_process.once("sales/a")

        def fail_and_repair():
            with pytest.raises(OSError, match="the disk is full"):
                elsewhere.run(fail)
            elsewhere.forget(force=True)
            return fake.other_process.forget("sales/a", max_keys=1)

        run = night.start()
        fake.start_outage()
        fake.advance(120)
        # Another thread stands for the other host, whose calls aren't nested in this run.
        with ThreadPoolExecutor() as pool:
            assert pool.submit(fail_and_repair).result()["keys"] == ["sales/a"]
        fake.end_outage()

        with pytest.raises(leaselock.Lost):
            run.finish("old")
        assert night.run(lambda: "new") == "new"


def test_folder_does_not_forget_a_payment_that_failed(store, forget):
    payment = store.once("order/pay", fingerprint="9", max_attempts=1)
    with pytest.raises(OSError, match="the disk is full"):
        payment.run(fail)

    with pytest.raises(leaselock.InvalidOptions):
        forget(store, "order/", max_keys=9)

    assert store.show("order/pay")["fingerprinted"] is True
    with pytest.raises(leaselock.GaveUp):
        payment.run(lambda: "charged again")
    assert forget(store, "order/pay", max_keys=1)["keys"] == ["order/pay"]


def test_hint_names_the_call_and_no_command(store, forget):
    store.once("order/ship").run(str)

    with pytest.raises(leaselock.NotHeld, match='"order/" to `store.forget`'):
        forget(store, "order", max_keys=9)


@pytest.mark.parametrize(
    "erase",
    [lambda store: store.forget("sales", max_keys=2), lambda store: store.once("sales/b").forget(force=True)],
    ids=["Store", "Once"],
)
def test_forget_erases_kept_output(store, erase):
    def is_stored():
        return "the disk is full" in str(store.lock("sales/b/=output").inspect())

    run_failing_batch(store, "sales")
    assert is_stored()

    erase(store)

    assert not is_stored()


def test_listings_show_no_internal_name(store):
    run_failing_batch(store, "sales")
    job(store, "nightly").run(lambda: None)
    expected = ["nightly", "sales/a", "sales/b"]

    assert sorted(store.names()) == expected
    assert sorted(info["name"] for info in store.list()) == expected
    assert sorted(info["name"] for info in store.list_once()) == expected


def test_show_returns_what_the_cli_prints(shared_url, command):
    store = leaselock.open(shared_url)
    run_failing_batch(store, "night/sales")
    store.once("night/publish").run(lambda: 7)

    for name in ["night", "night/", "night/sales", "night/sales/b", "night/publish", "typo"]:
        printed = subprocess.run([command, "--store", shared_url, "show", "--json", name], capture_output=True)
        assert store.show(name) == asyncio.run(store.show_async(name)) == json.loads(printed.stdout), name

    batch, key = store.show("night")["steps"]
    assert batch["item_outputs"] == {"night/sales/b": "OSError: the disk is full"}
    assert key["done"]["result"] == 7
