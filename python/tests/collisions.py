"""Forces the orders in which tools lose data, for the recipes of docs/tasks/tables.md. recipes.py calls these scenes.

Each scene runs a block of the page twice. The *naive* run lacks one precaution of the block, and must lose data. That
shows that the scene has reached the harmful order, and that the precaution is still needed.
"""

import http.client
import json
import re
import sys
import threading
import time
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit

#: Only ends a test that hangs.
TIMEOUT_SECONDS = 300


def wait_for(what, condition):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"waited in vain for {what}"
        time.sleep(0.05)


class Relay(ThreadingHTTPServer):
    """Passes requests on to the emulator, and can hold back one upload."""

    request_queue_size = 128

    def __init__(self, emulator):
        super().__init__(("127.0.0.1", 0), Forward)
        self.emulator = urlsplit(emulator).netloc
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.mutex = threading.Lock()
        self.hold_next_upload(None)
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def handle_error(self, request, client_address):
        # A client may hang up, for example when the copy of a slow request has been answered first.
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

    def sees_a_waiter(self):
        """Whether a job keeps reading a lock or a key of `once`. A job that gets it needs fewer reads."""
        with self.mutex:
            return any(count >= 5 for count in self.looks_at_locks.values())


class Forward(BaseHTTPRequestHandler):
    # With it, the handler answers boto's "Expect: 100-continue".
    protocol_version = "HTTP/1.1"

    def read_body(self):
        if "Transfer-Encoding" not in self.headers:
            return self.rfile.read(int(self.headers.get("Content-Length", 0)))
        # pyarrow uploads in chunks.
        del self.headers["Transfer-Encoding"]
        body = b""
        while size := int(self.rfile.readline(), 16):
            body += self.rfile.read(size)
            self.rfile.readline()
        self.rfile.readline()
        return body

    def forward(self):
        body = self.read_body()
        self.server.on_request(self.command, self.path)
        del self.headers["Expect"]
        emulator = http.client.HTTPConnection(self.server.emulator)
        emulator.request(self.command, self.path, body, dict(self.headers))
        response = emulator.getresponse()
        content = response.read()
        emulator.close()

        self.send_response_only(response.status)
        for name, value in response.getheaders():
            if name.lower() not in ("content-length", "transfer-encoding", "connection"):
                self.send_header(name, value)
        length = response.getheader("Content-Length", 0) if self.command == "HEAD" else len(content)
        self.send_header("Content-Length", str(length))
        self.end_headers()
        self.wfile.write(content)

    do_DELETE = do_GET = do_HEAD = do_POST = do_PUT = forward


#: The variables of the jobs in this process. They outlive a job, as in a worker that runs one job after another.
VARIABLES = {"__name__": __name__}


def job(code, variables):
    VARIABLES.update(variables)
    try:
        exec(compile(code, "recipe", "exec"), VARIABLES)
    except Exception as error:
        # The errors of some tools cannot be pickled.
        raise RuntimeError(f"{type(error).__name__}: {error}") from error


def changed(code, pattern, replacement):
    code, changes = re.subn(pattern, replacement, code)
    assert changes == 1, f"{changes} matches of {pattern} in the recipe"
    return code


def elsewhere(code, name):
    """Gives the naive run a table and a lock of its own."""
    return code.replace(name, f"naive-{name}")


def expect(found, expected, what):
    assert found == expected, f"{what}: expected {expected}, found {found}"


class Scenes:
    """Two workers, each a process, that reach the bucket at `lake` through `relay`. `share` is a local folder."""

    def __init__(self, lake, share, relay, workers):
        self.lake, self.share, self.relay, self.workers = lake, share, relay, workers

    def overtake(self, code, upload, slow, fast, *, is_naive):
        """Holds a job at an upload while a second job gets as far as it can. Returns the error of each.

        `slow` and `fast` are the variables of the two jobs. In a naive run, the second one must get to its end.
        """
        # An import on a busy host could outlast the timeout of the request that is held.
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
        return [first.exception(TIMEOUT_SECONDS), second.exception(TIMEOUT_SECONDS)]

    def take_turns(self, code, turns):
        """Runs a job for each set of variables, on the two workers in turn. No two jobs overlap."""
        for number, variables in enumerate(turns):
            self.workers[number % 2].submit(job, code, variables).result()

    def lance_first_appends(self, code):
        import lance
        import polars

        def ids_after(code, table, is_naive=False):
            slow, fast = ({"orders": polars.DataFrame({"id": [number]})} for number in (1, 2))
            expect(self.overtake(code, f"/{table}/", slow, fast, is_naive=is_naive), [None, None], "errors")
            return sorted(lance.dataset(f"{self.lake}/{table}").to_table()["id"].to_pylist())

        naive = changed(elsewhere(code, "events"), r"store\.once.*", "")
        expect(ids_after(naive, "naive-events.lance", is_naive=True), [1], "first appends without `once`")
        expect(ids_after(code, "events.lance"), [1, 2], "first appends")

    def delta_creators(self, code):
        import polars

        def outcome(code, table, other_column, is_naive=False):
            slow = {"orders": polars.DataFrame({"id": [1], "price": [10]})}
            fast = {"orders": polars.DataFrame({"id": [2], other_column: [20]})}
            # Until its commit, a job still notices that the table has appeared.
            errors = self.overtake(code, f"/{table}/_delta_log/", slow, fast, is_naive=is_naive)
            rows = polars.read_delta(f"{self.lake}/{table}").sort("id").rows()
            return [error and str(error).split(":")[0] for error in errors], rows

        # Both succeed, but the column of the fast job is no longer part of the table.
        naive = changed(elsewhere(code, "events"), r"if not .*\n(    .*\n)+", "")
        lost = outcome(naive, "naive-events", "cost", is_naive=True)
        expect(lost, ([None, None], [(1, 10), (2, None)]), "two creators")
        expect(outcome(code, "events", "cost"), ([None, "SchemaMismatchError"], [(1, 10)]), "different schemas")
        alike = code.replace("events", "alike")
        expect(outcome(alike, "alike", "price"), ([None, None], [(1, 10), (2, 20)]), "equal schemas")

    def delta_overwrites_of_an_empty_table(self, code):
        import polars
        from deltalake import DeltaTable, Field, Schema

        def outcome(code, table, is_naive=False):
            DeltaTable.create(f"{self.lake}/{table}", Schema([Field("id", "long")]))
            row = {"orders": polars.DataFrame({"id": [1]})}
            code = re.sub(r'(?<=["/])orders"', f'{table}"', code)
            expect(self.overtake(code, f"/{table}/", row, row, is_naive=is_naive), [None, None], "errors")
            return polars.read_delta(f"{self.lake}/{table}")["id"].to_list()

        naive = changed(code, "write_lock", "read_lock")
        expect(outcome(naive, "naive-empty", is_naive=True), [1, 1], "shared overwrites")
        expect(outcome(code, "empty"), [1], "exclusive overwrites")

    def zarr_chunks_of_one_shard(self, code):
        import zarr

        def counts_after(code, group, is_naive=False):
            path = f"{self.lake}/{group}/counts"
            zarr.create_array(path, shape=2, chunks=(1,), shards=(2,), dtype="int64")
            slow, fast = {"day": 0, "count": 10}, {"day": 1, "count": 20}
            expect(self.overtake(code, f"/{group}/counts/", slow, fast, is_naive=is_naive), [None, None], "errors")
            return zarr.open_array(path)[:].tolist()

        naive = changed(elsewhere(code, "visits"), "write_lock", "read_lock")
        expect(counts_after(naive, "naive-visits.zarr", is_naive=True), [10, 0], "two chunks without turns")
        expect(counts_after(code, "visits.zarr"), [10, 20], "two chunks")

    def zarr_consolidated_metadata(self, code):
        import zarr

        def days_after(code, name):
            """Returns the values in the array, and those that a reader of the group sees."""
            path = f"{self.lake}/{name}.zarr"
            # xarray consolidates by default.
            zarr.create_group(path).create_array("days", shape=0, chunks=(4,), dtype="int64")
            zarr.consolidate_metadata(path)
            self.take_turns(code.replace("visits", name), [{"day": day} for day in (1, 2, 3)])
            return zarr.open_array(f"{path}/days")[:].tolist(), zarr.open_group(path)["days"][:].tolist()

        not_renewed = changed(code, r"zarr\.consolidate_metadata.*", "")
        naive = changed(not_renewed, ", use_consolidated=False", "")
        expect(days_after(naive, "trusted"), ([3], []), "appends that trust the copy")
        expect(days_after(not_renewed, "ignored"), ([1, 2, 3], []), "appends that do not renew the copy")
        expect(days_after(code, "renewed"), ([1, 2, 3], [1, 2, 3]), "appends")

    def dlt_kept_pipelines(self, code):
        import fsspec

        def ids_after(code, folder):
            self.take_turns(DLT_SOURCE + code, [{"newest": newest} for newest in (1, 2, 3)])
            files = fsspec.open_files(f"{self.lake}/{folder}/*/new_orders/*", "rt", compression="gzip")
            with files as opened:
                return sorted(json.loads(line)["id"] for file in opened for line in file)

        # Each worker creates its pipeline at its first job, and keeps it with its folder.
        naive = changed(elsewhere(code, "raw"), r", TemporaryDirectory\(\) as folder", "")
        naive = changed(naive, r"(?=pipeline = )", 'if "pipeline" not in globals(): folder = mkdtemp(dir=share); ')
        naive = f"from tempfile import mkdtemp\nshare = {self.share!r}\n{naive}"
        expect(ids_after(naive, "naive-raw"), [1, 2, 2, 3], "kept pipelines")
        expect(ids_after(code, "raw"), [1, 2, 3], "new pipelines")


#: The source has the orders from 1 to `newest`.
DLT_SOURCE = """
import dlt

@dlt.resource
def new_orders(cursor=dlt.sources.incremental("id", initial_value=0)):
    yield [{"id": number} for number in range(cursor.start_value + 1, newest + 1)]
"""
