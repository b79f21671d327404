#!/usr/bin/env python3
"""Measures the time and the traffic of the loaders of docs/tasks/pipelines.md.

    localstack/up.sh minio && eval "$(localstack/env.sh)"
    cargo build --release --example loader
    benches/pipeline.py time target/release/examples/loader
    benches/pipeline.py time target/release/examples/loader --inputs 320 --upload-seconds 0.06
    benches/pipeline.py traffic target/release/examples/loader --inputs 2000

Python must be able to import boto3. To see what a change does, pass several builds. The store has been checked before.

`time` compares the loaders with the same job in boto3, which commits each input with only `If-Match`. Both reach the store
through a link on which a read takes 25 ms longer, and a write 60 ms. The loaders are processes that share their list
through `each`. boto3's writers are threads with a fixed share of the list, so they spend no time on starting or on sharing.

`traffic` counts the requests and bytes of a first load on that link, and then those of one loader's rerun with nothing new.

Exits with 1 if a loader fails, or if a manifest lacks an input.
"""

import argparse
import contextlib
import itertools
import json
import os
import random
import re
import statistics
import subprocess
import sys
import tempfile
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

import boto3
from botocore.config import Config

sys.path.append(str(Path(__file__).resolve().parents[1] / "python/tests"))
from slow_link import slow_link

MANIFEST = "orders/manifest.json"
ROWS = b"id,city\n1,Rome\n"
READ_SECONDS, WRITE_SECONDS = 0.025, 0.06
REQUEST = re.compile(rb"(GET|HEAD|PUT|POST|DELETE) (\S+) HTTP")


@dataclass
class Cost:
    seconds: float = 0
    requests: int = 0
    #: Both are counted in both directions.
    header_bytes: int = 0
    body_bytes: int = 0

    def traffic(self):
        bodies, headers = self.body_bytes / 1e6, self.header_bytes / 1e6
        return f"{self.requests:,} requests, {bodies:.1f} MB of bodies, {headers:.1f} MB of headers"


class Bucket:
    """A new bucket, behind a link that delays and counts its requests during a measurement."""

    def __init__(self, stack, settings, upload_seconds):
        self.name, self.settings, self.upload_seconds = f"pipeline-{uuid.uuid4().hex}", settings, upload_seconds
        self.is_delayed = False
        self.cost, self.counting = Cost(), threading.Lock()
        self.endpoint = stack.enter_context(slow_link(settings["aws_endpoint"], self.delay, self.count))
        credentials = {name: settings[name] for name in ("aws_access_key_id", "aws_secret_access_key")}
        config = Config(max_pool_connections=100)
        self.client = boto3.client(
            "s3", settings["aws_region"], endpoint_url=self.endpoint, config=config, **credentials
        )
        self.client.create_bucket(Bucket=self.name)

    def count(self, piece):
        is_request = bool(REQUEST.match(piece))
        has_headers = is_request or piece.startswith(b"HTTP/1.1 ")
        body = piece.partition(b"\r\n\r\n")[2] if has_headers else piece
        with self.counting:
            self.cost.requests += is_request
            self.cost.header_bytes += len(piece) - len(body)
            self.cost.body_bytes += len(body)

    def delay(self, piece):
        self.count(piece)
        request = REQUEST.match(piece)
        if not request or not self.is_delayed:
            return
        method, target = request.groups()
        if method in (b"GET", b"HEAD"):
            time.sleep(READ_SECONDS)
        else:
            time.sleep(self.upload_seconds if b"/orders/data/" in target else WRITE_SECONDS)

    def read_manifest(self):
        """Returns its content and its ETag."""
        response = self.client.get_object(Bucket=self.name, Key=MANIFEST)
        return json.load(response["Body"]), response["ETag"]

    def measure(self, job, inputs):
        cost = self.cost = Cost()
        self.is_delayed = True
        began = time.monotonic()
        job()
        cost.seconds = time.monotonic() - began
        self.is_delayed = False
        self.cost = Cost()

        if missing := set(inputs) - set(self.read_manifest()[0]["inputs"]):
            sys.exit(f"the manifest lacks {missing}")
        return cost


def measure_if_match(bucket, inputs, writers):
    def write(share):
        for name in share:
            file = f"orders/data/{name}/{uuid.uuid4()}.csv"
            bucket.client.put_object(Bucket=bucket.name, Key=file, Body=ROWS)
            commit_with_if_match(bucket, name, file)

    def job():
        with ThreadPoolExecutor(writers) as threads:
            list(threads.map(write, [inputs[first::writers] for first in range(writers)]))

    bucket.client.put_object(Bucket=bucket.name, Key=MANIFEST, Body=b'{"inputs": {}}')
    return bucket.measure(job, inputs)


def commit_with_if_match(bucket, name, file):
    for conflicts in itertools.count():
        manifest, etag = bucket.read_manifest()
        manifest["inputs"].setdefault(name, [file])
        try:
            bucket.client.put_object(Bucket=bucket.name, Key=MANIFEST, Body=json.dumps(manifest), IfMatch=etag)
            return
        except bucket.client.exceptions.ClientError as error:
            if error.response["ResponseMetadata"]["HTTPStatusCode"] not in (409, 412):
                raise
        # Exponential backoff with full jitter, within the same bounds as that of leaselock.
        time.sleep(random.uniform(0, min(2, 0.05 * 2**conflicts)))


def measure_loaders(bucket, inputs, writers, loader):
    """Returns the cost of the first load, and that of one loader's rerun."""
    environment = {name.upper(): value for name, value in bucket.settings.items()}
    environment |= {"AWS_ENDPOINT": bucket.endpoint}
    # A client that finds no credentials would ask the metadata service.
    environment["AWS_METADATA_ENDPOINT"] = "http://127.0.0.1:1"
    command = [loader, f"s3://{bucket.name}/orders"]

    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "in").mkdir()
        for name in ["first.csv", *inputs]:
            Path(folder, name).write_bytes(ROWS)

        def load(names):
            subprocess.run([*command, "load", *names], cwd=folder, env=environment, check=True, timeout=3600)

        def job():
            with ThreadPoolExecutor(writers) as threads:
                list(threads.map(load, [inputs] * writers))

        subprocess.run([*command, "create"], env=environment, check=True, timeout=600)
        # This leaves the saved results of the checks, as on a bucket that is in use.
        load(["first.csv"])
        return bucket.measure(job, inputs), bucket.measure(lambda: load(inputs), inputs)


def compare_times(options, settings, inputs):
    results = {name: [] for name in ["only If-Match", *options.builds]}
    for _ in range(options.rounds):
        with contextlib.ExitStack() as stack:
            bucket = Bucket(stack, settings, options.upload_seconds)
            results["only If-Match"].append(measure_if_match(bucket, inputs, options.loaders))
            for build in options.builds:
                bucket = Bucket(stack, settings, options.upload_seconds)
                first_load, _ = measure_loaders(bucket, inputs, options.loaders, build.resolve())
                results[build].append(first_load)

    print(f"medians of {options.rounds} rounds, with uploads of {options.upload_seconds} s")
    peer_seconds = statistics.median(cost.seconds for cost in results["only If-Match"])
    for name, costs in results.items():
        times = [cost.seconds for cost in costs]
        seconds = statistics.median(times)
        requests = statistics.median(cost.requests for cost in costs)
        print(
            f"{name}: {seconds:.1f} s ({min(times):.1f} to {max(times):.1f}), ratio {seconds / peer_seconds:.2f},",
            f"{requests / len(inputs):.1f} requests for an input",
        )


def count_traffic(options, settings, inputs):
    for build in options.builds:
        with contextlib.ExitStack() as stack:
            bucket = Bucket(stack, settings, WRITE_SECONDS)
            first_load, rerun = measure_loaders(bucket, inputs, options.loaders, build.resolve())
        print(f"{build}, first load: {first_load.traffic()}")
        print(f"{build}, rerun: {rerun.traffic()}", flush=True)


def main():
    scenes = {"time": compare_times, "traffic": count_traffic}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("scene", choices=scenes, help="what to measure")
    parser.add_argument("builds", type=Path, nargs="+", help="builds of examples/loader.rs")
    parser.add_argument("--loaders", type=int, default=8, help="how many run concurrently (default: 8)")
    parser.add_argument("--inputs", type=int, default=32, help="the length of their list (default: 32)")
    parser.add_argument("--upload-seconds", type=float, default=2, help="the delay of an upload in `time` (default: 2)")
    parser.add_argument("--rounds", type=int, default=5, help="how often the jobs of `time` take turns (default: 5)")
    parser.add_argument(
        "--emulator",
        default=os.environ.get("LEASELOCK_TEST_MINIO", ""),
        help="the URL of a bucket on an emulator of S3 (default: $LEASELOCK_TEST_MINIO)",
    )
    options = parser.parse_args()
    settings = dict(parse_qsl(urlsplit(options.emulator).query))
    if "aws_endpoint" not in settings:
        parser.error("--emulator needs a URL with an aws_endpoint")

    inputs = [f"in/orders-{number:07}.csv" for number in range(options.inputs)]
    print(f"{options.loaders} writers, {len(inputs)} inputs")
    scenes[options.scene](options, settings, inputs)


if __name__ == "__main__":
    main()
