#!/usr/bin/env python3
"""Tests `./test bucket` itself against local servers: rehearsal.py PROXY [SCENARIO…]

PROXY is the path of the fault-proxy binary, which counts each run's requests and gives a server the latency and profile
of a cloud. `./test full-rehearsal` starts the emulators, adds SeaweedFS's `weed` to PATH, and runs all scenarios.
`./test bucket-rehearsal` runs a few of them.
"""

import contextlib
import json
import os
import re
import secrets
import signal
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

import psutil

ROOT = Path(__file__).resolve().parents[2]
sys.path += [str(ROOT / "benches/crowds"), str(ROOT / "localstack")]

import real as crowds  # noqa: E402
import run  # noqa: E402
import stores  # noqa: E402

NO_DELAY = []
# The user's prefix, and objects that the test must not delete: inside the prefix, next to it, and belonging to another
# run that is still in progress.
PREFIX = "prod"
NEIGHBOURS = {"prod/x.lock", "prod/.leaselock/checked-1", "prod2", f"prod/leaselock-test-{'0' * 32}/x.lock"}


def main():
    scenarios = [refusals, secrets_in_errors, leftovers, failure, ctrl_c]
    scenarios += [minio, azurite, seaweedfs, distant_gcs, counted_refusals, stalls, profiles]
    by_name = {scenario.__name__: scenario for scenario in scenarios}
    for name in sys.argv[2:] or by_name:
        print(f"-- {name}", flush=True)
        by_name[name]()


# --- scenarios ---------------------------------------------------------------


def refusals():
    for url in ["", "locks", "s3://", "s3:/locks?aws_secret_access_key=hidden", "memory://", "file:///tmp"]:
        code, output = finish(start(url))
        assert code == os.EX_USAGE and "must name a bucket" in output, output
        assert "== step" not in output and "hidden" not in output, output

    with new_bucket(emulator("MINIO"), NO_DELAY) as bucket:
        code, output = finish(start(f"{bucket.url}&aws_colour=red"))
        assert code != 0 and "aws_colour" in output and "has not begun" in output, output

        code, output = finish(start(bucket.url_without_keys()))
        assert code != 0 and "AWS_ACCESS_KEY_ID" in output and "has not begun" in output, output
        assert bucket.requests() == 0

        code, output = finish(start(bucket.url.replace("secret_access_key=", "secret_access_key=wrong-")))
        assert code != 0 and "has not begun" in output, output
        bucket.assert_no_secret_in(output)


def secrets_in_errors():
    known = run.secrets_in(
        "az://a?azure_storage_account_key=first%2Bkey&x=ordinary", {"AWS_SESSION_TOKEN": "2nd token"}
    )
    error = (
        "first+key first%2Bkey ordinary 2nd token https://a/b?sv=1&sig=third <AWSAccessKeyId>fourth</AWSAccessKeyId>"
    )
    expected = "… … ordinary … https://a/b?sv=1&sig=… <AWSAccessKeyId>…</AWSAccessKeyId>"
    assert run.without_secrets(error, known) == expected


def leftovers():
    """Checks that a process left behind in another process group is killed. Killing chaos leaves such processes."""
    program = run.Program(["bash", "-c", "set -m; sleep 300 & echo $!"], os.environ)
    while program.is_running():
        time.sleep(0.05)

    with contextlib.suppress(psutil.NoSuchProcess):
        leftover = psutil.Process(int(program.output([]).stdout))
        deadline = time.monotonic() + 30
        # Wait only until it's a zombie, since in a container it may never be reaped.
        while leftover.status() != psutil.STATUS_ZOMBIE:
            assert time.monotonic() < deadline, "the process has survived"
            time.sleep(0.05)


def minio():
    """Like many users, takes the credentials from an AWS profile. The credentials file has a relative path."""
    with (
        new_bucket(emulator("MINIO"), NO_DELAY) as bucket,
        tempfile.NamedTemporaryFile("w", dir=ROOT / "target") as file,
    ):
        file.write("[rehearsal]\n")
        file.writelines(f"{name} = {value}\n" for name, value in bucket.options.items() if "access_key" in name)
        file.flush()
        login = {"AWS_SHARED_CREDENTIALS_FILE": os.path.relpath(file.name, ROOT), "AWS_PROFILE": "rehearsal"}
        assert_passes(start(bucket.url_without_keys(), login), bucket)


def azurite():
    with new_bucket(emulator("AZURITE"), ["--profile", "azure"]) as bucket:
        report = assert_passes(start(bucket.url), bucket)
    assert differences(report) == [], report


def seaweedfs():
    with run_seaweedfs() as server, new_bucket(server, NO_DELAY) as bucket:
        assert_passes(start(bucket.url), bucket)


def distant_gcs():
    """Imitates the slowest store that the test supports: 300 ms per request, and one write per second."""
    with new_bucket(emulator("GCS"), ["--latency", "300", "--profile", "gcs", "--limits", "gcs"]) as bucket:
        report = assert_passes(start(bucket.url), bucket)
    assert_limit(report, 1, refused_writes_count="No.")
    assert "That fits: the profile of Google has 1." in report
    fastest = re.search(r"\| conditional update \| \d+ of \d+ \| ([\d.]+) ms", report)
    assert float(fastest[1]) >= 300


def counted_refusals():
    with new_bucket(emulator("GCS"), ["--latency", "20", "--limits", "strict", "--object-writes", "3"]) as bucket:
        report = measure("write-limit", bucket)
    assert_limit(report, 3, refused_writes_count="Yes.")


def stalls():
    """Stalls individual requests first, then all requests at once by suspending the proxy."""
    with new_bucket(emulator("MINIO"), ["--stall-per-mille", "20"]) as bucket:
        report = measure("stalls", bucket)
        assert bucket.requests() < 2_500
    # Stalls on this host add to the ones that the proxy injects.
    assert 1 <= float(re.search(r"stall\?\*\* ([\d.]+) %", report)[1]) <= 10, report
    assert "independent?** Yes." in report

    with new_bucket(emulator("MINIO"), NO_DELAY) as bucket, ThreadPoolExecutor() as threads:
        (proxy,) = psutil.Process().children()
        measurement = threads.submit(measure, "stalls", bucket)
        while bucket.requests() < 500 and not measurement.done():
            time.sleep(0.1)
        proxy.suspend()
        try:
            time.sleep(4)
        finally:
            proxy.resume()
        assert "independent?** No." in measurement.result()


def profiles():
    """Checks that each emulator differs from its cloud's profile until the proxy applies that profile."""
    # These differences remain, because the proxy leaves conditional reads and most of each listing to the emulator.
    of_fake_gcs = [
        "the `Date` of a 304 is before the last write by up to",
        "listings have ETags without quotes",
        "listings have fractions of a second",
    ]
    for name, profile, known_difference, remaining in [
        ("MINISTACK", "s3", "the `Date` of a 404 is before the last write by up to", []),
        ("AZURITE", "azure", "`Inc./7` and `Inc/7` are one object", []),
        ("GCS", "gcs", "a key of 1025 bytes", of_fake_gcs),
    ]:
        with new_bucket(emulator(name), NO_DELAY) as bucket:
            assert known_difference in differences(measure("profile", bucket))
        with new_bucket(emulator(name), ["--profile", profile]) as bucket:
            assert differences(measure("profile", bucket)) == remaining


def failure():
    """Checks that the cleanup still runs when the first part crashes and leaves objects behind."""
    with new_bucket(emulator("AZURITE"), ["--latency", "300"]) as bucket:
        test = start(bucket.url)
        wait_until(lambda: bucket.keys() != NEIGHBOURS, test)
        (doctor,) = psutil.Process(test.pid).children()
        doctor.kill()
        code, output = finish(test)
        assert code == 1 and "Check of the store: FAILED" in output, output
        assert "Cleanup: passed" in output and "deleted 0 objects" not in output, output


def ctrl_c():
    """Interrupts the test during chaos, when the most processes are running."""
    with new_bucket(emulator("AZURITE"), NO_DELAY) as bucket:
        test = start(bucket.url)
        wait_until(lambda: any("/chaos/" in key for key in bucket.keys()), test)
        descendants = psutil.Process(test.pid).children(recursive=True)
        os.killpg(test.pid, signal.SIGINT)
        # A second Ctrl-C must not abort the cleanup.
        next(line for line in test.stdout if "-- Cleanup" in line)
        os.killpg(test.pid, signal.SIGINT)

        code, output = finish(test)
        assert code == 130 and "Chaos: not run" in output and "Cleanup: passed" in output, output
        assert descendants and not any(process.is_running() for process in descendants)


# --- running ./test bucket ---------------------------------------------------


def start(url, login=None):
    """Starts the test in its own process group, as a shell would, and without the current user's credentials."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("AWS_", "LEASELOCK_"))}
    environment |= {"AWS_CONFIG_FILE": os.devnull, "AWS_SHARED_CREDENTIALS_FILE": os.devnull}
    # Nothing listens on this port, so no EC2 instance profile is found.
    environment |= {"AWS_EC2_METADATA_SERVICE_ENDPOINT": "http://127.0.0.1:1"}
    return subprocess.Popen(
        [ROOT / "test", "bucket", url],
        env=environment | (login or {}),
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        process_group=0,
    )


def finish(test):
    """Waits for the test and returns its exit code and output. The test enforces its own timeouts."""
    output = test.stdout.read()
    return test.wait(), output


def wait_until(condition, test):
    while True:
        try:
            if condition():
                return
        except TimeoutError:
            # The test can keep an emulator so busy that a listing times out.
            print("The store is slow to answer, so we ask again.", flush=True)
        assert test.poll() is None, finish(test)[1]
        time.sleep(0.5)


def assert_passes(test, bucket):
    """Asserts that the test passes, leaks no secret and stays within its request estimate. Returns the report."""
    code, output = finish(test)
    print(f"{output}\nThe proxy has counted {bucket.requests():,} requests.", flush=True)
    assert code == 0 and ": not run" not in output
    bucket.assert_no_secret_in(output)
    announced = re.search(r"up to about ([\d,]+) requests", output)
    assert 0 < bucket.requests() <= int(announced[1].replace(",", ""))

    report = output[output.index("## `./test bucket") :]
    assert bucket.name not in report and "127.0.0.1" not in report
    return report


def measure(what, bucket):
    """Runs a single measurement and returns its section of the report."""
    environment = os.environ | {"LEASELOCK_TEST_BUCKET": bucket.url.replace("?", f"/leaselock-test-{'1' * 32}?")}
    program = run.PROGRAMS / "leaselock-bucket"
    report = subprocess.check_output([program, what], env=environment, text=True)
    subprocess.run([program, "clean"], env=environment, check=True)
    print(report)
    return report


def differences(report):
    """Returns the behaviours that the report marks as differing from the profile."""
    found = re.findall(r"^\| ([^|]+) \| [^|]+ \| \*\*differs", report, re.MULTILINE)
    assert f"differs from the profile in {len(found)} of" in report, report
    return found


def assert_limit(report, writes_per_second, refused_writes_count):
    low, high = map(float, re.search(r"take\?\*\* Between ([\d.]+) and (\d+\.\d)", report).groups())
    # The bounds are loose for two reasons. A stall on this host lowers the measured rates, so `high` may be below the
    # limit. And a short stage may get away with a rate just above the limit, so that throttling only shows in the next
    # stage, at twice the rate.
    assert 0 < low <= writes_per_second and high <= 4.5 * writes_per_second, (low, high)
    assert f"count against the limit?** {refused_writes_count}" in report


# --- servers -----------------------------------------------------------------


class Bucket:
    """A newly created bucket. We inspect it with our own requests, which bypass the proxy."""

    def __init__(self, server, address, proxy):
        self.name = f"rehearsal-{secrets.token_hex(4)}"
        self.proxy = proxy
        self.scheme, _, _, query, _ = urlsplit(server)
        self.options = dict(parse_qsl(query))
        self.url = f"{self.scheme}://{self.name}/{PREFIX}?{query.replace(address, proxy)}"
        self.client = {"s3": stores.S3, "az": stores.Azure, "gs": stores.Gcs}[self.scheme](self.name, self.options)
        self.client.make_bucket()

    def url_without_keys(self):
        return re.sub(r"&aws_\w*access_key\w*=[^&]*", "", self.url)

    def requests(self):
        return crowds.count_requests(self.proxy).total()

    def keys(self):
        if self.scheme == "gs":
            _, listing = stores.send(self.client.base, "GET", f"/storage/v1/b/{self.name}/o", {})
            return {item["name"] for item in json.loads(listing)["items"]}
        if self.scheme == "az":
            _, listing = self.client.request("GET", f"/{self.name}", query=[("comp", "list"), ("restype", "container")])
            return set(re.findall("<Name>([^<]*)", listing.decode()))
        _, listing = self.client.request("GET", f"/{self.name}")
        return set(re.findall("<Key>([^<]*)", listing.decode()))

    def assert_no_secret_in(self, output):
        (secret,) = (value for name, value in self.options.items() if name.endswith("_key"))
        # Search for the secret's longest word, which is the same however the secret is encoded.
        assert max(re.findall(r"[\w-]+", secret), key=len) not in output


@contextlib.contextmanager
def new_bucket(server, proxy_arguments):
    """Yields a bucket containing NEIGHBOURS, and asserts afterwards that it contains exactly those objects."""
    address = re.search(r"127\.0\.0\.1:\d+", server)[0]
    with crowds.run_proxy(sys.argv[1], address, proxy_arguments) as proxy:
        bucket = Bucket(server, address, proxy)
        # Try three times: just after starting, SeaweedFS can take longer to answer a write than our client waits.
        for key in [*NEIGHBOURS] * 3:
            with contextlib.suppress(TimeoutError):
                bucket.client.create(key)
        assert bucket.keys() == NEIGHBOURS
        yield bucket
        assert bucket.keys() == NEIGHBOURS, bucket.keys()


def emulator(name):
    return os.environ[f"LEASELOCK_TEST_{name}"]


@contextlib.contextmanager
def run_seaweedfs():
    """Starts a SeaweedFS server that verifies signatures, and yields its URL."""
    names = [f"{part}.port{protocol}" for part in ("s3", "master", "volume", "filer") for protocol in ("", ".grpc")]
    ports = dict(zip(names, stores.free_ports(len(names)), strict=True))
    url = stores.url("seaweedfs", ports["s3.port"], secret_key=secrets.token_hex(16))
    options = dict(parse_qsl(urlsplit(url).query))
    keys = {name.upper(): value for name, value in options.items() if "access_key" in name}

    with tempfile.TemporaryDirectory() as folder, open(ROOT / "target/seaweedfs.log", "w") as log:
        command = ["weed", "server", "-s3", "-ip=127.0.0.1", f"-dir={folder}", "-s3.port.iceberg=0"]
        command += ["-volume.max=64", "-master.volumeSizeLimitMB=16"]
        command += [f"-{part}.localSocket={folder}/{part}.sock" for part in ("s3", "filer")]
        command += [f"-{name}={port}" for name, port in ports.items()]
        with subprocess.Popen(command, env=os.environ | keys, cwd=folder, stdout=log, stderr=log) as server:
            try:
                stores.wait(url, 120, [server.pid])
                yield url
            finally:
                server.kill()


if __name__ == "__main__":
    main()
