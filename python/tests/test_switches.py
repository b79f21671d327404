"""Boolean arguments reject strings, because Python would treat "false" as true."""

import asyncio
import inspect

import pytest

import leaselock
from leaselock.testing import FakeStore

LEASE_OPTIONS = ["auto_renew", "fair", "store_clock", "local_handoff"]
ATTEMPT_OPTIONS = ["trust_key", "keep_output"]


def work(item):
    pytest.fail("the work has run")


async def work_async(item):
    work(item)


#: Maps each public function to a call that forwards keyword arguments to it, and the names of its boolean arguments.
SWITCHES = {
    "open": (lambda _, **switch: leaselock.open("memory:///", **switch), ["create", "check"]),
    "open, for s3fs": (lambda _, **switch: leaselock.open("s3://locks", client_kwargs=switch), ["use_ssl"]),
    "FakeStore.__init__": (lambda _, **switch: FakeStore(**switch), ["skip_waits"]),
    "Store.lock": (lambda store, **switch: store.lock("x", **switch), LEASE_OPTIONS),
    "Store.once": (lambda store, **switch: store.once("x", **switch), LEASE_OPTIONS + ATTEMPT_OPTIONS),
    "Store.each": (lambda store, **switch: store.each("x", **switch), LEASE_OPTIONS + ATTEMPT_OPTIONS),
    "Store.objects": (lambda store, **switch: store.objects(**switch), ["allow_padding"]),
    "Store.prune": (lambda store, **switch: store.prune("x/", **switch), ["dry_run"]),
    "Store.prune_async": (lambda store, **switch: store.prune_async("x/", **switch), ["dry_run"]),
    "Store.forget": (lambda store, **switch: store.forget("x", max_keys=1, **switch), ["clear_cursor", "dry_run"]),
    "Store.forget_async": (
        lambda store, **switch: store.forget_async("x", max_keys=1, **switch),
        ["clear_cursor", "dry_run"],
    ),
    "Lock.acquire": (lambda store, **switch: store.lock("x").acquire(**switch), ["blocking"]),
    "Lock.acquire_async": (lambda store, **switch: store.lock("x").acquire_async(**switch), ["blocking"]),
    "Lock.break_lease": (lambda store, **switch: store.lock("x").break_lease(expect=1, **switch), ["force", "now"]),
    "Lock.break_lease_async": (
        lambda store, **switch: store.lock("x").break_lease_async(expect=1, **switch),
        ["force", "now"],
    ),
    "Once.break_lease": (lambda store, **switch: store.once("x").break_lease(expect=1, **switch), ["force", "now"]),
    "Once.break_lease_async": (
        lambda store, **switch: store.once("x").break_lease_async(expect=1, **switch),
        ["force", "now"],
    ),
    "Once.forget": (lambda store, **switch: store.once("x").forget(expect=1, **switch), ["force"]),
    "Once.forget_async": (lambda store, **switch: store.once("x").forget_async(expect=1, **switch), ["force"]),
    "Each.run": (lambda store, **switch: store.each("x").run(["a"], work, **switch), ["wait"]),
    "Each.run_async": (lambda store, **switch: store.each("x").run_async(["a"], work_async, **switch), ["wait"]),
}
CASES = [(function, switch) for function, (_, switches) in SWITCHES.items() for switch in switches]


@pytest.mark.parametrize(("function", "switch"), CASES)
def test_switch_refuses_a_string(store, function, switch):
    call, _ = SWITCHES[function]
    # Match the message, because a misspelt argument would also raise a TypeError.
    with pytest.raises(TypeError, match="not an instance of 'bool'|must be True or False"):
        result = call(store, **{switch: "false"})
        if inspect.iscoroutine(result):
            asyncio.run(result)


def test_every_parameter_that_defaults_to_a_bool_is_tested():
    public = [FakeStore, *(getattr(leaselock, name) for name in leaselock.__all__)]
    functions = [value for value in public if inspect.isfunction(value)]
    for kind in filter(inspect.isclass, public):
        methods = inspect.getmembers(kind, inspect.isfunction)
        functions += [method for name, method in methods if name == "__init__" or not name.startswith("_")]

    switches = {
        (function.__qualname__, name)
        for function in functions
        for name, parameter in inspect.signature(function).parameters.items()
        if isinstance(parameter.default, bool)
    }
    # Programs get `Objects` from `Store.objects` and don't call its constructor.
    assert switches - set(CASES) == {("Objects.__init__", "allow_padding")}
