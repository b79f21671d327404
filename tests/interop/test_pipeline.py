"""Runs the loader of docs/tasks/pipelines.md on MinIO and Azurite, and reads its table without leaselock.

The example runs unchanged, with the default TTL. To hit it at a chosen point, a test holds up its requests from that point
on, and then sends the signal. `./test pipeline` builds the example and installs the readers.
"""

import copy
import json
import os
import re
import signal
import threading
import uuid
from urllib.parse import parse_qsl, unquote, urlsplit

import botocore.session
import duckdb
import fsspec
import pytest
from markdown_blocks import blocks_of, blocks_tested_by
from slow_link import slow_link
from stores import S3, Azure

from checks import LEASELOCK, ROOT, wait_for
from host import Host

LOADER = LEASELOCK.parent / "examples/loader"
FORGET, CREATE, RUN, RUN_IN_PARTS, READ = [block.code for block in blocks_tested_by(__file__, "tasks/pipelines.md")]

#: A client that finds no credentials would ask its cloud's metadata service.
NO_METADATA = {
    "AWS_EC2_METADATA_DISABLED": "true",
    "AWS_METADATA_ENDPOINT": "http://127.0.0.1:1",
    "AZURE_MSI_ENDPOINT": "http://127.0.0.1:1",
    "GCE_METADATA_HOST": "127.0.0.1:1",
}

# A point in a program is the sequence of requests that leads there. The store has not yet seen the last one.
UPLOAD = rb"PUT \S*/data/"
READ_MANIFEST = rb"GET \S*/manifest\.json"
WRITE_MANIFEST = rb"PUT \S*/manifest\.json"
DELETE = rb"(DELETE |POST \S*[?&](delete|comp=batch))"
USE_LOCK = rb"\w+ \S*/_locks/commit"
BEFORE_THE_RECORD = [UPLOAD, rb"PUT \S*/_locks/[0-9a-f-]{36}/"]
BEFORE_THE_LOCK = [UPLOAD, USE_LOCK]
AT_THE_COMMIT = [UPLOAD, WRITE_MANIFEST]
BEFORE_THE_LISTING = [rb"GET \S*prefix=orders(/|%2F)data"]


class Trap:
    """Holds up all requests of a process from a point on, until `release` or `drop`."""

    def __init__(self, point):
        self.awaited = list(point)
        self.opened = threading.Event()
        self.drops = False
        #: The method and the target of each request.
        self.requests = []
        #: The path of the first data file that the process has uploaded.
        self.file = None

    def has_sprung(self):
        return not self.awaited

    def hold_up(self, piece):
        if request := re.match(rb"([A-Z]+ \S+) HTTP", piece):
            self.requests.append(request[1])
        if self.file is None and re.match(UPLOAD, piece):
            self.file = unquote(re.search(rb"data/[^ ?]+", piece)[0])
        if self.awaited and re.match(self.awaited[0], piece):
            self.awaited.pop(0)
        if self.has_sprung():
            self.opened.wait()
        if self.drops:
            raise ConnectionError

    def positions_of(self, pattern):
        return [position for position, request in enumerate(self.requests) if re.match(pattern, request)]

    def release(self):
        self.opened.set()

    def drop(self):
        self.drops = True
        self.opened.set()


#: The tests of a process take turns in one bucket for each emulator, which spares most of them the store checks.
BUCKETS = {}


class Lake:
    """The folder `orders` of an empty bucket on an emulator, and a host with the inputs. Paths are relative to that folder."""

    def __init__(self, site, emulator):
        url = urlsplit(os.environ[f"LEASELOCK_TEST_{emulator}"])
        self.site, self.scheme, self.settings = site, url.scheme, dict(parse_qsl(url.query))
        if emulator == "MINIO":
            self.endpoint_variable = "AWS_ENDPOINT"
            options = {"key": self.settings["aws_access_key_id"], "secret": self.settings["aws_secret_access_key"]}
            options["endpoint_url"] = self.settings["aws_endpoint"]
        else:
            self.endpoint_variable = "AZURE_STORAGE_ENDPOINT"
            account = "AccountName={azure_storage_account_name};AccountKey={azure_storage_account_key}"
            options = {
                "connection_string": (account + ";BlobEndpoint={azure_storage_endpoint}").format(**self.settings)
            }

        self.files = fsspec.filesystem(url.scheme, skip_instance_cache=True, use_listings_cache=False, **options)
        if emulator not in BUCKETS:
            BUCKETS[emulator] = self.new_bucket()
        self.bucket, self.folder = BUCKETS[emulator], "orders"
        for path in self.files.find(self.bucket):
            if not re.match(rf"{self.root}/(_locks/)?\.leaselock/checked", path):
                self.files.rm_file(path)

        variables = {name.upper(): value for name, value in self.settings.items()}
        self.host = Host(site, variables=variables | NO_METADATA)
        self.host.env["PATH"] += f":{LOADER.parent}"
        (self.host.folder / "in").mkdir()
        self.inputs, self.rows = [], []

    def new_bucket(self):
        bucket = f"lake-{uuid.uuid4().hex}"
        assert (S3 if self.scheme == "s3" else Azure)(bucket, self.settings).make_bucket() in (200, 201)
        return bucket

    @property
    def root(self):
        return f"{self.bucket}/{self.folder}"

    @property
    def url(self):
        return f"{self.scheme}://{self.root}"

    def at(self, folder, bucket=None):
        """Another folder, for the same host and the inputs so far."""
        other = copy.copy(self)
        other.folder, other.bucket = folder, bucket or self.bucket
        other.inputs, other.rows = list(self.inputs), list(self.rows)
        return other

    def paths(self, below=""):
        return {path.removeprefix(f"{self.root}/") for path in self.files.find(f"{self.root}/{below}")}

    def read(self, path):
        return self.files.cat_file(f"{self.root}/{path}")

    def write(self, path, content):
        self.files.pipe_file(f"{self.root}/{path}", content)

    def copy_to(self, other, paths=None, with_metadata=True):
        for path in self.paths() if paths is None else paths:
            if with_metadata:
                self.files.cp_file(f"{self.root}/{path}", f"{other.root}/{path}")
            else:
                other.write(path, self.read(path))
        return other

    def start(self, *arguments, **variables):
        return self.host.start(LOADER, self.url, *arguments, **variables)

    def run(self, *arguments, **variables):
        return self.host.run(LOADER, self.url, *arguments, **variables)

    def add_input(self, name, count=100, width=10):
        rows = [(len(self.rows) + number, "x" * width) for number in range(count)]
        (self.host.folder / "in" / name).write_text("id,text\n" + "".join(f"{id},{text}\n" for id, text in rows))
        self.inputs.append(f"in/{name}")
        self.rows += rows

    def create(self):
        self.run("create")
        return self

    def load(self, *names):
        """Adds these inputs, and loads the whole list. Returns a trap that has seen all requests."""
        for name in names:
            self.add_input(name)
        job = self.run_until([], "load", *self.inputs)
        job.trap.release()
        assert job.code() == 0
        return job.trap

    def expect_failure(self, message, *arguments):
        """Returns the output."""
        job = self.start(*arguments)
        assert job.code() == 1
        assert message in job.output()
        return job.output()

    def expect_refusal(self, message, *arguments):
        """The command must also leave all objects of the bucket as they are, apart from leaselock's own."""

        def contents():
            paths = self.files.find(self.bucket)
            return {path: self.files.cat_file(path) for path in paths if not re.search(r"/(_locks|\.leaselock)/", path)}

        before = contents()
        self.expect_failure(message, *arguments)
        assert contents() == before

    def expect_refusals(self, message):
        for arguments in ["load", *self.inputs], ["withdraw", self.inputs[0]], ["clean-up"]:
            self.expect_refusal(message, *arguments)

    def add_orphan(self, name, folder="data"):
        file = f"{folder}/in=2F{name}.{uuid.uuid4()}.csv"
        self.write(file, b"id,text\n")
        return file

    def delete(self, *paths):
        for path in paths:
            self.files.rm_file(f"{self.root}/{path}")

    def start_loader(self):
        return self.start("load", *self.inputs)

    def loader_at(self, point, *names):
        """It gets only these new inputs, because on a slow host it might otherwise take over that of an earlier loader."""
        for name in names:
            self.add_input(name)
        return self.run_until(point, "load", *self.inputs[-len(names) :])

    def clean_up_at(self, point):
        # However long the test keeps it frozen, its client must not give up.
        return self.run_until(point, "clean-up", AWS_TIMEOUT="1h", AZURE_TIMEOUT="1h")

    def run_until(self, point, *arguments, **variables):
        """Starts the example, and returns its job when it has reached the point. The job has its `trap`."""
        trap = Trap(point)
        link = self.site.enter_context(slow_link(self.host.env[self.endpoint_variable], trap.hold_up))
        self.site.callback(trap.drop)
        # The link serves as a proxy, because each new endpoint would get a store check of its own.
        job = self.start(*arguments, **variables, HTTP_PROXY=link)
        job.trap = trap
        return job.runs_until(f"the requests {point}", trap.has_sprung)

    def clean_up(self):
        """Returns the paths that it has deleted."""
        return set(re.findall(r"deleted (.*)", self.run("clean-up")))

    def manifest(self):
        return json.loads(self.read("manifest.json"))

    def replace_manifest(self, manifest):
        self.write("manifest.json", json.dumps(manifest).encode())

    def committed(self):
        return {file for files in self.manifest()["inputs"].values() for file in files}

    def stored(self):
        return self.paths("data")

    def read_rows(self):
        # DuckDB would download its own extensions for the clouds.
        with duckdb.connect(config={"autoinstall_known_extensions": False}) as database:
            database.register_filesystem(self.files)
            urls = [f"{self.url}/{file}" for file in self.committed()]
            return database.read_csv(urls).order("id").fetchall()

    def expect_whole(self):
        """After a cleanup, the table has each row once, and no other files."""
        self.clean_up()
        assert self.stored() == self.committed()
        assert self.read_rows() == self.rows


@pytest.fixture(params=["MINIO", "AZURITE"])
def lake(request, site):
    return Lake(site, request.param).create()


#: For scenes in which the stores do not differ.
on_one_store = pytest.mark.parametrize("lake", ["MINIO"], indirect=True)


def kill(job):
    job.kill()
    job.wait()


def wake(job):
    job.trap.release()
    job.send_signal(signal.SIGCONT)


def test_the_page_has_the_whole_example():
    blocks = [block.code for block in blocks_of(ROOT / "docs/tasks/pipelines.md") if block.language == "rust"]
    example = (ROOT / "examples/loader.rs").read_text()
    # The lines before it are for this repository alone.
    assert "\n".join(blocks) == example[example.index("use std") :]


def test_kills_sigterms_and_freezes(lake):
    # Before `each` has recorded their uploads, three loaders die and one freezes. Another dies just after that.
    orphans = set()
    for name in "New York%20#1.csv", "long" * 50, "a.b.":
        killed = lake.loader_at(BEFORE_THE_RECORD, name)
        kill(killed)
        killed.trap.drop()
        orphans.add(killed.trap.file)
    frozen = lake.loader_at(BEFORE_THE_RECORD, "Köln.csv")
    frozen.send_signal(signal.SIGSTOP)
    recorded = lake.loader_at(BEFORE_THE_LOCK, "recorded.csv")
    kill(recorded)
    recorded.trap.drop()
    assert not lake.committed()
    assert not lake.clean_up()

    # This cleanup will wake up only after all commits.
    outdated_clean_up = lake.clean_up_at(BEFORE_THE_LISTING)
    outdated_clean_up.send_signal(signal.SIGSTOP)

    # SIGTERM does not interrupt a commit that has begun.
    stopped = lake.loader_at(AT_THE_COMMIT, "stopped.csv")
    stopped.terminate()
    stopped.trap.release()
    assert stopped.code() == 0
    assert lake.committed() == {stopped.trap.file}

    # One loader freezes with the lock, and the next takes the lock over and dies. Both commits are still on their way.
    late = lake.loader_at(AT_THE_COMMIT, "late.csv")
    late.send_signal(signal.SIGSTOP)
    dead_holder = lake.loader_at(AT_THE_COMMIT, "dead-holder.csv")
    kill(dead_holder)
    dead_holder.trap.release()
    wait_for("the commit of the dead holder", lambda: dead_holder.trap.file in lake.committed())

    # Four loaders share the whole list, and take over the inputs of the dead and the frozen.
    for loader in [lake.start_loader() for _ in range(4)]:
        assert loader.code() == 0
    assert {recorded.trap.file, late.trap.file, dead_holder.trap.file} <= lake.committed()
    assert {*orphans, frozen.trap.file} <= lake.stored() - lake.committed()

    # Cleanups freeze, die and get SIGTERM among their deletions, and another overtakes the frozen one.
    overtaken_clean_up = lake.clean_up_at([DELETE])
    overtaken_clean_up.send_signal(signal.SIGSTOP)
    for ending in signal.SIGKILL, signal.SIGTERM:
        job = lake.clean_up_at([DELETE, DELETE])
        job.send_signal(ending)
        assert job.code() == -ending
        job.trap.drop()
    assert lake.clean_up()

    # Four loaders get a longer list, while one cleanup follows another.
    for number in range(16):
        lake.add_input(f"{number}.csv")
    loaders = [lake.start_loader() for _ in range(4)]

    def have_ended_after_a_clean_up():
        lake.clean_up()
        return all(loader.poll() is not None for loader in loaders)

    wait_for("the end of the loaders", have_ended_after_a_clean_up, every=0.5)
    assert [loader.code() for loader in loaders] == [0] * 4

    # All that were frozen wake up, and the store gets the requests that they had sent.
    manifest = lake.manifest()
    wake(late)
    assert late.code() == 1
    for job in frozen, outdated_clean_up, overtaken_clean_up:
        wake(job)
        assert job.code() == 0
    assert lake.manifest() == manifest
    lake.expect_whole()


@pytest.mark.parametrize("has_rule", [True, False], ids=["the example", "control"])
def test_clean_up_between_upload_and_commit(lake, has_rule):
    loader = lake.loader_at(AT_THE_COMMIT, "a.csv")
    if has_rule:
        lake.clean_up()
    else:
        lake.delete(*lake.stored() - lake.committed())
    loader.trap.release()
    assert loader.code() == 0

    assert lake.committed() == {loader.trap.file}
    if has_rule:
        assert lake.read_rows() == lake.rows
    else:
        assert not lake.stored()
        with pytest.raises((duckdb.IOException, FileNotFoundError)):
            lake.read_rows()


def test_a_run_commits_once_and_a_rerun_only_reads_the_manifest(lake):
    first_run = lake.load(*(f"{number}.csv" for number in range(20)))

    assert len(first_run.positions_of(WRITE_MANIFEST)) == 1
    assert lake.read_rows() == lake.rows
    # On a busy host, a slow read is sent a second time.
    [request] = set(lake.load().requests)
    assert re.match(READ_MANIFEST, request)


def test_a_large_input_is_a_multipart_upload(lake):
    lake.add_input("large.csv", count=11_000, width=1000)

    assert len(lake.load().positions_of(UPLOAD + rb"\S*(partNumber|blockid)=")) > 1
    assert not lake.clean_up()
    assert lake.read_rows() == lake.rows


def test_the_next_run_commits_for_a_lone_loader_that_died_after_its_last_upload(lake):
    loader = lake.loader_at(BEFORE_THE_LOCK, "a.csv", "b.csv", "c.csv")
    kill(loader)
    loader.trap.drop()
    assert not lake.committed()
    assert not lake.clean_up()

    assert not lake.load().positions_of(UPLOAD)
    assert lake.read_rows() == lake.rows


def test_at_sigterm_a_loader_finishes_its_upload_and_leaves_the_commit_to_the_next_run(lake):
    stopped = lake.loader_at([UPLOAD], "a.csv", "b.csv")
    stopped.terminate()
    stopped.trap.release()

    assert stopped.code() == 1
    assert not stopped.trap.positions_of(USE_LOCK)
    assert "stopped by SIGTERM" in stopped.output()
    assert lake.stored() == {stopped.trap.file}

    lake.load()
    assert stopped.trap.file in lake.committed()
    assert lake.read_rows() == lake.rows


@on_one_store
def test_an_input_that_kills_every_loader_does_not_keep_earlier_uploads_out(lake):
    loaders = [lake.loader_at(BEFORE_THE_LOCK, "a.csv", "b.csv")]
    (lake.host.folder / "in/poison.csv").touch()
    lake.inputs.append("in/poison.csv")

    for _ in range(2):
        loaders.append(lake.run_until([UPLOAD + rb"\S*poison"], "load", *lake.inputs))
        for loader in loaders:
            kill(loader)
            loader.trap.drop()
    assert len(lake.committed()) == 2

    assert lake.run("withdraw", "in/poison.csv") == "withdrew 0 files\n"
    assert not lake.load().positions_of(UPLOAD)
    assert lake.read_rows() == lake.rows


@on_one_store
def test_runs_begin_at_different_places_of_their_list(lake):
    def first_of_a_run(run):
        lake.add_input(f"{run}-0.csv")
        lake.add_input(f"{run}-1.csv")
        job = lake.run_until([UPLOAD], "load", *lake.inputs[-2:])
        kill(job)
        return re.search(r"-(\d)\.csv", job.trap.file)[1]

    first = first_of_a_run(0)
    assert any(first_of_a_run(run) != first for run in range(1, 30))


@on_one_store
def test_only_sigkill_ends_an_input_that_hangs(lake):
    earlier = lake.loader_at(BEFORE_THE_LOCK, "a.csv")
    kill(earlier)
    os.mkfifo(lake.host.folder / "in/hangs.csv")

    def hang():
        job = lake.start("load", "in/a.csv", "in/hangs.csv")
        # This returns once the loader has opened the other end.
        lake.site.enter_context(open(lake.host.folder / "in/hangs.csv", "wb"))
        return job

    first = hang()
    first.terminate()
    assert not lake.clean_up()
    assert first.poll() is None
    kill(first)
    assert not lake.committed()

    hang()
    assert lake.read_rows() == lake.rows


@on_one_store
def test_a_failed_input_is_reported_and_loaded_later(lake):
    lake.add_input("a.csv")
    output = lake.expect_failure("in/b.csv: No such file", "load", "in/b.csv", "in/a.csv")
    assert "1 of 2 inputs are not loaded, such as in/b.csv" in output
    assert lake.read_rows() == lake.rows

    lake.load("b.csv")
    assert lake.read_rows() == lake.rows


@on_one_store
def test_odd_names_and_repeated_ones(lake):
    lake.load("manifest.json", "a.lock", "*", "new\nline", "..csv", "A.csv", "a.csv", f"a.csv.{uuid.uuid4()}.csv")
    lake.add_input("twice.csv")
    latin_1 = os.fsdecode(b"in/K\xf6ln.csv")
    (lake.host.folder / latin_1).touch()

    lake.expect_failure("1 of 3 inputs are not loaded", "load", "in/twice.csv", latin_1, "in/twice.csv")

    assert not lake.clean_up()
    lake.expect_whole()


@pytest.mark.parametrize("point", [BEFORE_THE_LOCK, AT_THE_COMMIT], ids=["lock", "commit"])
def test_a_withdrawn_input_stays_out(lake, point):
    committed = lake.load("committed.csv").file
    loader = lake.loader_at(point, "uploaded.csv")

    assert lake.run("withdraw", "in/committed.csv") == "withdrew 1 files\n"
    assert lake.run("withdraw", "in/uploaded.csv") == "withdrew 0 files\n"
    assert lake.clean_up() == {committed, loader.trap.file}
    loader.trap.release()
    assert loader.code() == 0

    lake.rows.clear()
    lake.load("correction.csv")
    assert lake.read_rows() == lake.rows


@on_one_store
def test_only_an_input_that_a_loader_has_tried_can_be_withdrawn(lake):
    lake.load("a.csv")
    lake.add_input("new.csv")
    for name in "./in/a.csv", "a.csv", "in/new.csv":
        lake.expect_refusal("no loader has tried", "withdraw", name)
    lake.expect_refusal("is empty", "withdraw", "")

    lake.expect_failure("No such file", "load", "in/vanished.csv")
    assert lake.run("withdraw", "in/vanished.csv") == "withdrew 0 files\n"
    lake.run("load", "in/vanished.csv")


@pytest.mark.parametrize("is_complete", [True, False], ids=["all objects", "no metadata and no locks"])
def test_a_moved_table_needs_no_edit(lake, is_complete):
    lake.load("orders-1.csv", "orders-2.csv")
    kill(lake.loader_at(BEFORE_THE_LOCK, "uploaded.csv"))
    orphan = lake.add_orphan("orders-1.csv")

    paths = lake.paths() if is_complete else {"manifest.json", *lake.stored()}
    moved = lake.copy_to(lake.at("sales"), paths, with_metadata=is_complete)
    lake.delete(*lake.paths())

    assert moved.clean_up() == {orphan}
    assert len(moved.load("orders-3.csv").positions_of(UPLOAD)) == (1 if is_complete else 2)
    moved.expect_whole()
    lake.expect_refusals("manifest.json is missing")
    assert not lake.paths()


def test_a_copy_in_another_bucket_is_a_table_of_its_own_and_can_be_copied_back(lake):
    lake.load("a.csv")
    staging = lake.copy_to(lake.at("orders", lake.new_bucket()))

    staging.load("b.csv")
    lake.load("b.csv")
    staging.load("c.csv")
    assert staging.committed() - lake.committed() and lake.committed() - staging.committed()
    for table in lake, staging:
        table.expect_whole()

    staging.copy_to(lake)
    back = staging.at("orders", lake.bucket)
    back.load("d.csv")
    back.expect_whole()


@on_one_store
def test_a_copy_while_a_loader_runs(lake):
    lake.load("a.csv")
    early_files = lake.stored()
    lake.load("b.csv")
    partial = lake.copy_to(lake.at("copy"), lake.paths() - lake.stored() | early_files)
    orphan = partial.add_orphan("a.csv")

    partial.load()
    partial.expect_refusal("of the input in/b.csv is missing", "clean-up")

    lake.copy_to(partial, lake.stored())
    assert partial.clean_up() == {orphan}
    partial.expect_whole()


@on_one_store
def test_the_cleanup_refuses_a_manifest_that_names_other_files(lake):
    lake.load("orders-1.csv", "orders-2.csv")
    right = json.dumps(lake.manifest())
    staging = lake.at("staging").create()
    staging.load()

    for wrong in json.dumps(staging.manifest()), right.replace("2Forders", "2Fsales"):
        lake.write("manifest.json", wrong.encode())
        lake.expect_refusal("of the input in/orders-1.csv is missing", "clean-up")
    for folder in "/data/", "./data/", "data//", "data/../data/", "orders/data/", f"{lake.url}/data/", "":
        lake.write("manifest.json", right.replace("data/", folder).encode())
        lake.expect_refusal("is not a path in data/", "clean-up")


@on_one_store
def test_a_commit_between_the_listing_and_the_manifest_is_no_missing_file(lake):
    cleanup = lake.clean_up_at([READ_MANIFEST])
    lake.load("a.csv")
    cleanup.trap.release()

    assert cleanup.code() == 0


@on_one_store
def test_the_cleanup_ignores_partition_folders_and_spares_other_names(lake):
    file = lake.load("a.csv").file
    lake.write(file.replace("data/", "data/day=1/"), lake.read(file))
    orphan = lake.add_orphan("a.csv", "data/day=2")
    lake.write("data/in=2Fa.csv.backup.csv", b"")

    assert lake.clean_up() == {orphan}


@on_one_store
def test_neighbours_and_nested_tables(lake):
    lake.load("a.csv")
    others = [lake.at(folder).create() for folder in ("orders2", "orders/2027", "orders/data-old")]
    for other in others:
        other.load()

    assert not lake.at("orders/").clean_up()
    for table in lake, *others:
        table.expect_whole()

    lake.at("orders/data/eu").create().load()
    lake.expect_refusal("data/eu/manifest.json belongs to another table", "clean-up")


@on_one_store
def test_wrong_urls_and_leftover_variables(lake):
    lake.load("a.csv")
    orphan = lake.add_orphan("a.csv")
    for folder in "", "order", "orders/data", "orders/_locks":
        lake.at(folder).expect_refusals("manifest.json is missing")
    for url in f"file://{lake.host.folder}", "memory:///":
        job = lake.host.start(LOADER, url, "create")
        assert job.code() == 1
        assert "the URL must be s3://" in job.output()

    requests = Trap([b"never"])
    link = lake.site.enter_context(slow_link(lake.host.env["AWS_ENDPOINT"], requests.hold_up))
    for arguments in ["create"], ["load", "in/b.csv"], ["withdraw", "in/a.csv"], ["clean-up"]:
        job = lake.host.start(LOADER, f"{lake.url}?aws_endpoint={link}", *arguments, AWS_ENDPOINT=link)
        assert job.code() == 1
        assert "must have no options" in job.output()
    assert not requests.requests

    other = lake.new_bucket()
    lake.add_input("b.csv")
    lake.run("load", *lake.inputs, LEASELOCK_STORE=f"s3://{other}/locks", AWS_BUCKET=other)
    assert not lake.files.find(other)
    lake.load("c.csv")
    assert lake.clean_up() == {orphan}
    lake.expect_whole()


@on_one_store
def test_a_record_that_cannot_be_used_keeps_only_its_input_out(lake):
    committed = lake.load("a.csv").file
    loader = lake.loader_at(BEFORE_THE_LOCK, "b.csv")
    kill(loader)
    key = f"{lake.manifest()['batch']}/in=2Fb.csv"
    record = json.loads(lake.read(f"_locks/{key}.lock"))
    del record["done"]["result"]
    planted = lake.add_orphan("b.csv", "_locks/.leaselock")

    results = [7, [planted], [f"data/../{planted}"], [committed], [f"{loader.trap.file}/"], ["data/\x1b[2J\n"]]
    for number, forged in enumerate([{"result_missing": "too large"}, *({"result": it} for it in results)]):
        lake.write(f"_locks/{key}.lock", json.dumps(record | {"done": record["done"] | forged}).encode())
        lake.add_input(f"{number}.csv")
        output = lake.expect_failure(f"leaselock forget --store {lake.url}/_locks {key}", "load", *lake.inputs)
        assert "\x1b" not in output
        assert set(lake.inputs) - set(lake.manifest()["inputs"]) == {"in/b.csv"}

    lake.host.run("sh", "-ec", placed(FORGET, lake).replace("KEY", key))
    lake.load()

    lake.add_input("corrupt.csv")
    lake.write(f"_locks/{key.replace('b.csv', 'corrupt.csv')}.lock", b"no JSON")
    [repair] = re.findall("`(leaselock .*)`", lake.expect_failure("is corrupt", "load", *lake.inputs))
    lake.host.run("sh", "-ec", repair)
    lake.load()
    lake.expect_whole()


@pytest.mark.parametrize("point", [BEFORE_THE_LISTING, [DELETE]], ids=["list", "delete"])
def test_frozen_jobs_of_a_deleted_table_do_not_harm_the_new_one(lake, point):
    lake.load("a.csv")
    lake.add_orphan("a.csv")
    loader = lake.loader_at(BEFORE_THE_LOCK, "b.csv")
    cleanup = lake.clean_up_at(point)
    cleanup.send_signal(signal.SIGSTOP)

    lake.delete(*lake.paths())
    lake.create()
    loader.trap.release()
    assert loader.code() == 1
    assert not lake.committed()

    lake.load()
    wake(cleanup)
    assert cleanup.code() == 0
    lake.expect_whole()


@on_one_store
def test_a_late_commit_does_not_reach_a_new_table(lake):
    loader = lake.loader_at(AT_THE_COMMIT, "a.csv")
    lake.delete("manifest.json", *lake.stored())
    lake.create()
    loader.trap.release()

    assert loader.code() == 1
    assert not lake.committed()


def test_a_lost_manifest_has_to_be_restored(lake):
    lake.expect_refusal("manifest.json already exists", "create")
    lake.load("a.csv")
    backup = lake.manifest()
    # The record of this input will name its file after that has gone.
    withdrawn = lake.load("b.csv").file
    lake.run("withdraw", "in/b.csv")
    assert lake.clean_up() == {withdrawn}
    later = lake.load("c.csv").file

    lake.delete("manifest.json")
    lake.expect_refusals("manifest.json is missing")
    lake.expect_refusal("a new table needs an empty data/", "create")

    lake.replace_manifest(backup)
    assert not lake.clean_up()
    lake.expect_failure("is missing, so the next run uploads this input again", "load", *lake.inputs)
    assert later in lake.committed() and withdrawn not in lake.committed()
    lake.load()
    lake.expect_whole()


@on_one_store
def test_a_manifest_from_before_a_cleanup_needs_its_withdrawals_again(lake):
    lake.load("a.csv")
    rows = list(lake.rows)
    lake.load("b.csv")
    backup = lake.manifest()
    lake.run("withdraw", "in/b.csv")
    lake.clean_up()

    lake.replace_manifest(backup)
    lake.expect_refusal("of the input in/b.csv is missing", "clean-up")

    lake.run("withdraw", "in/b.csv")
    lake.rows = rows
    lake.expect_whole()


@on_one_store
def test_a_restored_backup_and_restored_or_deleted_locks(lake):
    # With more than 16 inputs, `each` also keeps notes on which of them are done.
    lake.load(*(f"{number}.csv" for number in range(20)))
    backup = lake.copy_to(lake.at("backup"))
    lake.load(*(f"later-{number}.csv" for number in range(20)))

    lake.delete(*lake.stored())
    backup.copy_to(lake)
    lake.expect_failure("20 of 40 inputs are not loaded", "load", *lake.inputs)
    lake.load()
    lake.expect_whole()

    backup.copy_to(lake, backup.paths("_locks"))
    lake.load("restored.csv")
    lake.delete(*lake.paths("_locks"))
    lake.load("deleted.csv")
    lake.expect_whole()


@on_one_store
def test_a_manifest_with_the_fields_of_another_job_is_left_alone(lake):
    file = lake.load("a.csv").file
    compaction = {"inputs": {"in/a.csv": []}, "compacted": ["compacted/7.csv"], "replaced": [file]}
    lake.replace_manifest(lake.manifest() | compaction)
    lake.add_input("b.csv")

    lake.expect_refusals("unknown field `compacted`")


def placed(code, lake):
    return code.replace("s3://lake/", f"s3://{lake.bucket}/")


def keys_with_the_permissions_of_the_page(lake):
    """MinIO enforces a policy on temporary keys."""
    bucket = f"arn:aws:s3:::{lake.bucket}"
    rights = {bucket: ["s3:ListBucket"], f"{bucket}/orders/*": ["s3:GetObject", "s3:PutObject", "s3:DeleteObject"]}
    statements = [{"Effect": "Allow", "Action": actions, "Resource": on} for on, actions in rights.items()]
    policy = json.dumps({"Version": "2012-10-17", "Statement": statements})
    sts = botocore.session.Session().create_client("sts", lake.settings["aws_region"])
    role = {"RoleArn": "arn:aws:iam::123456789012:role/etl", "RoleSessionName": "etl"}
    keys = sts.assume_role(Policy=policy, **role)["Credentials"]
    return {
        "AWS_ACCESS_KEY_ID": keys["AccessKeyId"],
        "AWS_SECRET_ACCESS_KEY": keys["SecretAccessKey"],
        "AWS_SESSION_TOKEN": keys["SessionToken"],
    }


def test_the_commands_and_the_reader_of_the_page(site, monkeypatch):
    lake = Lake(site, "MINIO")
    for name, value in lake.host.env.items():
        if name.startswith("AWS_"):
            monkeypatch.setenv(name, value)
    monkeypatch.setenv("AWS_ENDPOINT_URL", lake.host.env["AWS_ENDPOINT"])
    lake.host.env |= keys_with_the_permissions_of_the_page(lake)

    for name, commands in ("a.csv", CREATE + RUN), ("f g.csv", RUN_IN_PARTS), ("b.csv", RUN):
        lake.add_input(name)
        lake.host.run("sh", "-ec", placed(commands, lake))
        lake.add_orphan("a.csv")

    (lake.host.folder / "in/reordered.csv").write_text("text,id\nx,9999\n")
    lake.run("load", "in/reordered.csv")

    reader = {}
    exec(placed(READ, lake), reader)
    assert reader["orders"].order("id").fetchall() == [*lake.rows, (9999, "x")]
