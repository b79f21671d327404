"""Tests the loader in examples/loader.md on three emulators and a directory. Reads its table without leaselock.

The example runs unmodified, with the default TTL. To stall it mid-upload, a test gives it a named pipe as input. A
control is the example with one precaution removed, and must show the resulting damage.

`./test pipeline` builds the example and installs the readers.
"""

import contextlib
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import uuid
from urllib.parse import parse_qsl, urlsplit

import botocore.session
import duckdb
import fsspec
import pyarrow.dataset
import pytest
import transcripts
from markdown_blocks import blocks_tested_by
from slow_link import slow_link
from stores import S3, Azure, Gcs

from checks import LEASELOCK, ROOT, changed, wait_for
from host import Host

LOADER = LEASELOCK.parent / "examples/loader"
EXAMPLE = (ROOT / "examples/loader.rs").read_text()
#: The example without its header.
PROGRAM = EXAMPLE[EXAMPLE.index("use std") :]
FIRST_TRY, READ, DEPENDENCIES, RUN, RUN_IN_PARTS, READ_A_BUCKET, CORRECT = [
    block.code for block in blocks_tested_by(__file__, "../examples/loader.md")
]

#: Stops a client that finds no credentials from querying its cloud's metadata service.
NO_METADATA = {
    "AWS_EC2_METADATA_DISABLED": "true",
    "AWS_METADATA_ENDPOINT": "http://127.0.0.1:1",
    "AZURE_MSI_ENDPOINT": "http://127.0.0.1:1",
    "GCE_METADATA_HOST": "127.0.0.1:1",
    "GCE_METADATA_IP": "127.0.0.1:1",
}
#: Enough rows to exceed 10 MiB, above which the loader uses a multipart upload.
LARGE = 12_000
UPLOAD = rb"PUT \S*/data/"


def built(name, program):
    """Builds `program` in an empty crate with the page's dependencies, and returns the binary's path."""
    crates = ROOT / "target/page-crates"
    (crates / name / "src").mkdir(parents=True, exist_ok=True)
    (crates / name / "src/main.rs").write_text(program)
    package = f'package = {{ name = "{name}", edition = "2024" }}\nworkspace = {{}}\nprofile.dev.debug = false\n'
    (crates / name / "Cargo.toml").write_text(package + changed(DEPENDENCIES, r"\.\./leaselock", str(ROOT)))
    # Pin the dependencies, or a new release of one could change the result.
    shutil.copy(ROOT / "Cargo.lock", crates / name)
    # Disable the wrapper through which the gate applies our lints. A user's crate wouldn't have them.
    environment = os.environ | {"RUSTC_WORKSPACE_WRAPPER": ""}
    command = ["cargo", "build", "-q", "--target-dir", crates / "target"]
    subprocess.run(command, cwd=crates / name, env=environment, check=True)
    return crates / "target/debug" / name


def rows_of(name, count=3, letter="x"):
    return [(name, number, letter * 1000) for number in range(count)]


def as_csv(rows):
    return ("input,id,text\n" + "".join(f'"{name}",{number},{text}\n' for name, number, text in rows)).encode()


def file_system(emulator, settings):
    match emulator:
        case "MINIO":
            options = {"key": settings["aws_access_key_id"], "secret": settings["aws_secret_access_key"]}
            options |= {"protocol": "s3", "endpoint_url": settings["aws_endpoint"]}
        case "AZURITE":
            account = "AccountName={azure_storage_account_name};AccountKey={azure_storage_account_key}"
            connection = (account + ";BlobEndpoint={azure_storage_endpoint}").format(**settings)
            options = {"protocol": "az", "connection_string": connection}
        case "GCS":
            # Otherwise gcsfs would query the bucket type over gRPC, which the emulator doesn't support.
            os.environ["GCSFS_EXPERIMENTAL_ZB_HNS_SUPPORT"] = "false"
            options = {"protocol": "gs", "token": "anon", "endpoint_url": Gcs("", settings).base}
    return fsspec.filesystem(**options, skip_instance_cache=True, use_listings_cache=False)


#: One bucket per emulator, reused by all tests in this process so that most of them skip the store check.
BUCKETS = {}


class Lake:
    """An empty `orders` table, and a host that has the input files."""

    def __init__(self, site, store):
        self.site, self.program = site, LOADER
        if store == "directory":
            self.scheme, self.settings, self.files = "file", {}, fsspec.filesystem("file")
            self.root = f"{site.folder}/orders"
            os.mkdir(self.root)
        else:
            url = urlsplit(os.environ[f"LEASELOCK_TEST_{store}"])
            self.scheme, self.settings = url.scheme, dict(parse_qsl(url.query))
            self.files = file_system(store, self.settings)
            if store not in BUCKETS:
                BUCKETS[store] = self.new_bucket()
            self.bucket = BUCKETS[store]
            self.root = f"{self.bucket}/orders"
            for path in self.files.find(self.bucket):
                if not path.startswith(f"{self.root}/_locks/.leaselock/checked"):
                    self.files.rm_file(path)

        self.host = self.new_host()
        #: The host's input list, mapping each input to its rows.
        self.inputs = {}

    @property
    def url(self):
        return f"{self.scheme}://{self.root}"

    @property
    def endpoint(self):
        return self.settings.get("aws_endpoint") or self.settings["azure_storage_endpoint"]

    def new_bucket(self):
        bucket = f"lake-{uuid.uuid4().hex}"
        assert {"s3": S3, "az": Azure, "gs": Gcs}[self.scheme](bucket, self.settings).make_bucket() in (200, 201)
        return bucket

    def new_host(self):
        host = Host(self.site, variables={name.upper(): value for name, value in self.settings.items()} | NO_METADATA)
        (host.folder / "in").mkdir()
        return host

    def add(self, *names, **shape):
        for name in names:
            self.inputs[name] = rows_of(name, **shape)
            (self.host.folder / name).write_bytes(as_csv(self.inputs[name]))

    def start(self, *inputs, **variables):
        return self.host.start(self.program, self.url, *(inputs or self.inputs), **variables)

    def load(self, *names):
        """Adds the given inputs, then loads the whole list."""
        self.add(*names)
        return self.host.run(self.program, self.url, *self.inputs)

    def expect_failure(self, message, *inputs):
        job = self.start(*inputs)
        assert job.code() == 1
        assert message in job.output()

    def start_behind(self, hold_up):
        """Starts a loader whose requests pass through `hold_up`."""
        # Use the link as an HTTP proxy rather than an endpoint, because each new endpoint needs its own store check.
        return self.start(HTTP_PROXY=self.site.enter_context(slow_link(self.endpoint, hold_up)))

    def requests_of_a_run(self):
        requests = []
        job = self.start_behind(lambda piece: requests.extend(re.findall(rb"^([A-Z]+ \S+) HTTP", piece)))
        assert job.code() == 0
        return requests

    def start_on_a_pipe(self, name, *other_inputs):
        """Starts a loader on a new host, and returns it once it has opened `name` and awaits rows from its `pipe`."""
        host = self.new_host()
        os.mkfifo(host.folder / name)
        for other in other_inputs:
            shutil.copy(self.host.folder / other, host.folder / other)
        job = host.start(self.program, self.url, name, *other_inputs)
        job.pipe = None

        def has_opened_it():
            with contextlib.suppress(OSError):  # Fails until the pipe has a reader.
                job.pipe = job.pipe or os.open(host.folder / name, os.O_WRONLY | os.O_NONBLOCK)
            return job.pipe

        job.runs_until(f"the opening of {name}", has_opened_it)
        os.set_blocking(job.pipe, True)
        job.pipe = self.site.enter_context(open(job.pipe, "wb", buffering=0))
        return job

    def start_an_upload(self, name):
        """Adds an input, and returns a loader that is partway through uploading a different version of it.

        The loader has been sent all of that version's rows, but not EOF. They're available as `job.rows`.
        """
        # The GCS emulator doesn't support multipart uploads.
        count = 3 if self.scheme == "gs" else LARGE
        self.add(name, count=count)
        job = self.start_on_a_pipe(name)
        job.rows = rows_of(name, count + 1, "y")
        job.pipe.write(as_csv(job.rows))
        if self.scheme == "file":
            job.runs_until("its first part", lambda: os.path.exists(f"{self.file_of(name)}#1"))
        return job

    def escaped(self, name):
        return self.host.run("leaselock", "escape", name).strip()

    def file_of(self, name):
        return f"{self.root}/data/part-{self.escaped(name)}.csv"

    def on_key(self, name, *command):
        return self.host.run("leaselock", *command, "--store", f"{self.url}/_locks", f"load/{self.escaped(name)}")

    def state_of(self, name):
        return json.loads(self.on_key(name, "ls", "--json", "--once"))["state"]

    def delete_folder(self, folder):
        if self.scheme == "file":
            shutil.rmtree(f"{self.root}/{folder}")
        else:
            for path in self.files.find(f"{self.root}/{folder}"):
                self.files.rm_file(path)

    def copy_folder(self, source, target):
        if self.scheme == "file":
            self.host.run("cp", "-a", source, target)
        else:
            for path in self.files.find(source):
                self.files.pipe_file(target + path.removeprefix(source), self.files.cat_file(path))

    def stored(self):
        return self.files.glob(f"{self.root}/data/*.csv")

    def rows(self):
        # Stop DuckDB from downloading its cloud storage extensions.
        with duckdb.connect(config={"autoinstall_known_extensions": False}) as database:
            if self.scheme != "file":
                database.register_filesystem(self.files)
            return sorted(database.read_csv(f"{self.url}/data/*.csv").fetchall())

    def rows_of_the_inputs(self):
        return sorted(row for rows in self.inputs.values() for row in rows)

    def expect_whole(self):
        # Compare outside the assertion, because pytest would take minutes to diff two large tables.
        is_whole = self.rows() == self.rows_of_the_inputs()
        assert is_whole, f"the files are {self.stored()}"


@pytest.fixture(params=["MINIO", "AZURITE", "GCS", "directory"])
def lake(request, site):
    return Lake(site, request.param)


def on(*stores):
    return pytest.mark.parametrize("lake", stores, indirect=True)


def kill(job):
    job.kill()
    job.wait()


def test_the_first_try_and_the_correction_of_the_page(host, monkeypatch):
    monkeypatch.chdir(host.folder)

    def enter(command):
        return host.run("sh", "-c", command.replace("cargo run -q --example loader --", str(LOADER)))

    def read(code=READ):
        names = {}
        exec(code, names)
        return names["orders"].select("id, city").order("id").fetchall()

    for command, shown in transcripts.commands_of(FIRST_TRY):
        assert enter(command) == shown
    assert f"# {read()}\n" in READ

    (host.folder / "in/a.csv").write_text("city,id\nBern,1\n")
    enter(CORRECT)
    enter(re.search("cargo run.*", FIRST_TRY)[0])
    assert read() == [(1, "Bern"), (2, "Oslo")]
    assert ("Oslo", "2") in read(changed(READ, ", union_by_name=True", ""))


def keys_with_the_permissions_of_the_page(lake):
    """Returns temporary credentials limited to the page's permissions, which MinIO enforces."""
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


@on("MINIO")
def test_the_crate_the_commands_and_the_reader_of_the_page_on_a_bucket(lake, monkeypatch):
    lake.host.env["PATH"] += f":{built('loader', PROGRAM).parent}"
    lake.host.env["AWS_ENDPOINT_URL"] = lake.host.env.pop("AWS_ENDPOINT")
    for name, value in lake.host.env.items():
        if name.startswith("AWS_"):
            monkeypatch.setenv(name, value)
    lake.host.env |= keys_with_the_permissions_of_the_page(lake)
    lake.delete_folder("_locks")

    def placed(code):
        return code.replace("s3://lake/", f"s3://{lake.bucket}/")

    def read(code):
        with duckdb.connect(config={"autoinstall_known_extensions": False}) as database:
            names = {"duckdb": database}
            exec(placed(code), names)
            rows = sorted(names["orders"].fetchall())
        # Simulate a notebook user who lists the files.
        eval(re.search(r"s3fs\.S3FileSystem\(.*?\)", code)[0], names).ls(f"{lake.root}/data")
        return rows

    with_cache = changed(READ_A_BUCKET, "use_listings_cache=False", "")
    lake.add("in/a.csv", count=LARGE)
    lake.host.run("sh", "-ec", placed(RUN))
    first_rows = read(READ_A_BUCKET)
    assert len(read(with_cache)) == len(first_rows) == LARGE

    lake.add("in/f g.csv")
    lake.host.run("sh", "-ec", placed(RUN_IN_PARTS))
    assert len(read(READ_A_BUCKET)) == LARGE + 3
    assert len(read(with_cache)) == LARGE


def test_kills_and_freezes(lake):
    kill(lake.start_an_upload("in/killed.csv"))
    frozen = lake.start_an_upload("in/frozen.csv")
    frozen.send_signal(signal.SIGSTOP)
    assert not lake.stored()

    lake.add(*(f"in/{number}.csv" for number in range(20)))
    assert [loader.code() for loader in [lake.start() for _ in range(4)]] == [0] * 4
    lake.expect_whole()

    # If the frozen loader finishes its upload before noticing the takeover, its version replaces the other entirely.
    frozen.pipe.close()
    frozen.send_signal(signal.SIGCONT)
    assert frozen.code() == 0
    if frozen.rows[0] in lake.rows():
        lake.inputs["in/frozen.csv"] = frozen.rows
    lake.expect_whole()


@on("directory")
def test_only_a_reader_without_the_extension_sees_a_killed_upload(lake):
    job = lake.start_an_upload("in/killed.csv")
    job.runs_until("its first rows", lambda: os.path.getsize(f"{lake.file_of('in/killed.csv')}#1"))
    kill(job)
    del lake.inputs["in/killed.csv"]
    lake.load("in/a.csv")

    lake.expect_whole()
    assert len(duckdb.read_csv(f"{lake.root}/data/*", ignore_errors=True).fetchall()) > len(lake.rows())


def overtake_an_upload(lake):
    """A loader dies with its upload in flight. The upload arrives after the next loader has written another version."""
    heads = []

    def keep_the_upload(piece):
        if re.match(UPLOAD, piece):
            heads.append(piece.partition(b"\r\n\r\n")[0])
            # Drop it and replay it later. MinIO closes idle connections, so the link can't hold it until the takeover.
            raise ConnectionError

    lake.add("in/a.csv", letter="y")
    body = as_csv(lake.inputs["in/a.csv"])
    dying = lake.start_behind(keep_the_upload)
    kill(dying.runs_until("its upload", lambda: heads))
    lake.load("in/a.csv")
    lake.expect_whole()

    with socket.create_connection(("127.0.0.1", urlsplit(lake.endpoint).port)) as store:
        store.sendall(heads[0] + b"\r\n\r\n" + body)
        assert re.match(rb"HTTP/1.1 20[01]", store.recv(1000))


@on("MINIO", "AZURITE")
def test_a_late_upload_wins_but_doubles_no_row(lake):
    overtake_an_upload(lake)

    assert lake.rows() == rows_of("in/a.csv", letter="y")


@on("MINIO")
def test_control_with_a_name_for_each_attempt(lake):
    name = r'format!("part-{}.{}.csv", escape(input)?, std::process::id())'
    lake.program = built("name-for-each-attempt", changed(PROGRAM, r'format!\("part-.*?\?\)', name))
    overtake_an_upload(lake)

    assert len(lake.rows()) == 2 * len(lake.rows_of_the_inputs())


@on("MINIO", "AZURITE")
def test_a_large_input_is_a_multipart_upload_and_a_rerun_only_lists(lake):
    lake.add("in/large.csv", count=LARGE)

    parts = [
        request for request in lake.requests_of_a_run() if re.match(UPLOAD + rb"\S*(partNumber|blockid)=", request)
    ]
    assert len(parts) > 1
    lake.expect_whole()

    [listing] = lake.requests_of_a_run()
    assert re.match(rb"GET \S*prefix=orders(/|%2F)data", listing)


def test_sigterm_drops_the_upload_and_releases_its_input(lake):
    # The pipe stays open, so the loader's read blocks.
    job = lake.start_an_upload("in/a.csv")
    assert lake.state_of("in/a.csv") == "held"
    job.terminate()

    assert job.code() == 1
    assert "stopped by SIGTERM" in job.output()
    assert not lake.stored()
    assert lake.state_of("in/a.csv") == "failed"
    lake.load()
    lake.expect_whole()


@on("directory")
def test_the_timeout_of_the_header_ends_a_run_whose_input_hangs(lake):
    [work] = re.findall(r"`(async \|input.*?)`", EXAMPLE)
    program = changed(PROGRAM, r"async \|input, _\| upload\(data, input\)\.await", changed(work, "600", "1"))
    lake.program = built("timeout", "use std::time::Duration;\nuse tokio::time::timeout;\n" + program)
    os.mkfifo(lake.host.folder / "in/hangs.csv")

    lake.expect_failure("deadline has elapsed", "in/hangs.csv")
    assert not lake.stored()


@on("MINIO", "AZURITE", "directory")
def test_an_input_that_kills_every_loader_keeps_no_other_out(lake):
    lake.add(*(f"in/{number}.csv" for number in range(20)))
    kill(lake.start_on_a_pipe("in/poison.csv", *lake.inputs))
    assert len(lake.stored()) < 20
    wait_for("the end of its lease", lambda: lake.state_of("in/poison.csv") != "held", every=2)

    kill(lake.start_on_a_pipe("in/poison.csv", *lake.inputs))

    lake.expect_whole()


def test_a_failed_input_is_reported_and_loaded_later(lake):
    lake.add("in/a.csv")
    lake.expect_failure("No such file", "in/b.csv", "in/a.csv")
    # A directory can be opened, but the first read fails.
    lake.expect_failure("Is a directory", "in")
    assert lake.stored() == [lake.file_of("in/a.csv")]

    assert lake.load("in/b.csv") == "all 2 inputs are in the table\n"
    lake.expect_whole()


def rows_in_pyarrow(lake):
    return pyarrow.dataset.dataset(f"{lake.root}/data", format="csv", filesystem=lake.files).count_rows()


def test_odd_names_and_repeated_ones(lake):
    lake.add("_a.csv", ".a", "a.", "a.lock", "=batch", "day=7", "*", "-x", "null", "A.csv", "a.csv", "a.csv#1")
    lake.add("in/a", "in=2Fa", "New York%20", "Köln", "long" * 50 + "1", "long" * 50 + "2")

    assert lake.start(*lake.inputs, "a.csv").code() == 0
    lake.expect_failure("is not UTF-8", os.fsdecode(b"K\xf6ln"))
    lake.expect_failure("must be a relative path", "")

    lake.expect_whole()
    assert rows_in_pyarrow(lake) == len(lake.rows())


@on("directory")
def test_control_without_the_prefix(lake):
    lake.program = built("no-prefix", changed(PROGRAM, '"part-', '"'))
    lake.load("_a.csv", "b.csv")

    assert rows_in_pyarrow(lake) == len(lake.inputs["b.csv"])


@on("directory")
def test_one_empty_file_makes_pyarrow_fail(lake):
    lake.load("in/a.csv")
    (lake.host.folder / "in/empty.csv").touch()
    assert lake.start("in/empty.csv").code() == 0

    with pytest.raises(pyarrow.ArrowInvalid, match="Empty CSV file"):
        rows_in_pyarrow(lake)


@on("directory")
def test_what_the_page_says_of_names(lake):
    """Each of these mistakes loses or duplicates rows, even though the loader exits with 0."""
    lake.load("in/a.csv")
    rows = lake.rows()

    other = lake.new_host()
    (other.folder / "in/a.csv").write_bytes(as_csv(rows_of("another file")))
    other.run(LOADER, lake.url, "in/a.csv")
    assert lake.rows() == rows

    shutil.copy(lake.file_of("in/a.csv"), lake.file_of("in/b.csv"))
    lake.load("in/b.csv")
    assert lake.rows() == sorted(rows * 2)


@on("directory")
def test_second_spelling_of_a_path_is_refused(lake):
    lake.load("in/a.csv")

    for spelling in ["./in/a.csv", "in//a.csv", "in/../in/a.csv", f"{lake.host.folder}/in/a.csv"]:
        lake.expect_failure("must be a relative path", spelling)

    lake.expect_whole()


def test_wrong_urls_are_refused_before_the_locks_are_opened(host):
    host.env |= NO_METADATA
    folder = host.folder / "orders"
    folder.mkdir()
    refusals = {
        "must begin with": ["orders", folder, "file://orders", "s3:/lake", "memory:///", "http://127.0.0.1:1/lake"],
        "must have no options": [f"file://{folder}/new?create=true", "s3://lake?aws_endpoint=http://127.0.0.1:1"],
        "name the server in a variable": ["s3://127.0.0.1:1/lake"],
        "does not exist": [f"file://{folder}/mistyped"],
    }
    for message, urls in refusals.items():
        for url in urls:
            job = host.start(LOADER, url, "in/a.csv")
            assert job.code() == 1
            assert message in job.output()
            assert "hint" not in job.output()
    assert not any(folder.iterdir())


@on("MINIO")
def test_stray_variables_lead_nowhere_else(lake):
    other = lake.new_bucket()
    lake.add("in/a.csv")
    strays = {"ENDPOINT": "http://127.0.0.1:1", "AWS_BUCKET": other, "LEASELOCK_STORE": f"s3://{other}/locks"}

    assert lake.start(**strays).code() == 0

    assert not lake.files.find(other)
    lake.expect_whole()


def lose_a_file(lake):
    lake.load("in/a.csv", "in/b.csv")
    lake.files.rm_file(lake.file_of("in/a.csv"))


def test_a_lost_or_withdrawn_file_is_an_error_while_its_input_is_on_a_list(lake):
    lose_a_file(lake)

    lake.add("in/c.csv")
    lake.expect_failure('take "in/a.csv" off the list, or forget load/in=2Fa.csv')

    del lake.inputs["in/a.csv"]
    lake.load()
    lake.expect_whole()


@on("directory")
def test_control_without_the_second_listing(lake):
    lake.program = built("no-second-listing", changed(PROGRAM, r"missing\(data, &new\)", "missing(data, &[])"))
    lose_a_file(lake)

    lake.load()

    assert lake.rows() == lake.inputs["in/b.csv"]


def load_a_changed_input_without_the_locks(lake):
    lake.load("in/a.csv")
    lake.delete_folder("_locks/load")
    lake.add("in/a.csv", letter="y")
    lake.load("in/b.csv")


def test_lost_locks_replace_nothing(lake):
    load_a_changed_input_without_the_locks(lake)

    assert lake.rows() == rows_of("in/a.csv") + rows_of("in/b.csv")


@on("directory")
def test_control_without_the_first_listing(lake):
    lake.program = built("no-first-listing", changed(PROGRAM, r"missing\(data, inputs\)\.await\?", "inputs.to_vec()"))
    load_a_changed_input_without_the_locks(lake)

    assert lake.rows() == rows_of("in/a.csv", letter="y") + rows_of("in/b.csv")


@pytest.mark.parametrize("forgets_one_key", [True, False], ids=["the page", "control"])
def test_a_correction_keeps_the_guard_of_other_inputs(lake, forgets_one_key):
    # With more than 16 inputs, `each` also stores a summary of which ones are done.
    lake.load(*(f"in/{number}.csv" for number in range(20)))

    lake.add("in/7.csv", letter="y")
    lake.files.rm_file(lake.file_of("in/7.csv"))
    if forgets_one_key:
        lake.on_key("in/7.csv", "forget", "--force")
    else:
        lake.delete_folder("_locks/load")
    lake.load()
    lake.expect_whole()

    # Withdraw an input that is still on a host's list.
    withdrawn = lake.file_of("in/8.csv")
    lake.files.rm_file(withdrawn)
    assert lake.start().code() == (1 if forgets_one_key else 0)
    assert lake.files.exists(withdrawn) != forgets_one_key


def test_a_moved_table_keeps_its_rows_and_its_guard(lake):
    lose_a_file(lake)
    lake.copy_folder(lake.root, f"{lake.root}-moved")
    lake.root += "-moved"

    lake.expect_failure("is gone")

    del lake.inputs["in/a.csv"]
    assert lake.load("in/c.csv") == "all 2 inputs are in the table\n"
    lake.expect_whole()


def test_a_restored_backup(lake):
    data, backup = f"{lake.root}/data", f"{lake.root}-backup"
    lake.load("in/kept.csv", "in/withdrawn.csv", "in/corrected.csv")
    lake.copy_folder(data, backup)
    lake.load(*(f"in/{number}.csv" for number in range(20)))
    del lake.inputs["in/withdrawn.csv"]
    lake.add("in/corrected.csv", letter="y")

    lake.delete_folder("data")
    lake.copy_folder(backup, data)
    lake.expect_failure("is gone")
    lake.delete_folder("_locks/load")
    for name in "in/withdrawn.csv", "in/corrected.csv":
        lake.files.rm_file(lake.file_of(name))
    lake.load()

    lake.expect_whole()
