#!/usr/bin/env python3
"""Runs the documentation's code blocks as a reader would, and compares their output with what the pages show.

Each page gets a fresh home directory, where its blocks run from top to bottom. `leaselock` is on PATH, and
LEASELOCK_STORE points to an empty directory store. A block's language determines how it's tested:

    console     Types each line starting with `$ ` into a shared shell, and compares the output with the lines that
                follow.
    sh, bash    Runs the block in the same shell. Every command must succeed.
    python      Runs the block in a shared interpreter, so later blocks can use its variables.
    js, ts      Type-checks the block, and runs it in Node.js as a separate ES module. A global `store` is already open.
    rust        Checks that src/lib.rs includes the page. That makes the block a doctest, which `./test doc-tests` runs.
    json, toml  Parses the block.
    text        Nothing, since it isn't code.

Fencing tokens, times, durations, ids, process ids and host names are normalised before output is compared. Small
integers, such as exit codes, must match. Use `...` for any other variable text. On its own line, it matches any number
of lines.

To change how a block is tested, put an HTML comment on the line before it. Readers don't see these comments. Keep each
on a line of its own: the test rejects a comment that is wrapped or isn't in this table.

    file: NAME       Saves the block under this name, for later blocks to use.
    output           The block must match the output of the preceding Python, JavaScript or TypeScript block.
    copy of: PATH    The block must be an excerpt from this file, which has its own test.
    tested by: PATH  This program extracts the block and runs it, usually in a real tool.
    not run: REASON  Skips a block that needs a cloud account or installs software. The test prints how many it skipped.
    run: COMMAND     Runs a hidden shell command, and needs no block. $CHECKOUT is the repository root.

Tests also run on busy hosts, where any process may stall for seconds. Wherever a reader would just wait a moment, add a
`run:` comment that waits for the condition, such as a lock being held.

The Python interpreter running this script must be able to import leaselock, and the package in node/ must be built.
"""

import argparse
import contextlib
import json
import os
import select
import signal
import subprocess
import sys
import tempfile
import time
import tomllib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import transcripts
from markdown_blocks import ROOT, blocks_of, pages_for_users

#: This timeout only exists to catch hangs, so it's far longer than a step needs, even on a host that stalls.
STEP_TIMEOUT_SECONDS = int(os.environ.get("STEP_TIMEOUT_SECONDS", "120"))

#: A stand-in for cargo that runs the prebuilt program. Pages tell readers to build with cargo, but rebuilding for each
#: page would take minutes.
CARGO = r"""#!/bin/sh
case " $* " in
    " run "*"--example "*) program=$(echo "$*" | sed 's/.*--example \([^ ]*\).*/\1/') ;;
    " run "*"-p leaselock-cli "*) program=leaselock ;;
    *) echo "the tests of the documents cannot run: cargo $*" >&2; exit 1 ;;
esac
while [ $# -gt 0 ] && [ "$1" != -- ]; do shift; done
[ $# -eq 0 ] || shift
exec "$program" "$@"
"""

#: Runs each input line as a code block in a shared namespace, and replies with what the block printed.
PYTHON_RUNNER = r"""
import ast, contextlib, inspect, io, json, linecache, os, sys, traceback, types

answers = os.fdopen(os.dup(1), "w")
os.dup2(2, 1)
main = sys.modules["__main__"] = types.ModuleType("__main__")
loop = None
for number, line in enumerate(sys.stdin):
    source, name = json.loads(line), f"<block {number}>"
    linecache.cache[name] = (len(source), None, source.splitlines(True), name)
    printed, error = io.StringIO(), ""
    try:
        with contextlib.redirect_stdout(printed):
            result = eval(compile(source, name, "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), vars(main))
            if inspect.iscoroutine(result):
                import asyncio
                loop = loop or asyncio.new_event_loop()
                loop.run_until_complete(result)
    except BaseException:
        error = traceback.format_exc()
    print(json.dumps([printed.getvalue(), error]), file=answers, flush=True)
"""

#: Defines a global `store`. Each JavaScript or TypeScript block is a separate module, so it would otherwise have to
#: open its own.
NODE_GLOBALS = {
    "globals.d.ts": 'declare const store: import("leaselock").Store;',
    "globals.mjs": 'import { open } from "leaselock"; globalThis.store = open(process.env.LEASELOCK_STORE);',
}


class Failure(Exception):
    """Raised when a block doesn't do what its page says."""


class Interpreter:
    """A subprocess that replies to each input with one line."""

    def __init__(self, command, home, environment):
        self.process = subprocess.Popen(
            command,
            cwd=home,
            env=environment,
            text=True,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )

    def ask(self, text):
        self.process.stdin.write(text + "\n")
        self.process.stdin.flush()
        ready, _, _ = select.select([self.process.stdout], [], [], STEP_TIMEOUT_SECONDS)
        if not ready:
            raise Failure(f"it has not ended after {STEP_TIMEOUT_SECONDS} s")
        answer = self.process.stdout.readline()
        if not answer:
            raise Failure("it has ended the interpreter, by a syntax error or by exiting")
        return answer

    def close(self):
        """Kills the interpreter and everything it started, including children in other process groups."""
        for entry in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(ProcessLookupError):
                if os.getsid(int(entry.name)) == self.process.pid:
                    os.kill(int(entry.name), signal.SIGKILL)
        self.process.wait()


class Output:
    """The file that captures one command's output. A background job keeps writing to it while later commands run."""

    def __init__(self, path):
        self.path = path
        self.shown = 0

    def unshown(self):
        return self.path.read_text(errors="replace")[self.shown :]


class Terminal:
    """A single bash session that runs all of a page's commands, as a reader would type them."""

    def __init__(self, home, environment, folder):
        self.bash = Interpreter(["bash"], home, environment)
        self.home = home
        self.folder = folder
        self.commands = 0
        self.background_outputs = []

    def enter(self, command):
        """Runs `command`, and returns its output and the part of the command that failed, if any."""
        self.commands += 1
        output = Output(self.folder / f"output-{self.commands}")
        # The subshell restores `$?`, because a page may print it. We detect failures with a trap, since `set -e` would
        # exit the shell.
        failed = self.bash.ask(
            f"(exit ${{__status:-0}}); {{ {command.rstrip()}\n}} </dev/null >>'{output.path}' 2>&1; __status=$?\n"
            "echo \"${__failed//$'\\n'/ }\"; __failed="
        )
        return output, failed.strip()

    def run_script(self, script):
        output, failed = self.enter(f"trap '__failed=$BASH_COMMAND' ERR\n{script.rstrip()}\ntrap - ERR")
        if failed:
            raise Failure(f"this command failed: {failed}\n{output.unshown()}")

    def run_transcript(self, transcript):
        for command, shown in transcripts.commands_of(transcript):
            output, _ = self.enter(command)
            is_background = command.split(" #")[0].rstrip().endswith("&")
            if is_background:
                self.background_outputs.append(output)
            if not (is_background and not shown):
                self.await_output(command, shown, output)

    def await_output(self, command, shown, own):
        """Waits for the output that the page shows below `command`.

        As in a real terminal, a background job's output may appear below any later command.
        """
        others = [output for output in self.background_outputs if output is not own]
        candidates = [[own], *([own, other] for other in others), *([other, own] for other in others)]
        deadline = time.monotonic() + STEP_TIMEOUT_SECONDS
        while not any(self.accept(shown, outputs) for outputs in candidates):
            if not self.background_outputs or time.monotonic() > deadline:
                printed = transcripts.as_pages_show_it(own.unshown(), self.home)
                raise Failure(f"$ {command}-- the page shows:\n{shown}-- it printed:\n{printed}")
            time.sleep(0.1)

    def accept(self, shown, outputs):
        """If `outputs` match what the page shows, marks them as shown and returns True."""
        texts = [output.unshown() for output in outputs]
        if not transcripts.matches(shown, transcripts.as_pages_show_it("".join(texts), self.home)):
            return False
        for output, text in zip(outputs, texts, strict=True):
            output.shown += len(text)
        return True


class NodeProject:
    """A Node.js project for one page's JavaScript and TypeScript, with the packages a reader would have installed."""

    def __init__(self, folder, environment):
        self.sources, self.compiled = folder / "sources", folder / "compiled"
        self.environment = environment
        # Node.js also searches parent directories, so scripts in the reader's home find these packages too.
        self.packages = folder / "node_modules"
        self.packages.mkdir()
        (self.packages / "leaselock").symlink_to(ROOT / "node")
        (self.packages / "@types").symlink_to(ROOT / "node/node_modules/@types")
        self.sources.mkdir()
        for name, code in NODE_GLOBALS.items():
            (self.sources / name).write_text(code)

    def compile(self, blocks):
        """Type-checks and compiles the blocks that we run or save. To save time, tsc runs once per language."""
        for language in ("js", "ts"):
            names = []
            for block in blocks:
                if block.language == language and block.directive in ("", "file"):
                    name = block.argument or f"line-{block.line}.m{language}"
                    (self.sources / name).write_text(block.code)
                    names.append(name)
            if not names:
                continue
            # JavaScript can't declare types, so it's not checked strictly.
            options = ["--strict", "true"] if language == "ts" else ["--strict", "false", "--allowJs", "--checkJs"]
            options += ["--target", "esnext", "--module", "nodenext", "--types", "node", "--skipLibCheck"]
            options += ["--rootDir", self.sources, "--outDir", self.compiled]
            self.call([ROOT / "node/node_modules/.bin/tsc", *options, "globals.d.ts", *names], self.sources)

    def run(self, block, home):
        """Runs a compiled block and returns its output."""
        module = self.compiled / f"line-{block.line}.mjs"
        return self.call(["node", "--import", self.sources / "globals.mjs", module], home)

    def call(self, command, folder):
        settings = {"cwd": folder, "env": self.environment, "timeout": STEP_TIMEOUT_SECONDS}
        ended = subprocess.run(command, check=False, text=True, capture_output=True, **settings)
        if ended.returncode != 0:
            raise Failure(f"{Path(command[0]).name} has failed:\n{ended.stdout}{ended.stderr}")
        return ended.stdout


class Reader:
    """Simulates a reader working through one page."""

    def __init__(self, page, command, folder):
        self.page = page
        self.home = folder / "home"
        environment = prepare_home(self.home, command, folder)
        self.terminal = Terminal(self.home, environment, folder)
        self.python = Interpreter([sys.executable, "-c", PYTHON_RUNNER], self.home, environment)
        self.node = NodeProject(folder, environment)
        self.printed = ""

    def close(self):
        self.terminal.bash.close()
        self.python.close()

    def check(self, block):
        match block.directive:
            case "file":
                path = self.home / block.argument
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_text(block.code)
                path.chmod(0o755 if block.code.startswith("#!") else 0o644)
            case "copy of":
                original = " ".join((ROOT / block.argument).read_text().split())
                if " ".join(block.code.split()) not in original:
                    raise Failure(f"it is no excerpt of {block.argument}")
            case "tested by":
                if self.page.name not in (ROOT / block.argument).read_text():
                    raise Failure(f"{block.argument} does not mention this page")
            case "not run":
                if not block.argument:
                    raise Failure("'not run' needs a reason")
            case "output":
                printed = transcripts.as_pages_show_it(self.printed, self.home)
                if not transcripts.matches(block.code, printed):
                    raise Failure(f"-- the page shows:\n{block.code}-- it printed:\n{printed}")
            case _:
                self.run(block)

    def run(self, block):
        match block.language:
            case "console":
                self.terminal.run_transcript(block.code)
            case "sh" | "bash":
                self.terminal.run_script(block.code)
            case "python":
                self.printed, error = json.loads(self.python.ask(json.dumps(block.code)))
                if error:
                    raise Failure(error)
            case "js" | "ts":
                self.printed = self.node.run(block, self.home)
            case "rust":
                if f'"../{self.page.relative_to(ROOT)}"' not in (ROOT / "src/lib.rs").read_text():
                    raise Failure("src/lib.rs does not include this page, so its Rust code is no doctest")
            case "json":
                json.loads(block.code)
            case "toml":
                tomllib.loads(block.code)
            case "text":
                pass
            case other:
                raise Failure(f"nothing runs the language '{other}': say in a comment how the block is tested")


def prepare_home(home, command, folder):
    """Creates the reader's directories, and returns an environment free of the developer's own settings."""
    programs, runtime = folder / "bin", folder / "runtime"
    for path in [home, home / "locks", programs, runtime]:
        path.mkdir(mode=0o700)
    (programs / "leaselock").symlink_to(command)
    (programs / "cargo").write_text(CARGO)
    (programs / "cargo").chmod(0o755)
    path = [programs, command.parent / "examples", Path(sys.executable).parent, os.environ["PATH"]]
    return {
        # Lets hidden steps fetch files that a reader would copy from the repository.
        "CHECKOUT": str(ROOT),
        "HOME": str(home),
        "LANG": "C.UTF-8",
        "LEASELOCK_STORE": f"file://{home}/locks",
        "PATH": ":".join(map(str, path)),
        "PYTHONPATH": os.environ.get("PYTHONPATH", ""),
        "PYTHONUNBUFFERED": "1",
        "XDG_RUNTIME_DIR": str(runtime),
    }


def check_page(page, command):
    """Checks one page, prints the result and returns whether it passed. Stops at the first failing block."""
    name, blocks = page.relative_to(ROOT), blocks_of(page)
    if not blocks:
        return True
    began = time.monotonic()
    with (
        tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder,
        contextlib.closing(Reader(page, command, Path(folder))) as reader,
    ):
        place = name
        try:
            reader.node.compile(blocks)
            for block in blocks:
                place = f"{name}:{block.line}"
                reader.check(block)
        except (Failure, ValueError, OSError, subprocess.TimeoutExpired) as failure:
            print(f"FAILED {place}: {failure}", flush=True)
            return False
    not_run = sum(block.directive == "not run" for block in blocks)
    remark = f", of which {not_run} are NOT RUN" if not_run else ""
    print(f"{name}: {len(blocks)} blocks{remark}, {time.monotonic() - began:.0f} s", flush=True)
    return True


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--command", type=Path, required=True, help="the built leaselock command")
    parser.add_argument("pages", type=Path, nargs="*", help="by default, all pages for users")
    arguments = parser.parse_args()
    pages = [page.resolve() for page in arguments.pages] or pages_for_users()
    # Check pages in parallel, since they spend most of their time waiting for leases.
    with ThreadPoolExecutor(4) as pool:
        results = list(pool.map(lambda page: check_page(page, arguments.command.resolve()), pages))
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
