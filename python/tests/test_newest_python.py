"""Features specific to Python 3.14 and 3.15: deferred annotations, lazy imports and `frozendict`."""

# The annotations use undefined names, which these versions allow.
# ruff: noqa: F821

import concurrent.futures
import dataclasses
import functools
import inspect
import os
import pickle
import subprocess
import sys
import typing

import annotationlib
import pytest

import leaselock
from conftest import PATIENCE

since_3_15 = pytest.mark.skipif(sys.version_info < (3, 15), reason="needs Python 3.15")


@dataclasses.dataclass
class Receipt:
    id: int


class Entry(typing.TypedDict):
    unknown: Unknown
    receipt: Receipt


@pytest.fixture
def store():
    return leaselock.open("memory:///")


@pytest.mark.parametrize("tool", ["once", "lock"])
def test_annotations_of_parameters_are_not_evaluated(store, tool):
    evaluated = []

    def plain(order: evaluated.append(1), note: Unknown = "", *, cents: os.unknown = 5) -> int:
        return order

    def guarded(guard: evaluated.append(2), order: Unknown) -> Unknown:
        return order

    class Till:
        def __call__(self, order: evaluated.append(3), other: Till = None) -> int:
            return order

    forms = [plain, guarded, Till(), Till().__call__, functools.partial(plain, cents=6), functools.cache(plain)]
    for order, work in enumerate(forms):
        assert getattr(store, tool)("pay/{order}")(work)(order=order) == order
        assert store.once(f"run/{order}").run(plain, order) == order
        assert store.once(f"guarded/{order}").run(guarded, order) == order
        assert store.once(f"own/{order}").run(guarded, "a guard", order) == order
        assert store.each(f"each/{order}").run([1], work)["done"] == 1
    assert evaluated == []


def test_others_can_read_the_annotations_later_and_without_guard(store):
    @store.once("pay/{order}")
    def pay(guard: Unknown, order: Later, cents: int = 5) -> str: ...

    class Later:
        pass

    assert typing.get_type_hints(pay) == {"order": Later, "cents": int, "return": str}
    assert annotationlib.get_annotations(pay, format=annotationlib.Format.STRING)["order"] == "Later"
    signature = inspect.signature(pay)
    assert signature.return_annotation is str and signature.parameters["order"].annotation is Later
    assert signature.replace(return_annotation=int).bind(1).arguments == {"order": 1}
    assert list(inspect.signature(store.lock("x")(pay)).parameters) == ["order", "cents"]


def test_result_is_checked_beside_unknown_names(store):
    class Local:
        pass

    class Till:
        class Slip:
            pass

        def pay(self, path: Unknown) -> Slip: ...
        def copy(self, path: Unknown) -> Till: ...

    def plain(path: Unknown) -> Receipt: ...
    def quoted(path: os.unknown) -> "Receipt": ...
    def local(path: Unknown) -> list[Local] | None: ...
    def entry(path: Unknown) -> Entry: ...

    for work in [plain, quoted, local, entry, Till().pay, Till().copy, store.lock("x")(plain)]:
        with pytest.raises(TypeError, match="pass encode and decode"):
            store.once("pay/1").run(work, "path")
    assert list(store.names()) == []


@since_3_15
def test_frozendict_counts_as_a_dict(store):
    def work() -> frozendict[str, int]:
        return frozendict(cents=5)

    def unstorable() -> frozendict[str, Receipt]: ...

    assert store.once("a", fingerprint=frozendict(cents=5)).run(work) == {"cents": 5}
    assert store.once("a", fingerprint={"cents": 5}).run(work) == {"cents": 5}
    with pytest.raises(TypeError, match="Receipt"):
        store.once("b").run(unstorable)
    with pytest.raises(TypeError, match="returned a Future"):
        store.once("c").run(lambda: frozendict(upload=concurrent.futures.Future()))


def with_lazy_imports(program, given=b""):
    command = [sys.executable, "-X", "lazy_imports=all", "-c", program]
    return (
        subprocess.run(command, input=given, stdout=subprocess.PIPE, timeout=PATIENCE, check=True)
        .stdout.decode()
        .split()
    )


@since_3_15
def test_store_can_be_unpickled_with_lazy_imports(shared_url):
    program = "import pickle, sys; print(pickle.load(sys.stdin.buffer).once('a').run(lambda: 7))"
    assert with_lazy_imports(program, pickle.dumps(leaselock.open(shared_url))) == ["7"]


@since_3_15
def test_public_names_are_the_same_with_lazy_imports():
    assert with_lazy_imports("import leaselock; print(*leaselock.__all__)") == leaselock.__all__


@since_3_15
def test_only_the_annotation_of_the_result_begins_a_lazy_import():
    program = """if True:
        import colorsys, fractions, leaselock, sys

        def pay(guard: colorsys.Color, order: colorsys.Color) -> fractions.Fraction: ...

        store = leaselock.open("memory:///")
        store.lock("pay/{order}")(pay)(1)
        try:
            store.once("pay/{order}")(pay)
        except TypeError:
            print("colorsys" in sys.modules)
    """
    assert with_lazy_imports(program) == ["False"]
