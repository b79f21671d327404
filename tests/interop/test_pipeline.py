"""Runs the loader of docs/tasks/pipelines.md on MinIO and Azurite, and reads its table without leaselock.

The example runs unchanged, with the default TTL. To hit it at a chosen point, a test holds up its requests from that point
on, and then sends the signal. `./test pipeline` builds the example and installs the readers.
"""

import json
import os
import re
import signal
import threading
import uuid
from urllib.parse import parse_qsl, unquote, urlsplit

import duckdb
import fsspec
import pytest
from markdown_blocks import blocks_of, blocks_tested_by
from slow_link import slow_link
from stores import S3, Azure

from checks import LEASELOCK, ROOT, wait_for
from host import Host

LOADER = LEASELOCK.parent / "examples/loader"
RUN, READ = [block.code for block in blocks_tested_by(__file__, "tasks/pipelines.md")]

#: A client that finds no credentials would ask its cloud's metadata service.
NO_METADATA = {
    "AWS_EC2_METADATA_DISABLED": "true",
    "AWS_METADATA_ENDPOINT": "http://127.0.0.1:1",
    "AZURE_MSI_ENDPOINT": "http://127.0.0.1:1",
    "GCE_METADATA_HOST": "127.0.0.1:1",
}

# A point in a program is the sequence of requests that leads there. The store has not yet seen the last one.
UPLOAD = rb"PUT \S*/orders/data/"
WRITE_MANIFEST = rb"PUT \S*/orders/manifest\.json"
DELETE = rb"(DELETE |POST \S*[?&](delete|comp=batch))"
BEFORE_THE_LOCK = [UPLOAD, rb"\w+ \S*/locks/tables/orders"]
#: The first write of the manifest is the claim.
AT_THE_COMMIT = [UPLOAD, WRITE_MANIFEST, WRITE_MANIFEST]
BEFORE_THE_RECORD = [*AT_THE_COMMIT, rb"PUT \S*/locks/load/orders/"]
BEFORE_THE_LISTING = [rb"GET \S*prefix=orders(/|%2F)data"]


class Trap:
    """Holds up all requests of a process from a point on, until `release` or `drop`."""

    def __init__(self, point):
        self.awaited = list(point)
        self.opened = threading.Event()
        self.drops = False
        #: The key of the first data file that the process has uploaded.
        self.file = None

    def has_sprung(self):
        return not self.awaited

    def hold_up(self, piece):
        if self.file is None and re.match(UPLOAD, piece):
            self.file = unquote(re.search(rb"orders/data/[^ ?]+", piece)[0])
        if self.awaited and re.match(self.awaited[0], piece):
            self.awaited.pop(0)
        if self.has_sprung():
            self.opened.wait()
        if self.drops:
            raise ConnectionError

    def release(self):
        self.opened.set()

    def drop(self):
        self.drops = True
        self.opened.set()


class Lake:
    """A new bucket on an emulator, and a host with the inputs."""

    def __init__(self, site, emulator):
        self.site, self.bucket = site, f"lake-{uuid.uuid4().hex}"
        url = urlsplit(os.environ[f"LEASELOCK_TEST_{emulator}"])
        settings = dict(parse_qsl(url.query))
        variables = {name.upper(): value for name, value in settings.items()}
        if emulator == "MINIO":
            assert S3(self.bucket, settings).make_bucket() == 200
            variables["AWS_BUCKET"] = self.bucket
            self.endpoint_variable = "AWS_ENDPOINT"
            options = {"key": settings["aws_access_key_id"], "secret": settings["aws_secret_access_key"]}
            options["endpoint_url"] = settings["aws_endpoint"]
        else:
            assert Azure(self.bucket, settings).make_bucket() == 201
            variables["AZURE_CONTAINER_NAME"] = self.bucket
            self.endpoint_variable = "AZURE_STORAGE_ENDPOINT"
            account = "AccountName={azure_storage_account_name};AccountKey={azure_storage_account_key}"
            options = {"connection_string": (account + ";BlobEndpoint={azure_storage_endpoint}").format(**settings)}

        self.url = f"{url.scheme}://{self.bucket}"
        self.files = fsspec.filesystem(url.scheme, skip_instance_cache=True, use_listings_cache=False, **options)
        self.host = Host(site, variables=variables | NO_METADATA | {"LEASELOCK_STORE": f"{self.url}/locks"})
        self.host.env["PATH"] += f":{LOADER.parent}"
        (self.host.folder / "in").mkdir()
        self.inputs, self.rows = [], []

    def add_input(self, name, count=100, width=10):
        rows = [(len(self.rows) + number, "x" * width) for number in range(count)]
        (self.host.folder / "in" / name).write_text("id,text\n" + "".join(f"{id},{text}\n" for id, text in rows))
        self.inputs.append(f"in/{name}")
        self.rows += rows

    def start_loader(self):
        return self.host.start(LOADER, "load", *self.inputs)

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
        job = self.host.start(LOADER, *arguments, **variables, **{self.endpoint_variable: link})
        job.trap = trap
        return job.runs_until(f"the requests {point}", trap.has_sprung)

    def clean_up(self):
        """Returns the keys that it has deleted."""
        return set(re.findall(r"deleted (.*)", self.host.run(LOADER, "clean-up")))

    def manifest(self):
        return json.loads(self.files.cat_file(f"{self.bucket}/orders/manifest.json"))["inputs"]

    def committed(self):
        return {file for files in self.manifest().values() for file in files}

    def stored(self):
        return {path.removeprefix(f"{self.bucket}/") for path in self.files.find(f"{self.bucket}/orders/data")}

    def read_rows(self):
        # DuckDB would download its own extensions for the clouds.
        with duckdb.connect(config={"autoinstall_known_extensions": False}) as database:
            database.register_filesystem(self.files)
            urls = [f"{self.url}/{file}" for file in self.committed()]
            return database.read_csv(urls, hive_partitioning=False).order("id").fetchall()


@pytest.fixture(params=["MINIO", "AZURITE"])
def lake(request, site):
    return Lake(site, request.param)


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
    # Between upload and commit, one loader dies and one freezes. A third dies before `each` has recorded its commit.
    killed = lake.loader_at(BEFORE_THE_LOCK, "New York%20#1.csv")
    kill(killed)
    killed.trap.drop()
    frozen = lake.loader_at(BEFORE_THE_LOCK, "Köln.csv")
    frozen.send_signal(signal.SIGSTOP)
    unrecorded = lake.loader_at(BEFORE_THE_RECORD, "long" * 50)
    kill(unrecorded)
    unrecorded.trap.drop()
    assert lake.committed() == {unrecorded.trap.file}

    # This clean-up will wake up with a manifest that lacks nearly all committed files.
    outdated_clean_up = lake.clean_up_at(BEFORE_THE_LISTING)
    outdated_clean_up.send_signal(signal.SIGSTOP)

    # At SIGTERM, a loader commits the file in hand, which a clean-up has spared meanwhile, and uploads no other.
    for number, point in enumerate([BEFORE_THE_LOCK, AT_THE_COMMIT]):
        stopped = lake.loader_at(point, f"stopped-{number}-a.csv", f"stopped-{number}-b.csv")
        stopped.terminate()
        lake.clean_up()
        stored, committed = lake.stored(), lake.committed()
        assert stopped.trap.file in stored
        stopped.trap.release()
        assert stopped.code() == 1
        assert "1 of 2 inputs are not loaded" in stopped.output()
        assert lake.stored() == stored
        assert lake.committed() == committed | {stopped.trap.file}

    # One loader freezes with the lock, and the next takes the lock over and dies. Both commits are still on their way.
    late = lake.loader_at(AT_THE_COMMIT, "late.csv")
    late.send_signal(signal.SIGSTOP)
    dead_holder = lake.loader_at(AT_THE_COMMIT, "dead-holder.csv")
    kill(dead_holder)
    dead_holder.trap.release()
    wait_for("the commit of the dead holder", lambda: dead_holder.trap.file in lake.committed())

    # Four loaders share the whole list, and take over the inputs of the dead and the frozen.
    lake.add_input("multipart.csv", count=11_000, width=1000)
    for loader in [lake.start_loader() for _ in range(4)]:
        assert loader.code() == 0
    assert {unrecorded.trap.file, dead_holder.trap.file} <= lake.committed()
    assert {killed.trap.file, frozen.trap.file, late.trap.file} <= lake.stored() - lake.committed()

    # Clean-ups freeze, die and get SIGTERM among their deletions, and another overtakes the frozen one.
    overtaken_clean_up = lake.clean_up_at([DELETE])
    overtaken_clean_up.send_signal(signal.SIGSTOP)
    for ending in signal.SIGKILL, signal.SIGTERM:
        job = lake.clean_up_at([DELETE, DELETE])
        job.send_signal(ending)
        assert job.code() == -ending
        job.trap.drop()
    assert lake.clean_up()

    # Four loaders get a longer list, while one clean-up follows another.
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
    for job in frozen, late, outdated_clean_up, overtaken_clean_up:
        wake(job)
        assert job.code() == 0
    assert lake.manifest() == manifest
    lake.clean_up()
    assert lake.stored() == lake.committed()
    assert lake.read_rows() == lake.rows


@pytest.mark.parametrize("has_rule", [True, False], ids=["the example", "control"])
def test_clean_up_between_upload_and_commit(lake, has_rule):
    loader = lake.loader_at(BEFORE_THE_LOCK, "a.csv")
    if has_rule:
        lake.clean_up()
    else:
        for file in lake.stored() - lake.committed():
            lake.files.rm_file(f"{lake.bucket}/{file}")
    loader.trap.release()
    assert loader.code() == 0

    assert lake.committed() == {loader.trap.file}
    if has_rule:
        assert lake.read_rows() == lake.rows
    else:
        assert not lake.stored()
        with pytest.raises((duckdb.IOException, FileNotFoundError)):
            lake.read_rows()


def test_a_failed_input_is_reported_and_loaded_later(site):
    lake = Lake(site, "MINIO")
    lake.add_input("a.csv")
    job = lake.host.start(LOADER, "load", "in/b.csv", "in/a.csv")
    assert job.code() == 1
    assert "in/b.csv: No such file" in job.output()
    assert "1 of 2 inputs are not loaded, such as in/b.csv" in job.output()

    lake.add_input("b.csv")
    assert lake.start_loader().code() == 0
    assert lake.read_rows() == lake.rows


def test_a_manifest_with_the_fields_of_another_job_is_left_alone(site):
    lake = Lake(site, "MINIO")
    lake.add_input("a.csv")
    assert lake.start_loader().code() == 0
    [file] = lake.committed()
    compacted = json.dumps({"inputs": {"in/a.csv": []}, "compacted": ["orders/compacted/7.csv"], "replaced": [file]})
    lake.files.pipe_file(f"{lake.bucket}/orders/manifest.json", compacted.encode())
    lake.add_input("b.csv")

    for job in lake.start_loader(), lake.host.start(LOADER, "clean-up"):
        assert job.code() == 1
        assert "unknown field `compacted`" in job.output()

    assert json.loads(lake.files.cat_file(f"{lake.bucket}/orders/manifest.json")) == json.loads(compacted)
    assert file in lake.stored()


def test_the_commands_and_the_reader_of_the_page(site, monkeypatch):
    lake = Lake(site, "MINIO")
    for name in "a.csv", "b.csv":
        lake.add_input(name)
        lake.host.run("sh", "-ec", RUN.replace("lake", lake.bucket), LEASELOCK_STORE="", AWS_BUCKET="")

    for name, value in lake.host.env.items():
        if name.startswith("AWS_"):
            monkeypatch.setenv(name, value)
    monkeypatch.setenv("AWS_ENDPOINT_URL", lake.host.env["AWS_ENDPOINT"])
    reader = {}
    exec(re.sub(r"lake(?=/)", lake.bucket, READ), reader)
    assert reader["orders"].order("id").fetchall() == lake.rows
    assert duckdb.read_csv(reader["urls"]).columns == ["id", "text", "in"]
