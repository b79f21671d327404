"""Scenes that force the interleavings in which table tools lose data, to test the recipes in docs/tasks/tables.md.

test_tables.py runs them. Most scenes run one of the recipes twice: once as written, and once in a *naive*
version that omits one precaution. The naive run must lose data, which proves that the scene reaches the harmful
interleaving and that the precaution is still needed.
"""

import contextlib
import http.client
import io
import multiprocessing
import os
import re
import signal
import subprocess
import sys
import threading
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from unittest import mock
from urllib.parse import urlsplit

from checks import PATIENCE, changed, expect, wait_for


class Relay(ThreadingHTTPServer):
    """A proxy for the emulator that can hold back one upload, lose the response to one write, or ignore conditions."""

    request_queue_size = 128

    def __init__(self, emulator):
        super().__init__(("127.0.0.1", 0), Forward)
        self.emulator = urlsplit(emulator).netloc
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.mutex = threading.Lock()
        self.hold_next_upload(None)
        self.lost_answer = None
        #: A write whose path contains one of these strings loses its `If-None-Match`, as on a server that ignores it.
        self.unconditional = set()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def handle_error(self, request, client_address):
        # Clients may disconnect, for example when the hedge for a slow request gets its response first.
        if not isinstance(sys.exc_info()[1], ConnectionError):
            super().handle_error(request, client_address)

    def hold_next_upload(self, part_of_path):
        with self.mutex:
            self.wanted = part_of_path
            self.holds, self.released = False, threading.Event()
            self.looks_at_locks = Counter()

    def on_request(self, method, path):
        with self.mutex:
            if self.holds and method == "GET" and "/locks/" in path:
                self.looks_at_locks[path] += 1
            if self.holds or method != "PUT" or not self.wanted or self.wanted not in path:
                return
            self.holds, released = True, self.released
        released.wait()

    @contextlib.contextmanager
    def losing_an_answer(self, part_of_target, meanwhile=lambda: None):
        """Loses the response to the next write whose target contains `part_of_target`.

        The relay lets the emulator apply the write, calls `meanwhile`, and then responds with status 500. A target is
        an upload's path or the name of a Glue operation.
        """
        self.lost_answer = (part_of_target, meanwhile)
        try:
            yield
            assert self.lost_answer is None, f"no write to {part_of_target}"
        finally:
            self.lost_answer = None

    def loses_answer_to(self, target):
        with self.mutex:
            if not self.lost_answer or self.lost_answer[0] not in target:
                return False
            _, meanwhile = self.lost_answer
            self.lost_answer = None
        meanwhile()
        return True

    def sees_a_waiter(self):
        """Returns whether a job is polling a lock or a `once` key. Acquiring one without waiting takes fewer reads."""
        with self.mutex:
            return any(count >= 5 for count in self.looks_at_locks.values())


class Forward(BaseHTTPRequestHandler):
    # HTTP/1.1 makes the handler respond to boto's "Expect: 100-continue".
    protocol_version = "HTTP/1.1"

    def forward(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.on_request(self.command, self.path)
        del self.headers["Expect"]
        if self.command == "PUT" and any(part in self.path for part in self.server.unconditional):
            del self.headers["If-None-Match"]
        emulator = http.client.HTTPConnection(self.server.emulator)
        emulator.request(self.command, self.path, body, dict(self.headers))
        response = emulator.getresponse()
        content = response.read()
        emulator.close()

        is_applied_write = self.command in ("PUT", "POST") and response.status == 200
        if is_applied_write and self.server.loses_answer_to(self.headers.get("X-Amz-Target", self.path)):
            self.send_response_only(500)
            self.send_header("Content-Length", "0")
            self.end_headers()
            return

        self.send_response_only(response.status)
        for name, value in response.getheaders():
            if name.lower() not in ("content-length", "transfer-encoding", "connection"):
                self.send_header(name, value)
        length = response.getheader("Content-Length", 0) if self.command == "HEAD" else len(content)
        self.send_header("Content-Length", str(length))
        self.end_headers()
        self.wfile.write(content)

    do_DELETE = do_GET = do_HEAD = do_POST = do_PUT = forward


#: Globals for the jobs in this process. They persist between jobs, as they would in a long-lived worker.
VARIABLES = {"__name__": __name__}


def job(code, variables):
    VARIABLES.update(variables)
    try:
        exec(compile(code, "recipe", "exec"), VARIABLES)
    except Exception as error:
        # Some tools raise exceptions that can't be pickled.
        raise RuntimeError(f"{type(error).__name__}: {error}") from error


def start_job(code, variables, **environment):
    """Starts a job in its own process, so that it can be killed without killing a worker. Returns the process."""
    process = multiprocessing.get_context("spawn").Process(target=job, args=(code, variables))
    with mock.patch.dict(os.environ, environment):
        process.start()
    return process


def inputs_after_an_empty_one(schema):
    """Returns the variables for two jobs that each read a CSV file. The first file contains only a header."""
    import polars

    return [{"orders": polars.read_csv(io.StringIO(text), schema=schema)} for text in ("cents\n", "cents\n500\n70\n")]


def elsewhere(code, name):
    """Rewrites `code` so that the naive run has its own table and lock."""
    return code.replace(name, f"naive-{name}")


def on_table(code, name):
    """Rewrites a recipe for the `orders` table to use the table `name`, with its own lock."""
    return re.sub(r'(?<=["/.])orders(?=(\.lance)?")', name, code)


def sharing(code):
    """Rewrites a recipe to write under the shared lock."""
    return changed(code, r"with store\.write_lock", "with store.read_lock")


def kind_of(error):
    """Returns the name of the exception that a job raised, or None."""
    return error and str(error).split(":")[0]


class Scenes:
    """Runs scenes on two worker processes that access the bucket `lake` via `relay`. `share` is a local directory."""

    def __init__(self, lake, share, relay, workers):
        self.lake, self.share, self.relay, self.workers = lake, share, relay, workers

    def overtake(self, code, upload, slow, fast, *, is_naive):
        """Stalls one job at an upload while a second job gets as far as it can. Returns each job's error.

        `slow` and `fast` are the two jobs' variables. In a naive run, the second job must run to completion.
        """
        # Run the imports in advance. On a busy host, they could take so long that the stalled request times out.
        imports = "\n".join(re.findall(r"^(?:import|from) .*", code, re.M))
        self.workers[1].submit(job, imports, fast).result()

        self.relay.hold_next_upload(upload)
        try:
            first = self.workers[0].submit(job, code, slow)
            wait_for("the upload", lambda: self.relay.holds or first.done())
            assert self.relay.holds, f"no upload to {upload}: {first.exception()}"
            second = self.workers[1].submit(job, code, fast)
            wait_for("the second job", lambda: second.done() or (not is_naive and self.relay.sees_a_waiter()))
        finally:
            self.relay.released.set()
        return [first.exception(PATIENCE), second.exception(PATIENCE)]

    def take_turns(self, code, turns):
        """Runs one job per set of variables, alternating between the two workers. The jobs never overlap."""
        for number, variables in enumerate(turns):
            self.workers[number % 2].submit(job, code, variables).result()

    def break_lease(self, lock_in):
        """Frees a lock immediately, as if its holder were frozen and the lease had expired."""
        import leaselock

        lock_in(leaselock.open(f"{self.lake}/locks")).break_lease(force=True, now=True)

    def kill_at_upload(self, code, upload, lock, variables):
        """Kills a job during an upload, which never reaches the store, and frees the job's lock."""
        self.relay.hold_next_upload(upload)
        process = start_job(code, variables)
        try:
            wait_for("the upload", lambda: self.relay.holds or not process.is_alive())
            assert self.relay.holds, f"no upload to {upload}"
        finally:
            process.kill()
            process.join()
            self.relay.hold_next_upload(None)
        self.break_lease(lambda store: store.write_lock(lock))

    def retry_after_a_lost_answer(self, code, target, variables):
        """Runs a job whose commit is applied but gets an error response, then retries the job. Returns both errors."""
        with self.relay.losing_an_answer(target):
            first = self.workers[0].submit(job, code, variables).exception(PATIENCE)
        second = self.workers[0].submit(job, code, variables).exception(PATIENCE)
        return [kind_of(first), kind_of(second)]

    def freeze(self, code, line, lock, variables, next_code):
        """Simulates a job that freezes and loses its lock just after the line matching `line`.

        During the freeze, the next holder runs `next_code`. Both jobs get `variables`. Returns the name of the
        exception that the frozen job raised.
        """
        import leaselock

        def next_holder(guard):
            self.break_lease(lambda store: store.write_lock(lock))
            self.workers[0].submit(job, next_code, variables).result()
            # Otherwise the job wouldn't notice the lost lease until its next renewal.
            with contextlib.suppress(leaselock.Lost):
                guard.confirm()

        frozen = changed(code, r"(?m)^(with store\.write_lock\(.*?\)).*:$", r"\1 as guard:")
        frozen = changed(frozen, rf"({line}.*\n)", r"\1    next_holder(guard)\n")
        try:
            exec(frozen, {"next_holder": next_holder, **variables})
        except Exception as error:
            return type(error).__name__
        raise AssertionError("the frozen job has noticed nothing")

    def lance_late_commit(self, code, creation):
        """A job and its retry both see a primary key as new, and both commit."""
        import lance
        import polars

        def ids_after(creation, table):
            exec(on_table(creation, table), {"polars": polars})
            merge = on_table(code, table)
            row = {"orders": polars.DataFrame({"id": [2, 2], "day": ["monday", "tuesday"]})}
            expect(self.freeze(merge, "merge = ", table, row, merge), "Lost", "the error of the late job")
            return lance.dataset(f"{self.lake}/{table}.lance").to_table()["id"].to_pylist()

        expect(ids_after(changed(creation, ", metadata=is_key", ""), "naive-late"), [2, 2], "no primary key")
        expect(ids_after(creation, "late"), [2], "a primary key")

        def overwritten_by(rows):
            return creation + f'lance.write_dataset({rows}, "{self.lake}/orders.lance", mode="overwrite")'

        rows = "polars.DataFrame({'id': [1], 'day': ['monday']}).to_arrow()"
        expect(sorted(ids_after(overwritten_by(rows), "uncast")), [1, 2, 2], "a plain overwrite")
        expect(
            sorted(ids_after(overwritten_by(f"{rows}.cast(schema)"), "cast")), [1, 2], "an overwrite with the schema"
        )

    def lance_lost_answer(self, code):
        import lance
        import polars

        def ids_after(code, table):
            path = f"{self.lake}/{table}.lance"
            lance.write_dataset(polars.DataFrame({"id": [1]}), path)
            row = {"orders": polars.DataFrame({"id": [2]})}
            errors = self.retry_after_a_lost_answer(on_table(code, table), f"/{table}.lance/_versions/", row)
            expect(errors[1], None, "the error of the retry")
            return sorted(lance.dataset(path).to_table()["id"].to_pylist())

        naive = changed(code, r"merge = (.*)\.merge_insert.*\n.*", r"\1.insert(orders)")
        expect(ids_after(naive, "naive-retried"), [1, 2, 2], "a repeated append")
        expect(ids_after(code, "retried"), [1, 2], "a repeated upsert")

    def lance_first_appends(self, code):
        import lance
        import polars

        def ids_after(code, table, is_naive=False):
            slow, fast = ({"orders": polars.DataFrame({"id": [number]})} for number in (1, 2))
            expect(self.overtake(code, f"/{table}/", slow, fast, is_naive=is_naive), [None, None], "errors")
            return sorted(lance.dataset(f"{self.lake}/{table}").to_table()["id"].to_pylist())

        naive = sharing(elsewhere(code, "events"))
        expect(ids_after(naive, "naive-events.lance", is_naive=True), [1], "first appends under the shared lock")
        expect(ids_after(code, "events.lance"), [1, 2], "first appends")

    def lance_ignored_conditions(self, code):
        """Two appends choose the same table version. Unless the server refuses it, the later commit wins."""
        import lance
        import polars

        def ids_after(code, table, is_naive=False):
            path = f"{self.lake}/{table}.lance"
            lance.write_dataset(polars.DataFrame({"id": [1]}), path)
            slow, fast = ({"orders": polars.DataFrame({"id": [number]})} for number in (2, 3))
            code = code.replace("events", table)
            errors = self.overtake(code, f"/{table}.lance/_versions/", slow, fast, is_naive=is_naive)
            expect(errors, [None, None], "errors")
            return sorted(lance.dataset(path).to_table()["id"].to_pylist())

        self.relay.unconditional = {"/unsafe.lance/", "/naive-unsafe.lance/"}
        expect(ids_after(code, "unsafe"), [1, 2, 3], "unconditional commits")
        shared = sharing(code)
        expect(ids_after(shared, "naive-unsafe", is_naive=True), [1, 2], "unconditional commits under the shared lock")
        expect(ids_after(shared, "atomic", is_naive=True), [1, 2, 3], "atomic commits under the shared lock")

    def lance_empty_first_input(self, code):
        import lance
        import polars

        def error_after(table, schema):
            jobs = inputs_after_an_empty_one(schema)
            self.take_turns(code.replace("events", table), jobs[:1])
            return kind_of(self.workers[0].submit(job, code.replace("events", table), jobs[1]).exception(PATIENCE))

        expect(error_after("guessed", None), "OSError", "an append after a guessed schema")
        expect(error_after("typed", {"cents": polars.Int64}), None, "an append after a fixed schema")
        expect(lance.dataset(f"{self.lake}/typed.lance").to_table()["cents"].to_pylist(), [500, 70], "the rows")

    def delta_empty_first_input(self, code):
        import polars

        def maximum_after(table, schema):
            self.take_turns(code.replace("events", table), inputs_after_an_empty_one(schema))
            return polars.read_delta(f"{self.lake}/{table}")["cents"].max()

        expect(maximum_after("guessed", None), "70", "a guessed schema")
        expect(maximum_after("typed", {"cents": polars.Int64}), 500, "a fixed schema")

    def delta_creators(self, code):
        import polars

        def outcome(code, table, other_column, is_naive=False):
            slow = {"orders": polars.DataFrame({"id": [1], "price": [10]})}
            fast = {"orders": polars.DataFrame({"id": [2], other_column: [20]})}
            # Stall at the commit, because until then the job would still notice that the table has been created.
            errors = self.overtake(code, f"/{table}/_delta_log/", slow, fast, is_naive=is_naive)
            rows = polars.read_delta(f"{self.lake}/{table}").sort("id").rows()
            return [kind_of(error) for error in errors], rows

        # Both jobs succeed, but the fast job's column is dropped from the table.
        naive = sharing(elsewhere(code, "events"))
        lost = outcome(naive, "naive-events", "cost", is_naive=True)
        expect(lost, ([None, None], [(1, 10), (2, None)]), "two creators")
        expect(outcome(code, "events", "cost"), ([None, "SchemaMismatchError"], [(1, 10)]), "different schemas")
        alike = code.replace("events", "alike")
        expect(outcome(alike, "alike", "price"), ([None, None], [(1, 10), (2, 20)]), "equal schemas")

    def delta_appends_that_add_a_column(self, code):
        import polars
        from deltalake import write_deltalake

        def errors_of(code, table, is_naive=False):
            write_deltalake(f"{self.lake}/{table}", polars.DataFrame({"id": [1]}))
            slow, fast = ({"orders": polars.DataFrame({"id": [number], "price": [10]})} for number in (2, 3))
            errors = self.overtake(
                code.replace("events", table), f"/{table}/_delta_log/", slow, fast, is_naive=is_naive
            )
            return [kind_of(error) for error in errors]

        wider = changed(code, 'mode="append"', 'mode="append", schema_mode="merge"')
        errors = errors_of(sharing(wider), "naive-wider", is_naive=True)
        expect(errors, ["CommitFailedError", None], "under the shared lock")
        expect(errors_of(wider, "wider"), [None, None], "under the exclusive lock")

    def delta_shared_appends(self, code):
        """Where commits are atomic, an append under the shared lock can overtake another without replacing it."""
        import polars
        from deltalake import write_deltalake

        write_deltalake(f"{self.lake}/atomic", polars.DataFrame({"id": [1]}))
        slow, fast = ({"orders": polars.DataFrame({"id": [number]})} for number in (2, 3))
        shared = sharing(code.replace("events", "atomic"))
        expect(self.overtake(shared, "/atomic/_delta_log/", slow, fast, is_naive=True), [None, None], "errors")
        expect(self.delta_ids("atomic"), [1, 2, 3], "atomic commits under the shared lock")

    def overtake_at_rename(self, code, lock, slow, fast, *, is_naive):
        """Like `overtake`, for a Delta table in a directory whose commits are plain renames. Returns the exit codes."""
        import leaselock

        library, marker = Path(self.share, "held_rename.so"), Path(self.share, "held-rename")
        source = Path(__file__).with_name("held_rename.c")
        subprocess.run(["cc", "-shared", "-fPIC", "-o", library, source], check=True)
        environment = {"MOUNT_ALLOW_UNSAFE_RENAME": "true", "LEASELOCK_STORE": f"{self.lake}/locks"}
        inspect = leaselock.open(f"{self.lake}/locks").write_lock(lock).inspect

        with contextlib.ExitStack() as stack:
            first = start_job(code, slow, **environment, LD_PRELOAD=str(library), HELD_RENAME=str(marker))
            stack.callback(first.kill)
            wait_for("the rename", lambda: marker.exists() or not first.is_alive())
            assert marker.exists(), "the commit was no rename"
            second = start_job(code, fast, **environment)
            stack.callback(second.kill)
            wait_for("the second job", lambda: not second.is_alive() or (not is_naive and inspect()["waiters"]))
            marker.unlink()
            first.join(PATIENCE)
            second.join(PATIENCE)
            return [first.exitcode, second.exitcode]

    def delta_unsafe_rename(self, code):
        """Two appends choose the same table version, and the later rename replaces the earlier commit."""
        import polars
        from deltalake import write_deltalake

        def ids_after(code, is_naive=False):
            table = f"renamed-{uuid.uuid4().hex}"
            path = f"{self.share}/{table}"
            write_deltalake(path, polars.DataFrame({"id": [1]}))
            code = on_table(code.replace("events", "orders"), table).replace(f"{self.lake}/{table}", path)
            slow, fast = ({"orders": polars.DataFrame({"id": [n]}), "day": f"{table}-{n}"} for n in (2, 3))
            expect(self.overtake_at_rename(code, table, slow, fast, is_naive=is_naive), [0, 0], "exit codes")
            return sorted(polars.read_delta(path)["id"])

        expect(ids_after(code), [1, 2, 3], "unsafe renames")
        expect(ids_after(sharing(code), is_naive=True), [1, 2], "unsafe renames under the shared lock")

    def delta_late_write(self, code):
        """A job loses its lock between reading and writing, and the next holder adds a row."""
        import leaselock
        import polars
        from deltalake import write_deltalake
        from deltalake.exceptions import CommitFailedError

        def ids_after(code, folder, table):
            write_deltalake(f"{folder}/{table}", polars.DataFrame({"id": [1]}))
            code = on_table(code, table).replace(f"{self.lake}/{table}", f"{folder}/{table}")

            def freeze():
                self.break_lease(lambda store: store.write_lock(table))
                self.workers[0].submit(job, code, {"orders": polars.DataFrame({"id": [2]})}).result()

            frozen = changed(code, r"(merged = .*\n)", r"\1    freeze()\n")
            with contextlib.suppress(CommitFailedError, leaselock.Lost):
                exec(frozen, {"freeze": freeze, "orders": polars.DataFrame({"id": [3]})})
                raise AssertionError("the frozen job has noticed nothing")
            return sorted(polars.read_delta(f"{folder}/{table}")["id"])

        by_uri = changed(code, r"write_deltalake\(table,", f'write_deltalake("{self.lake}/orders",')
        for folder in (self.share, self.lake):
            expect(ids_after(code, folder, "late"), [1, 2], f"a late write in {folder}")
            expect(ids_after(by_uri, folder, "late-by-uri"), [1, 3], f"a late write by URI in {folder}")
        by_polars = changed(code, r"write_deltalake\(table, merged,", "merged.write_delta(table,")
        expect(ids_after(by_polars, self.share, "late-by-polars"), [1, 3], "a late write by polars in a directory")

    def delta_ids_after_a_retry(self, code, table, errors):
        """Adds row 2, for a new day, to a table containing row 1. Expects `errors` from the job and its retry.

        The first attempt raises an exception after its commit is stored. We inject that fault:
        `delta_commit_that_times_out` shows that it really happens, but is slow.
        """
        import polars
        from deltalake import write_deltalake

        write_deltalake(f"{self.lake}/{table}", polars.DataFrame({"id": [1], "day": ["monday"]}))
        variables = {"orders": polars.DataFrame({"id": [2], "day": ["tuesday"]}), "day": "tuesday"}
        # Each table needs fresh `once` and `each` keys.
        code = re.sub(r'(?<=")(append|load)/', f"{table}-key/", on_table(code, table))
        code = changed(code, r"( +)write_deltalake\(.*\n", r"\g<0>\1if faults: raise faults.pop()\n")
        first = self.workers[0].submit(job, code, {**variables, "faults": [TimeoutError()]}).exception(PATIENCE)
        retry = self.workers[0].submit(job, code, {**variables, "faults": []}).exception(PATIENCE)
        expect([kind_of(first), kind_of(retry)], errors, "errors")
        return sorted(polars.read_delta(f"{self.lake}/{table}")["id"])

    def delta_retry(self, code):
        errors = ["TimeoutError", None]
        naive = changed(code, r"\.unique\(.*", "")
        expect(self.delta_ids_after_a_retry(naive, "naive-merged", errors), [1, 2, 2], "rows that are only added")
        expect(self.delta_ids_after_a_retry(code, "merged", errors), [1, 2], "rows that are matched by key")

    def delta_rows_without_an_id(self, code):
        import polars
        from deltalake import write_deltalake

        def outcome(code, table):
            path, schema = f"{self.lake}/{table}", {"id": polars.Int64, "day": polars.String}
            write_deltalake(path, polars.DataFrame({"id": [None], "day": ["monday"]}, schema))
            row = {"orders": polars.DataFrame({"id": [None], "day": ["tuesday"]}, schema)}
            error = self.workers[0].submit(job, on_table(code, table), row).exception(PATIENCE)
            return kind_of(error), polars.read_delta(path)["day"].to_list()

        expect(
            outcome(changed(code, "raise .*", "pass"), "naive-null"), (None, ["tuesday"]), "rows that are not checked"
        )
        expect(outcome(code, "null"), ("ValueError", ["monday"]), "rows that are checked")

    def delta_retry_under_once(self, code):
        errors = ["TimeoutError", None]
        naive = changed(code, r"if table\.transaction_version.*", "if True:")
        expect(self.delta_ids_after_a_retry(naive, "naive-marked", errors), [1, 2, 2], "a mark that is ignored")
        expect(self.delta_ids_after_a_retry(code, "marked", errors), [1, 2], "a mark that is looked for")

    def delta_mark_after_a_restore(self, code):
        import leaselock
        import polars
        from deltalake import DeltaTable, write_deltalake

        path = f"{self.lake}/restored"
        write_deltalake(path, polars.DataFrame({"id": [1]}))

        def ids_after(day, number):
            self.take_turns(on_table(code, "restored"), [{"day": day, "orders": polars.DataFrame({"id": [number]})}])
            return sorted(polars.read_delta(path)["id"])

        expect(ids_after("friday", 2), [1, 2], "the first load")
        DeltaTable(path).restore(0)
        leaselock.open(f"{self.lake}/locks").once("append/friday").forget(force=True)
        expect(ids_after("friday", 3), [1], "corrected rows under the old key")
        expect(ids_after("friday-corrected", 3), [1, 3], "corrected rows under a new key")

    def delta_retry_under_each(self, code):
        errors = ["ItemsFailed", None]
        code = f"days = [day]\ndef fetch_orders(day): return orders\n{code}"
        adding = 'write_deltalake(URI, polars.concat([polars.read_delta(URI), rows]), mode="overwrite")'
        naive = "import polars\n" + changed(code, r"write_deltalake\((.*?),.*", adding.replace("URI", r"\1"))
        expect(self.delta_ids_after_a_retry(naive, "naive-days", errors), [1, 2, 2], "an item that adds rows")
        expect(self.delta_ids_after_a_retry(code, "days", errors), [1, 2], "an item that replaces its rows")

    def delta_ids_after_a_late_commit(self, code, table):
        """Adds row 2, for a new day, to a table containing row 1. The retry commits before the first attempt does."""
        import polars
        from deltalake import write_deltalake

        write_deltalake(f"{self.lake}/{table}", polars.DataFrame({"id": [1], "day": ["monday"]}))
        variables = {"orders": polars.DataFrame({"id": [2], "day": ["tuesday"]}), "day": "tuesday"}
        # Give the retry a separate lock store, so that it proceeds as if the first attempt's leases had expired.
        code = changed(on_table(code, table), f"{self.lake}/locks", "memory:///")
        errors = self.overtake(code, f"/{table}/_delta_log/", variables, variables, is_naive=True)
        expect(errors[1], None, "the error of the retry")
        return sorted(polars.read_delta(f"{self.lake}/{table}")["id"])

    def delta_late_commit_under_once(self, code):
        naive = changed(code, ", commit_properties=mark", "")
        expect(self.delta_ids_after_a_late_commit(naive, "naive-late-mark"), [1, 2, 2], "a late append without a mark")
        expect(self.delta_ids_after_a_late_commit(code, "late-mark"), [1, 2], "a late append with a mark")

    def delta_late_commit_under_each(self, code):
        code = f"days = [day]\ndef fetch_orders(day): return orders\n{code}"
        naive = changed(code, r'mode="overwrite".*', 'mode="append")')
        expect(self.delta_ids_after_a_late_commit(naive, "naive-late-day"), [1, 2, 2], "a late item that adds rows")
        expect(self.delta_ids_after_a_late_commit(code, "late-day"), [1, 2], "a late item that replaces its rows")

    def load_days(self, code, table, batch, ids_by_day, after_fetch=lambda variables: None):
        """Runs a batch from delta_load.py in this process. `after_fetch` is passed the locals of `load_orders`."""
        import polars

        def fetch_orders(day):
            rows = [(number, day) for number in ids_by_day[day]]
            return polars.DataFrame(rows, {"id": polars.Int64, "day": polars.String}, orient="row")

        code = changed(on_table(code, table), "load/7", f"{table}-batches/{batch}")
        code = changed(code, r"( +)rows = .*\n", r"\g<0>\1after_fetch(locals())\n")
        exec(code, {"days": list(ids_by_day), "fetch_orders": fetch_orders, "after_fetch": after_fetch})

    def delta_ids(self, table):
        import polars

        return sorted(polars.read_delta(f"{self.lake}/{table}")["id"])

    def delta_two_versions_of_a_day(self, code):
        """After one batch has read row 1, the source replaces it with row 2, which a second batch loads."""
        import leaselock

        def ids_after(code, table):
            lock = leaselock.open(f"{self.lake}/locks").lock("loading/monday")
            later = []

            def overtake(_):
                # Other days must not be blocked. If they were, this job would never finish.
                pool.submit(self.load_days, code, table, "other", {"tuesday": [3]}).result(PATIENCE)
                later.append(pool.submit(self.load_days, code, table, "new", {"monday": [2]}))
                wait_for("the second batch", lambda: later[0].done() or lock.inspect()["waiters"])

            with ThreadPoolExecutor() as pool:
                self.load_days(code, table, "old", {"monday": [1]}, overtake)
            later[0].result()
            return self.delta_ids(table)

        naive = changed(code, r'lock\(f"loading/', 'read_lock(f"shared-loading/')
        expect(ids_after(naive, "naive-versions"), [1, 3], "batches that do not take turns")
        expect(ids_after(code, "versions"), [2, 3], "batches that take turns")

    def delta_lost_lock_of_a_day(self, code):
        """A batch reads row 1 and then loses the day's lock. The next holder loads row 2."""
        import leaselock

        def ids_after(code, table):
            def next_holder(variables):
                self.break_lease(lambda store: store.lock("loading/monday"))
                with ThreadPoolExecutor() as pool:
                    pool.submit(self.load_days, code, table, "new", {"monday": [2]}).result()
                # Otherwise the batch wouldn't notice the lost lease until its next renewal.
                with contextlib.suppress(leaselock.Lost):
                    variables["guard"].confirm()

            with contextlib.suppress(leaselock.ItemsFailed):
                self.load_days(code, table, "old", {"monday": [1]}, next_holder)
                raise AssertionError("the batch has not noticed its loss")
            return self.delta_ids(table)

        expect(ids_after(changed(code, r"guard\.check\(\)", "pass"), "unchecked"), [1], "a write without a check")
        expect(ids_after(code, "checked"), [2], "a write after a check")

    def delta_source_that_is_not_ready(self, code):
        import leaselock

        def ids_after_a_rerun(code, table):
            self.load_days(code, table, "first", {"sunday": [1]})
            # `fetch_orders` raises an exception if a day's ids are None.
            for ids in None, [2]:
                with contextlib.suppress(leaselock.ItemsFailed):
                    self.load_days(code, table, "second", {"monday": ids})
            return self.delta_ids(table)

        limited = changed(code, r"\)\.run\(", ", max_attempts=3).run(")
        expect(ids_after_a_rerun(limited, "naive-unready"), [1], "a batch with a limit on its attempts")
        expect(ids_after_a_rerun(code, "unready"), [1, 2], "a batch without one")

    def delta_empty_day(self, code):
        self.load_days(code, "emptied", "first", {"sunday": []})
        self.load_days(code, "emptied", "second", {"monday": [1], "tuesday": [2]})
        expect(self.delta_ids("emptied"), [1, 2], "the rows after an empty first day")
        self.load_days(code, "emptied", "third", {"monday": []})
        expect(self.delta_ids("emptied"), [2], "the rows after a day has become empty")

    def delta_commit_that_times_out(self, code):
        """An append's commit reaches the store only after the job has given up."""
        import polars
        from deltalake import DeltaTable, write_deltalake

        def ids_after(code, table):
            path = f"{self.lake}/{table}"
            write_deltalake(path, polars.DataFrame({"id": [1]}))
            self.relay.hold_next_upload(f"/{table}/_delta_log/")
            try:
                row = {"orders": polars.DataFrame({"id": [2]})}
                error = self.workers[0].submit(job, code.replace("events", table), row).exception(PATIENCE)
                assert error and self.relay.holds, f"the commit has not timed out: {error}"
            finally:
                self.relay.released.set()
            wait_for("the late commit", lambda: DeltaTable(path).version() == 1)
            try:
                return sorted(polars.read_delta(path)["id"])
            except OSError:
                return "unreadable"

        expect(ids_after(code, "slow"), [1, 2], "a late commit")
        naive = changed(code, r'write_deltalake\((".*"), orders,', r"orders.write_delta(\1,")
        expect(ids_after(naive, "naive-slow"), "unreadable", "a late commit of polars")

    def iceberg_lost_answer_of_glue(self, code):
        import polars
        from pyiceberg.catalog import load_catalog

        glue = load_catalog("glue")
        database = urlsplit(self.lake).netloc.replace("-", "_")
        glue.create_namespace(database)
        code = code.replace('"default"', '"glue"').replace("shop.", f"{database}.")

        def outcome(code, table):
            # PyIceberg only fails to recognise its own commit if the commit rewrote part of a file.
            first = polars.DataFrame({"id": [1, 3], "price": [10, 30]}).to_arrow()
            glue.create_table(f"{database}.{table}", first.schema).append(first)
            rows = {"orders": polars.DataFrame({"id": [1, 2], "price": [11, 20]})}
            errors = self.retry_after_a_lost_answer(on_table(code, table), "AWSGlue.UpdateTable", rows)
            try:
                found = glue.load_table(f"{database}.{table}").scan().to_arrow()
                return errors, sorted(polars.from_arrow(found).rows())
            except FileNotFoundError:
                return errors, "unreadable"

        expect(outcome(code, "whole"), (["ClientError", None], [(1, 11), (2, 20), (3, 30)]), "without retries")
        naive = changed(code, r", \*\*\{.*\}", "")
        expect(outcome(naive, "naive"), (["ValidationException", "FileNotFoundError"], "unreadable"), "with retries")

    def iceberg_late_commit(self, code):
        """A job and its retry both see a row's key as new, and both commit."""
        import polars
        from pyiceberg.catalog import load_catalog

        catalog = load_catalog("default")

        def outcome(code, table, first_ids, properties=()):
            first = polars.DataFrame({"id": first_ids}, schema={"id": polars.Int64}).to_arrow()
            created = catalog.create_table(f"shop.{table}", first.schema, properties=dict(properties))
            if first_ids:
                created.append(first)
            code = on_table(code, table)
            error = self.freeze(code, "table = ", table, {"orders": polars.DataFrame({"id": [2, 2]})}, code)
            return error, sorted(catalog.load_table(f"shop.{table}").scan().to_arrow()["id"].to_pylist())

        naive = changed(code, r"table\.overwrite.*", 'table.upsert(rows.to_arrow(), ["id"])')
        expect(outcome(naive, "upserted", [1]), ("Lost", [1, 2, 2]), "a late upsert")
        expect(outcome(code, "late", [1]), ("ValidationException", [1, 2]), "a late overwrite")
        expect(outcome(code, "empty", []), ("ValidationException", [2]), "a late overwrite of an empty table")
        weaker = {"write.update.isolation-level": "snapshot"}
        expect(outcome(code, "weaker", [1], weaker), ("Lost", [1, 2, 2]), "a late overwrite with snapshot isolation")

    def new_icechunk_repository(self, prefix):
        """Creates and returns a repository containing an empty array, `days`."""
        import icechunk
        import zarr

        storage = icechunk.s3_storage(bucket=urlsplit(self.lake).netloc, prefix=prefix, from_env=True)
        repository = icechunk.Repository.create(storage)
        session = repository.writable_session("main")
        zarr.create_array(session.store, name="days", shape=0, chunks=4, dtype="int64")
        session.commit("empty")
        return repository

    def icechunk_lost_lock(self, code):
        """A job loses its lock before committing, and the next holder hasn't committed yet."""
        import zarr

        def days_after(code, prefix):
            repository = self.new_icechunk_repository(prefix)
            error = self.freeze(code.replace("visits", prefix), r"\.append\(", prefix, {"day": 1}, "pass")
            expect(error, "Lost", "the error of the late job")
            return zarr.open_array(repository.readonly_session("main").store, path="days", mode="r")[:].tolist()

        expect(days_after(changed(code, r"guard\.check\(\)", "pass"), "unchecked"), [1], "a commit without a check")
        expect(days_after(code, "checked"), [], "a commit after a check")

    def icechunk_lost_answer(self, code):
        import zarr

        def outcome(code, prefix, is_followed):
            repository = self.new_icechunk_repository(prefix)
            code = code.replace("visits", prefix)

            def follow():
                if is_followed:
                    self.workers[1].submit(job, code, {"day": 2}).result()

            with self.relay.losing_an_answer(f"/{prefix}/repo", meanwhile=follow):
                error = self.workers[0].submit(job, code, {"day": 1}).exception(PATIENCE)
            days = zarr.open_array(repository.readonly_session("main").store, path="days", mode="r")
            return kind_of(error), days[:].tolist()

        # The exclusive lock keeps other writers out until the commit has returned.
        expect(outcome(code, "alone", is_followed=False), (None, [1]), "a lost answer under the lock")
        naive = sharing(code)
        expect(outcome(naive, "followed", is_followed=True), ("ConflictError", [1, 2]), "a lost answer without turns")

    def zarr_remembered_listing(self, code):
        """One worker queries the array's size, which lists the chunks. The other worker then starts a new chunk."""
        import zarr

        def counts_after(code, group):
            path = f"{self.lake}/{group}.zarr/counts"
            zarr.create_array(path, shape=5, chunks=(3,), dtype="int64")
            code = code.replace("visits", group)
            # Zarr keeps one file system per set of options, and a user might query through either.
            for options in ("None", "options"):
                code += f"if day == 2: zarr.open_array('{path}', storage_options={options}).nbytes_stored()\n"
            self.take_turns(code, [{"day": day, "count": day} for day in range(5)])
            return zarr.open_array(path)[:].tolist()

        naive = changed(code, ", storage_options=options", "")
        expect(counts_after(naive, "cached"), [0, 1, 2, 0, 4], "counts with the cache")
        expect(counts_after(code, "listed"), [0, 1, 2, 3, 4], "counts")

    def zarr_chunks_of_one_shard(self, code):
        import zarr

        def counts_after(code, group, is_naive=False):
            path = f"{self.lake}/{group}/counts"
            zarr.create_array(path, shape=2, chunks=(1,), shards=(2,), dtype="int64")
            slow, fast = {"day": 0, "count": 10}, {"day": 1, "count": 20}
            expect(self.overtake(code, f"/{group}/counts/", slow, fast, is_naive=is_naive), [None, None], "errors")
            return zarr.open_array(path)[:].tolist()

        naive = sharing(elsewhere(code, "visits"))
        expect(counts_after(naive, "naive-visits.zarr", is_naive=True), [10, 0], "two chunks without turns")
        expect(counts_after(code.replace("visits", "sharded"), "sharded.zarr"), [10, 20], "two chunks")

    def polars_killed_write(self, code):
        import polars

        old = polars.DataFrame({"id": range(100_000)})
        new = {"orders": polars.DataFrame({"id": [-1]})}

        def rows_after_a_retry(code, path):
            error = self.workers[0].submit(job, code, new).exception(PATIENCE)
            return kind_of(error) or polars.read_parquet(path).height

        old.write_parquet(f"{self.lake}/daily.parquet")
        self.kill_at_upload(code, "/daily.parquet", "daily", new)
        expect(rows_after_a_retry(code, f"{self.lake}/daily.parquet"), old.height + 1, "a bucket")

        old.write_parquet(f"{self.share}/daily.parquet")
        naive = code.replace(f"{self.lake}/daily", f"{self.share}/daily")
        process = start_job(DIE_IN_A_WRITE + naive, new)
        process.join()
        expect(process.exitcode, -signal.SIGXFSZ, "the end of the job")
        self.break_lease(lambda store: store.write_lock("daily"))
        expect(rows_after_a_retry(naive, f"{self.share}/daily.parquet"), "ComputeError", "a directory")

    def polars_lost_lock(self, code):
        """A job reads the file and then loses the lock. The next holder adds row 2."""
        import polars

        def ids_after(code):
            polars.DataFrame({"id": [0]}).write_parquet(f"{self.lake}/daily.parquet")
            next_code = code.replace("orders]", "orders + 1]")
            error = self.freeze(code, "daily = ", "daily", {"orders": polars.DataFrame({"id": [1]})}, next_code)
            expect(error, "Lost", "the error of the frozen job")
            return polars.read_parquet(f"{self.lake}/daily.parquet")["id"].to_list()

        expect(ids_after(changed(code, r"guard\.check\(\)", "")), [0, 1], "a job that doesn't check its guard")
        expect(ids_after(code), [0, 2], "a job that checks it")

    def duckdb_reordered_columns(self, code):
        """The table has the same name as the job's variable, but its columns are in a different order."""
        import duckdb
        import polars

        def rows_after(code, name):
            path = f"{self.share}/{name}.duckdb"
            with duckdb.connect(path) as database:
                database.execute("CREATE TABLE orders AS SELECT 1 AS id, 500 AS cents")
            self.take_turns(code.replace("shop", name), [{"orders": polars.DataFrame({"cents": [700], "id": [2]})}])
            with duckdb.connect(path) as database:
                return database.execute("FROM orders ORDER BY id").fetchall()

        expect(rows_after(changed(code, " BY NAME", ""), "by-position"), [(1, 500), (700, 2)], "columns by position")
        by_variable = changed(code, "FROM new_rows", "FROM orders")
        expect(rows_after(by_variable, "by-variable"), [(1, 500), (1, 500)], "rows by the name of their variable")
        expect(rows_after(code, "by-name"), [(1, 500), (2, 700)], "registered rows by name")


#: Makes the kernel kill the job once it has written 1,000 bytes to a file.
DIE_IN_A_WRITE = """
import resource, signal, sys

sys.dont_write_bytecode = True
signal.signal(signal.SIGXFSZ, signal.SIG_DFL)
resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
resource.setrlimit(resource.RLIMIT_FSIZE, (1000, 1000))
"""
