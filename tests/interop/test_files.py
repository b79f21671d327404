"""Writes to MinIO using each method in docs/tools/fences.md, and reads the results back without leaselock.

The tests run the page's code blocks and recipes, with the bucket and directory names replaced. A control omits one of
the precautions, and must show the resulting damage. `./test data-tools` installs the programs.
"""

import asyncio
import contextlib
import itertools
import json
import os
import pickle
import re
import shutil
import sqlite3
import sys
import textwrap
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import parse_qsl, urlsplit

import botocore.session
import duckdb
import fsspec
import opendal
import polars
import pyarrow.csv
import pyarrow.fs
import pyarrow.json
import pyarrow.parquet
import pytest
import s3fs
from azure.core.pipeline.transport import AioHttpTransport
from markdown_blocks import blocks_of
from slow_link import slow_link

import leaselock
from checks import PATIENCE, ROOT, changed, wait_for
from two_hosts import ENDPOINT, MINIO, TwoHosts

PAGE = ROOT / "docs/tools/fences.md"
MANIFEST = blocks_of(PAGE)[0].code
#: The first block's opening lines. They open the store, which the later blocks also use.
BEGINNING = MANIFEST.partition("with store")[0]
DATA_FILE = (ROOT / "docs/recipes/fence_data_file.py").read_text().partition("\n\n")[2]
#: Follows that recipe's advice to upload before taking the lock.
UPLOAD_FIRST = """
part = f"orders/{uuid.uuid4()}.parquet"
orders.write_parquet(f"s3://lake/{part}")

with store.lock("tables/orders") as guard:
    manifest = guard.fence(lake.objects()).claim("orders/manifest.json")
    state = json.loads(manifest.data or '{"files": []}')
    if part not in state["files"]:
        state["files"].append(part)
        manifest.put(json.dumps(state).encode())
"""
IN_A_BUCKET = (ROOT / "docs/recipes/publish-draft-s3").read_text()
IN_A_DIRECTORY = (ROOT / "docs/recipes/publish-draft-directory").read_text()
HEADER, BODY = re.split("# pip install .*", (ROOT / "docs/recipes/publish_draft.py").read_text())
IN_PYTHON = changed(BODY, "from my_job import write_report", "")
UNDER_ONCE = textwrap.dedent("".join(re.findall(r"(?m)^#( {7}.*\n)", HEADER)))
#: The line in `IN_PYTHON` that publishes the draft, and the replacement that the header gives for other clouds.
COPY_ON_S3 = r"files\.call_s3\(.*"
[COPY_ELSEWHERE] = re.findall(r"`(files\.cp_file\(.*?)`", HEADER)
POLICY = (ROOT / "docs/recipes/fence-policy.json").read_text()

ROWS = [{"id": number, "city": f"city {number}"} for number in range(1000)]
REPORT = polars.DataFrame(ROWS).write_csv()
#: Stops a client that finds no credentials from querying its cloud's metadata service.
NO_METADATA = {
    "AWS_EC2_METADATA_DISABLED": "true",
    "GCE_METADATA_HOST": "127.0.0.1:1",
    "GCE_METADATA_IP": "127.0.0.1:1",
}


class Lake(TwoHosts):
    """Gives the test process access to the two hosts' bucket."""

    def prepare(self):
        self.export(AWS_ENDPOINT_URL=ENDPOINT, PYTHONPATH=os.environ["PYTHONPATH"], **NO_METADATA)
        self.patch = self.site.enter_context(pytest.MonkeyPatch.context())
        for name, value in self.first.env.items():
            if name.startswith(("AWS_", "GCE_", "LEASELOCK_")):
                self.patch.setenv(name, value)
        # Otherwise gcsfs would query the bucket type over gRPC, which the emulator doesn't support.
        self.patch.setenv("GCSFS_EXPERIMENTAL_ZB_HNS_SUPPORT", "false")
        self.store = leaselock.open(os.environ["LEASELOCK_STORE"])
        self.files = s3fs.S3FileSystem(use_listings_cache=False)

    def placed(self, code):
        for before in ("s3://", '"', "--bucket ", ":::"):
            code = code.replace(f"{before}lake", f"{before}{self.bucket}")
        return code.replace("/mnt/share", str(self.folder))

    def expect_rows(self, paths, kind, rows):
        """Checks that every reader gets `rows` from the files in the bucket. `kind` is "csv", "parquet" or "ndjson"."""
        paths = [f"{self.bucket}/{path}" for path in paths]
        urls = [f"s3://{path}" for path in paths]
        # Stop DuckDB from downloading its S3 extension.
        with duckdb.connect(config={"autoinstall_known_extensions": False}) as database:
            database.register_filesystem(self.files)
            found = database.execute(f"FROM read_{kind}(?)", [urls]).fetchall()
            assert found == [tuple(row.values()) for row in rows]

        assert getattr(polars, f"scan_{kind}")(urls).collect().to_dicts() == rows

        read = {"csv": pyarrow.csv.read_csv, "ndjson": pyarrow.json.read_json, "parquet": pyarrow.parquet.read_table}[
            kind
        ]
        tables = [read(arrow_files().open_input_file(path)) for path in paths]
        assert pyarrow.concat_tables(tables).to_pylist() == rows

    def files_in(self, manifest):
        state = json.loads(self.request("GET", manifest))
        self.expect_rows([manifest], "ndjson", [state])
        return state["files"]


def arrow_files():
    return pyarrow.fs.S3FileSystem(endpoint_override=ENDPOINT, region=MINIO["aws_region"])


def begins_above(lock, token):
    with lock as guard:
        return lock if guard.token > token else None


class TestFencedObjects(Lake):
    def test_manifest_and_its_files(self):
        for _ in range(2):
            exec(MANIFEST, {})

        parts = [f"locks/{part}" for part in self.files_in("locks/events/manifest.json")]
        self.expect_rows(parts, "csv", [{"id": 1, "city": "Rome"}] * 2)

    def test_data_files_of_the_usual_client(self):
        for rows in ROWS[:500], ROWS[500:]:
            exec(self.placed(BEGINNING + DATA_FILE), {"orders": polars.DataFrame(rows)})

        self.expect_rows(self.files_in("orders/manifest.json"), "parquet", ROWS)

    @pytest.mark.parametrize(("between", "end"), [("\n", ""), ("\n", "\n"), ("\r\n", "\r\n")])
    def test_json_lines(self, between, end):
        content = (between.join(map(json.dumps, ROWS)) + end).encode()

        with self.store.lock("rows") as guard:
            guard.fence().put_fenced("rows.jsonl", content)

        stored = self.request("GET", "locks/rows.jsonl")
        assert len(stored) == len(content) + 64
        assert [json.loads(line) for line in stored.splitlines()] == ROWS
        self.expect_rows(["locks/rows.jsonl"], "ndjson", ROWS)

    def test_empty_content_becomes_a_line_of_blanks(self):
        with self.store.lock("rows") as guard:
            guard.fence().put_fenced("rows.jsonl", b"")

        [line] = self.request("GET", "locks/rows.jsonl").splitlines()
        assert line.isspace()

    def test_csv_is_refused_and_stays_readable(self):
        self.request("PUT", "locks/report.csv", REPORT.encode())

        with self.store.lock("report") as guard:
            with pytest.raises(leaselock.InvalidOptions, match="JSON"):
                guard.fence().claim("report.csv")
            with pytest.raises(leaselock.InvalidOptions, match="JSON"):
                guard.fence().put_fenced("report.csv", b"id,city\n")

        self.expect_rows(["locks/report.csv"], "csv", ROWS)

    def test_pickle_and_sqlite_tolerate_allowed_padding(self):
        file = self.folder / "state.db"
        with contextlib.closing(sqlite3.connect(file)) as database:
            database.execute("CREATE TABLE state AS SELECT 7")

        with self.store.lock("state") as guard:
            fence = guard.fence(self.store.objects(allow_padding=True))
            fence.put_fenced("state.pickle", pickle.dumps(ROWS))
            fence.put_fenced("state.db", file.read_bytes())

        assert pickle.loads(self.request("GET", "locks/state.pickle")) == ROWS
        file.write_bytes(self.request("GET", "locks/state.db"))
        with contextlib.closing(sqlite3.connect(file)) as database:
            assert database.execute("SELECT * FROM state").fetchall() == [(7,)]

    def test_claim_leaves_a_blank_object_unless_it_was_created_first(self):
        with self.store.lock("state") as guard:
            guard.fence().put_new("created.json", b'{"files": []}')
            guard.fence().claim("created.json")
            guard.fence().claim("missing.json")

        assert json.loads(self.request("GET", "locks/created.json")) == {"files": []}
        assert self.request("GET", "locks/missing.json").isspace()

    def test_claim_keeps_headers_and_replaces_tags(self):
        path = f"{self.bucket}/state.json"
        self.files.pipe_file(path, b"{}", ContentType="application/json", Tagging="from=upload")
        lake = leaselock.open(f"s3://{self.bucket}", aws_tagging="from=store", check=False)

        with self.store.lock("state") as guard:
            guard.fence(lake.objects()).claim("state.json")

        assert self.files.info(path)["ContentType"] == "application/json"
        assert self.files.get_tags(path) == {"from": "store"}

    def test_permissions_for_a_second_store(self):
        """Tests docs/recipes/fence-policy.json, which MinIO enforces on temporary credentials."""
        policy = json.loads(self.placed(POLICY))
        without_scratch = {**policy, "Statement": policy["Statement"][:-1]}
        sts = botocore.session.Session().create_client("sts", MINIO["aws_region"], endpoint_url=ENDPOINT)

        def write(policy, check):
            role = {"RoleArn": "arn:aws:iam::123456789012:role/etl", "RoleSessionName": "etl"}
            keys = sts.assume_role(Policy=json.dumps(policy), **role)["Credentials"]
            options = {"key": keys["AccessKeyId"], "secret": keys["SecretAccessKey"], "token": keys["SessionToken"]}
            lake = leaselock.open(f"s3://{self.bucket}", storage_options=options, check=check)
            with self.store.lock("orders") as guard:
                guard.fence(lake.objects()).claim(f"orders/{guard.token}.json").put(b"{}")

        with pytest.raises(leaselock.PermissionDenied, match=r"\.leaselock"):
            write(without_scratch, check=True)
        write(without_scratch, check=False)
        write(policy, check=True)
        assert self.files.exists(f"{self.bucket}/.leaselock/checked-1")

    @pytest.mark.parametrize("place", ["bucket", "directory"])
    def test_repair_after_a_claim_of_the_wrong_lock(self, place):
        folder = self.first.folder / "store"
        store = self.store if place == "bucket" else leaselock.open(f"file://{folder}")
        with store.lock("one") as one, store.lock("other") as other:
            right, wrong = sorted([one, other], key=lambda guard: guard.token)
        # Two locks can start with the same token, so advance the wrong lock's token.
        with store.lock(wrong.name):
            pass
        with store.lock(wrong.name) as guard:
            guard.fence().put_fenced("state.json", b"[1]")
        with pytest.raises(leaselock.Fenced), store.lock(right.name) as guard:
            guard.fence().claim("state.json")

        content = store.objects().read("state.json")
        if place == "bucket":
            self.request("PUT", "locks/state.json", content)
        else:
            shutil.rmtree(folder / "state.json#")
            store.objects().put_new("state.json", content)

        with store.lock(right.name) as guard:
            assert guard.fence().claim("state.json").data == b"[1]"

    @pytest.mark.parametrize("is_copied_back", [False, True])
    def test_hint_leads_to_the_repair_after_a_claim_of_another_store(self, is_copied_back):
        path, copy = f"{self.bucket}/locks/state.json", f"{self.bucket}/staging/state.json"
        staging = leaselock.open(f"s3://{self.bucket}/staging", check=False)
        with self.store.lock("state") as guard:
            guard.fence().put_fenced("state.json", b"[1]")
        # A new lock's first token comes from the store's clock, which has one-second resolution.
        later = (staging.lock(f"state-{number}") for number in itertools.count())
        with wait_for("a larger token", lambda: begins_above(next(later), guard.token + 1000)) as wrong:
            wrong.fence((staging if is_copied_back else self.store).objects()).put_fenced("state.json", b"[2]")
        if is_copied_back:
            self.files.cp_file(copy, path)

        with pytest.raises(leaselock.Fenced, match="another store.*copied back") as refusal:
            with self.store.lock("state") as guard:
                guard.fence().claim("state.json")
        [heading] = re.findall(r"fences\.md#([a-z-]+)", str(refusal.value))
        assert f"# {heading.replace('-', ' ')}\n" in PAGE.read_text().lower()

        self.files.pipe_file(path, self.store.objects().read("state.json"))
        with self.store.lock("state") as guard:
            assert guard.fence().claim("state.json").data == b"[2]"

    @pytest.mark.parametrize(("passes_metadata_on", "expected"), [(True, 2), (False, 3)])
    def test_update_beside_a_writer_with_botocore(self, passes_metadata_on, expected):
        """Both writers add 1. The botocore write lands between the write by `update` and its retry."""
        client = botocore.session.Session().create_client("s3", MINIO["aws_region"], endpoint_url=ENDPOINT)
        counter = {"Bucket": self.bucket, "Key": "count.json"}
        client.put_object(**counter, Body=b"[0]")
        is_written, is_overwritten = threading.Event(), threading.Event()

        def add_one(content):
            return json.dumps([json.loads(content)[0] + 1]).encode()

        def notice_write(request):
            if request.startswith(b"PUT "):
                is_written.set()

        def lose_response(_):
            if is_written.is_set() and not is_overwritten.is_set():
                old = client.get_object(**counter)
                metadata = old["Metadata"] if passes_metadata_on else {}
                client.put_object(**counter, Body=add_one(old["Body"].read()), IfMatch=old["ETag"], Metadata=metadata)
                is_overwritten.set()
                raise ConnectionError

        link = self.site.enter_context(slow_link(ENDPOINT, notice_write, lose_response))
        leaselock.open(f"s3://{self.bucket}", aws_endpoint=link, check=False).objects().update("count.json", add_one)

        assert json.loads(self.request("GET", "count.json")) == [expected]

    def test_starting_over_helps_where_put_stays_unconfirmed(self):
        lock = self.store.lock("state", timeout=PATIENCE)
        former = leaselock.open(os.environ["LEASELOCK_STORE"]).lock("state", ttl=3600)
        with pytest.raises(leaselock.Lost), former as frozen:
            claimed = frozen.fence().claim("state.json")
            lock.break_lease(force=True, now=True)
            for _ in range(12):
                with lock as guard:
                    guard.fence().claim("state.json").put(b'["later"]')
            for _ in range(2):
                with pytest.raises(leaselock.Unconfirmed):
                    claimed.put(b'["former"]')
            frozen.confirm()

        with former as guard:
            assert guard.fence().claim("state.json").data == b'["later"]'


class DataFiles(Lake):
    def prepare(self):
        super().prepare()
        self.lake = leaselock.open(f"s3://{self.bucket}", check=False)

    def write(self, code, rows, **names):
        names |= {"lake": self.lake, "orders": polars.DataFrame(rows), "uuid": uuid}
        exec(self.placed(BEGINNING + code), names)

    def parts(self):
        return {path.partition("/")[2] for path in self.files.glob(f"{self.bucket}/orders/**/*.parquet")}


class TestUploadsUnderTheLock(DataFiles):
    def test_writer_that_freezes_before_its_commit_leaves_only_an_orphaned_file(self):
        def take_over():
            self.store.lock("tables/orders").break_lease(force=True, now=True)
            # Use another thread, because on this one the next holder would get `Deadlock`.
            with ThreadPoolExecutor() as pool:
                pool.submit(self.write, DATA_FILE, ROWS).result()

        code = changed(DATA_FILE, r"orders\.write_parquet.*", r"\g<0>; freeze()")
        code = changed(code, '"tables/orders"', r"\g<0>, ttl=3600")
        with pytest.raises((leaselock.Fenced, leaselock.Lost)):
            self.write(code, ROWS[:1], freeze=take_over)

        assert len(self.parts()) == 2
        self.expect_rows(self.files_in("orders/manifest.json"), "parquet", ROWS)

    @pytest.mark.parametrize("has_random_names", [True, False], ids=["the recipe", "control"])
    def test_token_that_comes_again_overwrites_no_file(self, has_random_names):
        self.write(DATA_FILE, ROWS)
        record = self.request("GET", "locks/tables/orders.lock")
        code = DATA_FILE if has_random_names else changed(DATA_FILE, r"uuid\.uuid4\(\)", "guard.token")
        self.write(code, ROWS[:1])
        self.request("PUT", "locks/tables/orders.lock", record)

        self.write(code, ROWS[1:2])

        first = ROWS[0] if has_random_names else ROWS[1]
        self.expect_rows(self.files_in("orders/manifest.json"), "parquet", [*ROWS, first, ROWS[1]])


class TestUploadsBeforeTheLock(DataFiles):
    @pytest.mark.parametrize("is_cleaned_up", [False, True])
    def test_writers_upload_while_the_lock_is_busy(self, is_cleaned_up):
        with ThreadPoolExecutor() as pool:
            with self.store.lock("tables/orders"):
                writers = [pool.submit(self.write, UPLOAD_FIRST, ROWS) for _ in range(2)]
                wait_for("both uploads", lambda: len(self.parts()) == 2 or any(writer.done() for writer in writers))
                if is_cleaned_up:
                    self.files.rm([f"{self.bucket}/{part}" for part in self.parts()])
            for writer in writers:
                writer.result()

        committed = self.files_in("orders/manifest.json")
        if is_cleaned_up:
            assert (len(committed), self.parts()) == (2, set())
        else:
            self.expect_rows(committed, "parquet", ROWS * 2)

    def test_repeated_commit_adds_its_file_once(self):
        self.write(UPLOAD_FIRST + UPLOAD_FIRST[UPLOAD_FIRST.index("with store") :], ROWS)

        self.expect_rows(self.files_in("orders/manifest.json"), "parquet", ROWS)


class Drafts(Lake):
    """Tests shared by all the draft recipes. A subclass defines `CODE`, and patterns that match three of its steps.

    A job that calls `freeze` blocks until the test resumes it. Its TTL is long enough that no renewal happens in the
    meantime, so the job doesn't learn that it has lost its lease.
    """

    def prepare(self):
        super().prepare()
        self.root = self.bucket
        self.writer = '#!/bin/sh\ncat rows >"$1"\n'

    def start(self, host, code, report, *options):
        programs = {
            "publish": self.placed(code),
            "write-report": self.writer,
            "freeze": "#!/bin/sh\ntouch frozen\nuntil [ -e thawed ]; do sleep 0.1; done\n",
        }
        for name, text in programs.items():
            (host.folder / name).write_text(text)
            (host.folder / name).chmod(0o755)
        (host.folder / "rows").write_text(report)
        return host.start(*self.command(*options))

    def published(self):
        return self.files.cat_file(f"{self.root}/report.csv").decode()

    def take_over(self, code):
        self.store.lock("report").break_lease(force=True, now=True)
        assert self.start(self.second, code, REPORT).code() == 0
        assert self.published() == REPORT

    def overtake(self, code, step):
        """Freezes a job before the line with `step` while the next holder publishes. Returns the job's exit code."""
        frozen = changed(code, rf"(?m)^( *)(.*{step})", rf"\1{self.FREEZE}\n\1\2")
        former = self.start(self.first, frozen, "outdated\n")
        former.runs_until("its freeze", (self.first.folder / "frozen").exists)
        self.take_over(code)
        (self.first.folder / "thawed").touch()
        return former.code()

    def test_file_is_readable_and_only_earlier_drafts_are_deleted(self):
        drafts = f"{self.root}/drafts/report"
        names = ["draft-9007199254740991.csv", "my notes.csv", "my-draft-7.csv", "draft-7.txt", "eu/draft-7.csv"]
        others = {f"{drafts}/{name}" for name in names}
        self.files.pipe({path: b"" for path in [f"{drafts}/draft-7.csv", f"{drafts}/draft-8.csv", *others]})

        assert self.start(self.first, self.CODE, REPORT).code() == 0

        assert set(self.files.find(drafts)) == others
        assert self.published() == REPORT
        if self.root == self.bucket:
            self.expect_rows(["report.csv"], "csv", ROWS)

    @pytest.mark.parametrize("folder", ["", "events"])
    def test_wrong_prefix_for_drafts_deletes_no_data_file(self, folder):
        data_files = [f"{self.root}/2026.csv", f"{self.root}/events/1700000000000000.csv"]
        self.files.pipe(dict.fromkeys(data_files, b""))

        self.start(self.first, changed(self.CODE, "drafts/report", folder), REPORT).code()

        assert all(self.files.exists(file) for file in data_files)

    def test_draft_that_has_gone_is_ignored(self):
        draft = f"{self.root}/drafts/report/draft-7.csv"
        self.files.pipe_file(draft, b"")

        assert self.start(self.first, changed(self.CODE, self.DELETION, r"\g<0>; \g<0>"), REPORT).code() == 0

        assert not self.files.exists(draft)

    def test_job_that_freezes_after_its_last_check_publishes_nothing(self):
        assert self.overtake(self.CODE, self.PUBLICATION) != 0
        assert self.published() == REPORT

    def test_control_without_the_deletion(self):
        self.overtake(changed(self.CODE, self.DELETION, self.NOTHING), self.PUBLICATION)
        assert self.published() == "outdated\n"

    def test_job_that_freezes_before_its_draft_publishes_nothing(self):
        assert self.overtake(self.CODE, "draft ?=") != 0
        assert self.published() == REPORT

    def test_control_that_does_not_ask_the_store(self):
        self.overtake(changed(self.CODE, self.CONFIRMATION, self.NOTHING), "draft ?=")
        assert self.published() == "outdated\n"


class TestDraftsInPython(Drafts):
    WORK = "def write_report(file): file.write(open('rows', 'rb').read())\n"
    CODE = WORK + changed(IN_PYTHON, r'lock\("report"', r"\g<0>, ttl=3600")
    DELETION, CONFIRMATION, PUBLICATION = r"files\.rm_file\(path\)", r"guard\.confirm\(\)", COPY_ON_S3
    FREEZE = "os.system('./freeze')"
    #: What the controls substitute for a step. This also shows that `check` doesn't help.
    NOTHING = "guard.check()"
    #: Size in bytes. Above 150 MiB, s3fs uses a multipart copy.
    LARGE = 151 << 20

    def command(self):
        return [sys.executable, "publish"]

    def test_prefix_with_a_slash_at_its_end(self):
        """The next holder's listing would miss a draft with a double slash in its key. MinIO rejects such keys."""
        code = changed(self.CODE, "drafts/report", "drafts/report/")
        assert self.overtake(code, self.PUBLICATION) != 0
        assert self.published() == REPORT

    def overtake_last_request(self, code):
        """Stalls the request that publishes a large report while the next holder publishes. Returns the stalled job."""
        is_sent, may_arrive = threading.Event(), threading.Event()

        def hold_up(request):
            # Match a single-request copy, or the completion of a multipart copy.
            if re.match(rb"PUT \S+/report\.csv |POST \S+/report\.csv\?uploadId", request):
                is_sent.set()
                may_arrive.wait(PATIENCE)

        link = self.link_to_minio(hold_up)
        delayed = changed(code, r"S3FileSystem\(", rf"\g<0>endpoint_url='{link}', ")
        former = self.start(self.first, delayed, "x" * self.LARGE).runs_until("its copy", is_sent.is_set)
        self.take_over(self.CODE)
        may_arrive.set()
        return former

    def test_copy_that_arrives_late_is_refused(self):
        former = self.overtake_last_request(self.CODE)

        assert former.code() != 0
        assert self.files.size(f"{self.root}/report.csv") == len(REPORT)
        assert "FileNotFoundError" in former.output()

    @pytest.mark.parametrize("method", ["move", "cp_file"])
    def test_control_that_copies_in_parts(self, method):
        self.overtake_last_request(changed(self.CODE, COPY_ON_S3, f'files.{method}(draft, "lake/report.csv")')).code()

        assert self.files.size(f"{self.root}/report.csv") == self.LARGE

    def test_work_that_fails_publishes_nothing(self):
        job = self.start(self.first, changed(self.CODE, r"\.read\(\)\)", r"\g<0>; 1 / 0"), "half")

        assert job.code() != 0
        assert self.files.glob(f"{self.root}/drafts/report/*.csv")
        assert not self.files.exists(f"{self.root}/report.csv")

    def test_under_once(self):
        for day, report, expected in [
            (1, "one", "one"),
            (1, "again", "one"),
            (3, "three", "three"),
            (2, "late", "late"),
        ]:
            code = self.CODE.partition("with store")[0] + f"day = {day}\n" + UNDER_ONCE
            assert self.start(self.first, code, report).code() == 0
            assert self.published() == expected


#: Writes 2 MB to the given path, or to stdout if there is none.
NODE_WRITER = """node -e '
const [path, rows] = [process.argv[1], "a,b\\n".repeat(500_000)];
if (path) fs.writeFileSync(path, rows);
else console.log(rows);
process.exit(0)' "$@"
"""


class DraftsInTheShell(Drafts):
    CONFIRMATION, FREEZE, NOTHING = "leaselock show .*", "./freeze", "true"

    def command(self, *options):
        return ["leaselock", "run", "--ttl=1h", *options, "report", "--", "./publish"]

    def test_work_that_fails_publishes_nothing(self):
        self.writer += "exit 3\n"

        assert self.start(self.first, self.CODE, "half").code() == 3
        assert not self.files.exists(f"{self.root}/report.csv")

    @pytest.mark.parametrize("options", ["--once-per=1d --timezone=UTC", "--once reports/1 -- leaselock run"])
    def test_under_once(self, options):
        assert self.start(self.first, self.CODE, REPORT, *options.split()).code() == 0
        assert self.published() == REPORT

    def test_later_calls_give_up_behind_a_job_that_hangs(self):
        [alone] = re.findall("# Start this as: (.*)", self.CODE)
        [under_once] = re.findall(r"`(leaselock run [^`]*\./publish)`", self.CODE)

        def call(line):
            return self.second.start(*line.replace("10m", "1s").split())

        self.writer = f"#!/bin/sh\n./freeze\n{self.writer}"
        hanging = self.start(self.first, self.CODE, REPORT)
        hanging.runs_until("its freeze", (self.first.folder / "frozen").exists)
        assert [call(line).code() for line in (alone, under_once)] == [75, 75]
        # Simulate an earlier call for the same key that is still waiting for the lock.
        self.first.start(*under_once.split())
        wait_for("the claim of the key", lambda: self.store.once("KEY").inspect()["holders"])
        assert call(under_once).code() == 75

        (self.first.folder / "thawed").touch()
        assert hanging.code() == 0
        assert self.published() == REPORT


class TestDraftsInABucket(DraftsInTheShell):
    CODE, DELETION, PUBLICATION = IN_A_BUCKET, r'aws s3 rm .*old"', "copy-object"

    def test_writer_that_exits_abruptly_publishes_all(self):
        self.writer = f"#!/bin/sh\n{NODE_WRITER}"

        assert self.start(self.first, self.CODE, "").code() == 0
        assert len(self.published()) == 2_000_000

    def test_control_with_a_pipe(self):
        self.writer = f"#!/bin/sh\n{NODE_WRITER}"
        piped = changed(self.CODE, r"\./write-report .*\naws s3 cp \S+", "./write-report | aws s3 cp -")

        assert self.start(self.first, piped, "").code() == 0
        assert 0 < len(self.published()) < 2_000_000


class TestDraftsInADirectory(DraftsInTheShell):
    CODE, DELETION, PUBLICATION = IN_A_DIRECTORY, "rm -f .*", "mv "
    #: Simulates a full disk with a file size limit.
    WITHOUT_ROOM = f"#!/bin/sh\nulimit -f 16\n{NODE_WRITER}"

    def prepare(self):
        super().prepare()
        self.root = self.folder
        self.files = fsspec.filesystem("file", auto_mkdir=True)
        self.files.makedirs(f"{self.root}/drafts/report")

    def test_share_that_is_not_mounted_is_an_error(self):
        mount_point = self.folder / "empty"
        mount_point.mkdir()

        assert self.start(self.first, self.CODE.replace("/mnt/share", str(mount_point)), REPORT).code() != 0
        assert not any(mount_point.iterdir())

    def test_writer_without_room_publishes_nothing(self):
        self.writer = self.WITHOUT_ROOM
        job = self.start(self.first, self.CODE, "")

        assert job.code() != 0
        assert "EFBIG" in job.output()
        assert not self.files.exists(f"{self.root}/report.csv")

    def test_control_with_a_redirection(self):
        self.writer = self.WITHOUT_ROOM

        assert self.start(self.first, changed(self.CODE, r"\./write-report ", r"\g<0>>"), "").code() == 0
        assert 0 < len(self.published()) < 2_000_000


def settings_of(emulator):
    return dict(parse_qsl(urlsplit(os.environ[f"LEASELOCK_TEST_{emulator}"]).query))


GOOGLE = json.loads(settings_of("GCS")["google_service_account_key"])["gcs_base_url"]


def emulated_file_system(protocol, use_listings_cache=False):
    """Returns an fsspec file system for the `gs` or `az` emulator, with its own cache, as in a separate process."""
    if protocol == "gs":
        options = {"token": "anon", "endpoint_url": GOOGLE}
    else:
        settings = settings_of("AZURITE")
        account = "AccountName={azure_storage_account_name};AccountKey={azure_storage_account_key}".format(**settings)
        options = {"connection_string": f"{account};BlobEndpoint={settings['azure_storage_endpoint']}"}
    return fsspec.filesystem(protocol, skip_instance_cache=True, use_listings_cache=use_listings_cache, **options)


class TestDraftsInOtherClouds(Lake):
    def prepare(self):
        super().prepare()
        self.root = f"locks/{self.bucket}"

    def publish(self, files, copy):
        """Runs the recipe on `files`, replacing the line that copies on S3 with `copy`."""
        code = changed(changed(IN_PYTHON, r"s3fs\.S3FileSystem.*", "files"), COPY_ON_S3, copy)
        names = {"files": files, "write_report": lambda file: file.write(b"new")}
        exec(code.replace('"lake', f'"{self.root}'), names)

    @pytest.mark.parametrize("protocol", ["gs", "az"])
    def test_file_is_published_and_no_draft_stays(self, protocol):
        files = emulated_file_system(protocol)
        report = f"{self.root}/report.csv"
        files.pipe({report: b"old", f"{self.root}/drafts/report/draft-7.csv": b"outdated"})

        self.publish(files, COPY_ELSEWHERE)

        assert files.find(self.root) == [report]
        assert files.cat_file(report) == b"new"

    def outcomes_on_azure(self, copy):
        """Runs the recipe repeatedly, making Azurite reject each of its requests in turn.

        Yields the stored files after every successful run.
        """
        files, send = emulated_file_system("az"), AioHttpTransport.send
        sent = []

        def send_all_but_one(transport, request, **options):
            if len(sent) == refused:
                request.headers["Authorization"] += "wrong"
            sent.append(request)
            return send(transport, request, **options)

        for refused in itertools.count():
            self.root = f"locks/{self.bucket}/{refused}"
            files.pipe({f"{self.root}/report.csv": b"old", f"{self.root}/drafts/report/draft-7.csv": b"outdated"})
            sent.clear()
            has_succeeded = False
            with self.patch.context() as patch, contextlib.suppress(Exception):
                patch.setattr(AioHttpTransport, "send", send_all_but_one)
                self.publish(files, copy)
                has_succeeded = True
            if has_succeeded:
                yield {path.removeprefix(f"{self.root}/"): files.cat_file(path) for path in files.find(self.root)}
            if len(sent) <= refused:
                assert refused > 0 and has_succeeded, "the last run is the only one without a refusal"
                return

    def test_refused_request_is_an_error_or_harmless(self):
        for files in self.outcomes_on_azure(COPY_ELSEWHERE):
            assert files == {"report.csv": b"new"}


def interrupt(writer):
    with contextlib.suppress(InterruptedError), writer as file:
        file.write(b"half")
        raise InterruptedError


class TestWarnings(Lake):
    """Checks that writers still behave as described in docs/tools/fences.md and docs/tasks/tables.md."""

    def test_writers_for_s3_publish_half_a_file(self):
        interrupt(self.files.open(f"{self.bucket}/s3fs", "wb"))
        interrupt(arrow_files().open_output_stream(f"{self.bucket}/pyarrow"))
        interrupt(opendal.Operator("s3", bucket=self.bucket).open("opendal", "wb"))

        assert [self.request("GET", name) for name in ("s3fs", "pyarrow", "opendal")] == [b"half"] * 3

    def test_cancellation_after_a_loss_publishes_half_a_file(self):
        files = opendal.AsyncOperator("s3", bucket=self.bucket)

        async def write():
            async with await files.open("report.csv", "wb") as file:
                await file.write(b"half")
                await asyncio.to_thread(self.first.run, "leaselock", "break", "--force", "--now", "report")
                await asyncio.Event().wait()

        async def job():
            async with self.store.lock("report") as guard:
                await guard.run_async(write())

        with pytest.raises(leaselock.Lost):
            asyncio.run(job())
        assert self.request("GET", "report.csv") == b"half"

    @pytest.mark.parametrize("protocol", ["gs", "az"])
    @pytest.mark.parametrize(("use_listings_cache", "expected"), [(True, b"mon wed "), (False, b"mon tue wed ")])
    def test_remembered_listing_loses_a_turn(self, protocol, use_listings_cache, expected):
        folder = f"locks/{self.bucket}"
        path = f"{folder}/days"
        first, second = (emulated_file_system(protocol, use_listings_cache) for _ in range(2))
        first.pipe_file(path, b"mon ")
        first.ls(folder)

        for files, day in [(second, b"tue "), (first, b"wed ")]:
            with files.open(path) as file:
                days = file.read()
            files.pipe_file(path, days + day)

        assert second.cat_file(path) == expected
