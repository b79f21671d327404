"""Exceptions and their messages."""

import inspect
import pydoc
import re

import pytest

import leaselock
from conftest import unix_only


def test_exceptions_have_one_hierarchy():
    for name in leaselock.__all__:
        thing = getattr(leaselock, name)
        if isinstance(thing, type) and issubclass(thing, BaseException):
            assert issubclass(thing, leaselock.LeaselockError), name
    assert issubclass(leaselock.Timeout, TimeoutError)
    assert issubclass(leaselock.InvalidOptions, ValueError)
    assert issubclass(leaselock.PermissionDenied, PermissionError)
    assert issubclass(leaselock.Unavailable, ConnectionError)


@pytest.mark.parametrize(
    ("call", "error", "said"),
    [
        (lambda store: leaselock.open("nonsense"), leaselock.InvalidUrl, "nonsense"),
        (lambda store: leaselock.open("local"), leaselock.InvalidUrl, "only the CLI knows"),
        (lambda store: store.lock("../x").acquire(), leaselock.InvalidName, "../x"),
        (lambda store: store.lock("x", ttl=0.01).acquire(), leaselock.InvalidOptions, "at least 1s"),
        (lambda store: store.lock("x").break_lease(force=True), leaselock.NotHeld, "nobody holds it"),
        (lambda store: store.lock("x").break_lease(), ValueError, "force"),
        (lambda store: store.lock("x", payload=object()), TypeError, "JSON"),
        (lambda store: store.each("x", concurrency=4), TypeError, "pass concurrency to run"),
        (lambda store: store.each("x", items=[1]), TypeError, "pass items to run"),
        (lambda store: store.once("x", trust_key="no"), TypeError, "bool"),
    ],
)
def test_errors_name_the_cause(store, call, error, said):
    store.lock("x").acquire().release()
    with pytest.raises(error, match=said):
        call(store)


#: Public classes that programs don't instantiate directly, each with a substring of the advice in its error.
CREATED_BY = {
    "Claimed": "fence.claim(",
    "Each": "store.each(",
    "Election": "store.election(",
    "Fence": "guard.fence(",
    "Guard": "lock.acquire(",
    "Lock": "store.lock(",
    "Objects": "store.objects(",
    "Once": "store.once(",
    "Period": "run.period",
    "Run": "store.once(",
    "ScheduledRun": "store.once_per(",
    "Store": "leaselock.open(",
    "Unstored": "store.once_per",
}


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("name", CREATED_BY)
def test_class_that_is_called_directly_says_how_to_get_one(name):
    calls = [((), {}), (("x",), {}), (("x", "y"), {}), (("x",), {"timeout": 5}), ((), {"name": "x"})]
    # These three do take a store as their first argument, like the methods that create them.
    if name not in ("Each", "Objects", "Once"):
        calls.append(((leaselock.open("memory:///"), "x"), {}))

    for arguments, named in calls:
        with pytest.raises(TypeError, match=f"{name} cannot be created directly") as raised:
            getattr(leaselock, name)(*arguments, **named)
        assert CREATED_BY[name] in str(raised.value)


def test_every_other_public_class_is_meant_to_be_called():
    classes = {name for name in leaselock.__all__ if isinstance(getattr(leaselock, name), type)}
    others = {name for name in classes - set(CREATED_BY) if not issubclass(getattr(leaselock, name), BaseException)}
    assert others == {"Polling", "PruneProgress", "Quorum"}


def test_decorator_without_a_key_or_name_says_that_it_needs_one(store):
    quorum = leaselock.Quorum([store])
    for decorator in [
        store.once,
        store.each,
        store.lock,
        store.read_lock,
        store.write_lock,
        store.election,
        quorum.lock,
    ]:
        with pytest.raises(TypeError, match="expected a key or a name"):

            @decorator
            def work(): ...


def test_help_fits_into_a_terminal():
    for name in leaselock.__all__:
        thing = getattr(leaselock, name)
        if isinstance(thing, str):
            continue
        text = pydoc.plaintext.document(thing)
        signature = r"[ |]*(async )?\w+( = \w+)?\("  # pydoc doesn't wrap signatures.
        wide = [line for line in text.splitlines() if len(line) > 80 and not re.match(signature, line)]
        assert not wide, (name, wide)
        assert "'Any'" not in text, "type hints as quoted texts"
        if isinstance(thing, type) and not issubclass(thing, Exception):
            members = [member for member in vars(thing) if not member.startswith("_")]
            assert not [member for member in members if not inspect.getdoc(getattr(thing, member))], name


@unix_only
def test_damaged_record_is_a_verdict_of_status_and_no_error(store, tmp_path):
    store.lock("x").acquire().release()
    # A directory store keeps a small record in the target of a symbolic link.
    for version in list((tmp_path / "locks" / "x.lock#").glob("v.*")):
        damaged = str(version.readlink()).replace('{"format"', 'X"format"')
        version.unlink()
        version.symlink_to(damaged)
    assert store.status("x")["jobs"][0]["health"] == "unreadable"


@unix_only
def test_damaged_record_stays_unchanged(store, tmp_path):
    record = tmp_path / "locks" / "x.lock"
    record.parent.mkdir(exist_ok=True)
    record.write_text("{")
    with pytest.raises(leaselock.UnreadableRecord):
        store.lock("x").acquire()
    assert record.read_text() == "{"


def test_unreachable_store_raises_without_credentials_in_the_text():
    store = leaselock.open(
        "s3://b",
        endpoint="http://127.0.0.1:1",
        allow_http=True,
        region="x",
        access_key_id="a",
        secret_access_key="a-very-secret-key",
    )
    with pytest.raises(leaselock.Unavailable) as raised:
        store.lock("x", timeout=1).acquire()
    assert "a-very-secret-key" not in str(raised.value) + repr(store) + store.url


def test_shutdown_releases_all_locks(store):
    guard = store.lock("x").acquire()
    store.shutdown()
    assert not guard.is_held
    with pytest.raises(leaselock.ShutDown):
        store.lock("x").acquire()


def test_every_kind_of_lock_accepts_the_options_in_the_signature_of_lock(store):
    def defaults(method):
        required = {"name": "x", "names": ["x"], "key": "x", "limit": 1}
        parameters = inspect.signature(method).parameters.values()
        return {one.name: required.get(one.name, one.default) for one in parameters if one.kind != one.VAR_KEYWORD}

    options = defaults(store.lock)
    del options["name"]
    quorum = leaselock.Quorum([store])
    for method in [
        *(store.lock, store.read_lock, store.write_lock, store.semaphore, store.lock_all, store.election, store.once),
        quorum.lock,
    ]:
        arguments = {**defaults(method), **options}
        assert method(**arguments)
        with pytest.raises(TypeError, match="unknown option"):
            method(**arguments, tll=3)


def test_library_says_why_an_option_cannot_work(store):
    with pytest.raises(leaselock.InvalidOptions, match="a reader cannot have a payload: only a plain lock"):
        store.read_lock("x", payload=7).acquire()
    with pytest.raises(leaselock.InvalidOptions, match="an election cannot have fairness"):
        store.election("e", fair=True).acquire()

    with store.write_lock("x", payload=7, store_clock=False):
        assert store.lock("x").inspect()["payload"] == 7
