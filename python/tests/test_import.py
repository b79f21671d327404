"""Imports between the package's files, and re-importing the package as Temporal's sandbox or a reloader does."""

import ast
import graphlib
import inspect
import subprocess
import sys
from pathlib import Path

import pytest

import leaselock
from conftest import PATIENCE

PRIVATE_FILES = sorted(Path(leaselock.__file__).parent.glob("_*.py"))

PROGRAM = """
import asyncio, atexit, importlib, logging, pickle, sys, threading
import leaselock as first

def modules():
    return [name for name in sys.modules if name.split(".")[0] == "leaselock"]

store = first.open("memory:///")
guard = store.lock("held").acquire()
public = list(first.__all__)
classes = {{name: getattr(first, name) for name in public if isinstance(getattr(first, name), type)}}
handlers = atexit._ncallbacks()
first.log_level(logging.INFO)

{again}
import leaselock as second

assert atexit._ncallbacks() == handlers
assert guard.is_held
for package in first, second:
    assert package.__all__ == public
    for name, value in classes.items():
        assert getattr(package, name) is value, name
    for used in store, package.open("memory:///"):
        assert used.lock("a").acquire().release()
        assert asyncio.run(used.lock("a").acquire_async()).release()
        assert used.lock("a")(lambda: 7)() == 7
        assert used.once("o").run(lambda: 7) == 7
    try:
        store.lock("held").acquire(timeout=0)
    except package.Timeout as error:
        assert type(pickle.loads(pickle.dumps(error))) is package.Timeout
    else:
        sys.exit("two holders")

# The level of the log has stayed.
logged = threading.Event()
logging.getLogger("leaselock").setLevel(logging.INFO)
logging.getLogger("leaselock").addFilter(lambda record: "last" in record.getMessage() and logged.set())
store.lock("last").acquire().release()
assert logged.wait({patience})
"""

AGAIN = {
    "all modules deleted": "for name in modules(): del sys.modules[name]",
    "package deleted": "del sys.modules['leaselock']",
    "submodules deleted": "for name in modules():\n    if name != 'leaselock': del sys.modules[name]",
    "package reloaded": "importlib.reload(first)",
    "all modules reloaded": "for name in modules(): importlib.reload(sys.modules[name])",
}


@pytest.mark.parametrize("again", AGAIN)
def test_second_import_changes_nothing(again):
    program = PROGRAM.format(again=AGAIN[again], patience=PATIENCE / 2)
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=PATIENCE)
    assert done.returncode == 0, done.stderr


def test_files_import_each_other_without_a_circle():
    """Imports that exist only for type checkers count too, because readers follow them."""
    imports = {}
    for file in [*Path(leaselock.__file__).parent.glob("*.py"), *Path(leaselock.__file__).parent.glob("*.pyi")]:
        statements = [
            node
            for node in ast.walk(ast.parse(file.read_text("utf-8")))
            if isinstance(node, ast.ImportFrom) and node.level
        ]
        imports[file.stem] = {node.module or name.name for node in statements for name in node.names}
    assert "_lock" in imports["_store"]
    graphlib.TopologicalSorter(imports).prepare()


def imported_before_a_fork():
    # -S stops installed packages from importing arbitrary modules. The -X option has no effect before Python 3.15.
    program = (
        f"import sys; sys.path[:] = {sys.path!r}; import leaselock; leaselock._import_everything(); print(*sys.modules)"
    )
    command = [sys.executable, "-S", "-X", "lazy_imports=all", "-c", program]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=True)
    return set(done.stdout.split())


def test_every_private_module_is_imported_before_a_fork():
    assert {f"leaselock.{file.stem}" for file in PRIVATE_FILES} - imported_before_a_fork() == {"leaselock.__init__"}


def standard_imports_of(file):
    nodes = list(ast.walk(ast.parse(file.read_text("utf-8"))))
    whole = {alias.name for node in nodes if isinstance(node, ast.Import) for alias in node.names}
    return whole | {node.module for node in nodes if isinstance(node, ast.ImportFrom) and not node.level}


def test_standard_modules_that_we_use_are_imported_before_a_fork():
    """The three exceptions would register hooks during the fork. We only use them if the program does too."""
    used = {name for file in PRIVATE_FILES for name in standard_imports_of(file)}
    in_this_version = {name for name in used if name.partition(".")[0] in sys.stdlib_module_names}
    assert in_this_version - imported_before_a_fork() == {"asyncio", "concurrent.futures", "logging"}
    assert set(leaselock._STANDARD_MODULES) <= used


def test_only_one_file_imports_logging():
    """`log` in that file knows when the import is safe with respect to forks."""
    assert [file.name for file in PRIVATE_FILES if "logging" in standard_imports_of(file)] == ["_threads.py"]


def test_no_file_reaches_into_the_private_fields_of_another():
    """Files must call methods instead. Package-internal methods also start with an underscore, so calls are exempt."""
    fields, reads = {}, {}
    for file in PRIVATE_FILES:
        nodes = list(ast.walk(ast.parse(file.read_text("utf-8"))))
        methods = {node.func for node in nodes if isinstance(node, ast.Call)}
        private = [
            node
            for node in nodes
            if isinstance(node, ast.Attribute) and node.attr.startswith("_") and node not in methods
        ]
        fields[file.name] = {
            node.attr for node in private if ast.unparse(node.value) == "self" and isinstance(node.ctx, ast.Store)
        }
        reads[file.name] = {node.attr for node in private if ast.unparse(node.value) != "self"}

    all_fields = set().union(*fields.values())
    assert "_place" in all_fields & reads["_lease.py"]
    for name in fields:
        assert reads[name] & all_fields <= fields[name], name


def test_public_methods_are_defined_in_their_classes():
    """This lets an editor's "go to definition" find the code and its docstring."""
    for kind in [leaselock.Store, leaselock.Lock, leaselock.Guard, leaselock.Run, leaselock.Once, leaselock.Each]:
        for name, member in vars(kind).items():
            if not name.startswith("_"):
                function = getattr(member, "fget", member)
                assert function.__qualname__ == f"{kind.__name__}.{name}"
                assert function.__doc__.splitlines()[0] in inspect.getsource(function)
