#!/usr/bin/env python3
"""Compares the loaders of docs/tasks/pipelines.md with the same job in boto3, which uses only `If-Match`.

    localstack/up.sh minio && eval "$(localstack/env.sh)"
    cargo build --release --example loader
    benches/pipeline.py target/release/examples/loader

Python must be able to import boto3. Both jobs reach the store through a link on which a read takes 25 ms longer, a write
60 ms, and the upload of a data file 2 s. The store has been checked before. The loaders are processes that share their list
through `each`. boto3's writers are threads with a fixed share of the list, so they spend no time on starting or on sharing.

The loaders run a second time with no delay on the requests of `each`, to show what those cost.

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
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import parse_qsl, unquote, urlsplit

import boto3
from botocore.config import Config

sys.path.append(str(Path(__file__).resolve().parents[1] / "python/tests"))
from slow_link import slow_link

MANIFEST = "orders/manifest.json"
ROWS = b"id,city\n1,Rome\n"
READ_SECONDS, WRITE_SECONDS, UPLOAD_SECONDS = 0.025, 0.06, 2


class Bucket:
    """A new bucket with an empty manifest, behind a link that delays and counts its requests."""

    def __init__(self, stack, settings, is_each_free=False):
        self.name, self.settings, self.is_each_free = f"pipeline-{uuid.uuid4().hex}", settings, is_each_free
        self.is_delayed = False
        self.requests = []
        self.endpoint = stack.enter_context(slow_link(settings["aws_endpoint"], self.delay))
        credentials = {name: settings[name] for name in ("aws_access_key_id", "aws_secret_access_key")}
        config = Config(max_pool_connections=100)
        self.client = boto3.client(
            "s3", settings["aws_region"], endpoint_url=self.endpoint, config=config, **credentials
        )
        self.client.create_bucket(Bucket=self.name)
        self.client.put_object(Bucket=self.name, Key=MANIFEST, Body=b'{"inputs": {}}')

    def delay(self, piece):
        request = re.match(rb"(GET|HEAD|PUT|POST|DELETE) (\S+) HTTP", piece)
        if not request or not self.is_delayed:
            return
        method, target = request[1].decode(), unquote(request[2])
        self.requests.append(target)
        if self.is_each_free and "locks/load/" in target:
            return
        if method in ("GET", "HEAD"):
            time.sleep(READ_SECONDS)
        else:
            time.sleep(UPLOAD_SECONDS if "/orders/data/" in target else WRITE_SECONDS)

    def read_manifest(self):
        """Returns its content and its ETag."""
        response = self.client.get_object(Bucket=self.name, Key=MANIFEST)
        return json.load(response["Body"]), response["ETag"]

    def measure(self, job, inputs):
        """Returns the seconds of the job, and its number of requests."""
        self.is_delayed = True
        began = time.monotonic()
        job()
        seconds = time.monotonic() - began
        self.is_delayed = False
        if missing := set(inputs) - set(self.read_manifest()[0]["inputs"]):
            sys.exit(f"the manifest lacks {missing}")
        return seconds, len(self.requests)


def measure_if_match(bucket, inputs, writers):
    def write(share):
        for name in share:
            file = f"orders/data/{name}/{uuid.uuid4()}.csv"
            bucket.client.put_object(Bucket=bucket.name, Key=file, Body=ROWS)
            commit_with_if_match(bucket, name, file)

    def job():
        with ThreadPoolExecutor(writers) as threads:
            list(threads.map(write, [inputs[first::writers] for first in range(writers)]))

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
    environment = {name.upper(): value for name, value in bucket.settings.items()}
    environment |= {"AWS_ENDPOINT": bucket.endpoint, "AWS_BUCKET": bucket.name}
    environment["LEASELOCK_STORE"] = f"s3://{bucket.name}/locks"

    with tempfile.TemporaryDirectory() as folder:
        for name in ["first.csv", *inputs]:
            Path(folder, name).write_bytes(ROWS)

        def load(names):
            subprocess.run([loader, "load", *names], cwd=folder, env=environment, check=True, timeout=600)

        def job():
            with ThreadPoolExecutor(writers) as threads:
                list(threads.map(load, [inputs] * writers))

        # This leaves the saved results of the checks, as on a bucket that is in use.
        load(["first.csv"])
        return bucket.measure(job, inputs)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("loader", type=Path, help="a build of examples/loader.rs")
    parser.add_argument("--loaders", type=int, default=8, help="how many run concurrently (default: 8)")
    parser.add_argument("--inputs", type=int, default=4, help="the inputs for each loader (default: 4)")
    parser.add_argument("--rounds", type=int, default=5, help="how often the jobs take turns (default: 5)")
    parser.add_argument(
        "--emulator",
        default=os.environ.get("LEASELOCK_TEST_MINIO", ""),
        help="the URL of a bucket on an emulator of S3 (default: $LEASELOCK_TEST_MINIO)",
    )
    options = parser.parse_args()
    settings = dict(parse_qsl(urlsplit(options.emulator).query))
    if "aws_endpoint" not in settings:
        parser.error("--emulator needs a URL with an aws_endpoint")

    inputs = [f"{number}.csv" for number in range(options.loaders * options.inputs)]
    writers, loader = options.loaders, options.loader.resolve()
    results = {"only If-Match": [], "the loaders": [], "the loaders, with free requests of each": []}
    peer, ours, free = results.values()
    for _ in range(options.rounds):
        with contextlib.ExitStack() as stack:
            peer.append(measure_if_match(Bucket(stack, settings), inputs, writers))
            ours.append(measure_loaders(Bucket(stack, settings), inputs, writers, loader))
            free.append(measure_loaders(Bucket(stack, settings, is_each_free=True), inputs, writers, loader))

    print(f"{writers} writers, {len(inputs)} inputs, medians of {options.rounds} rounds")
    peer_seconds = statistics.median(seconds for seconds, _ in peer)
    for name, rounds in results.items():
        times, requests = zip(*rounds, strict=True)
        seconds = statistics.median(times)
        print(
            f"{name}: {seconds:.1f} s ({min(times):.1f} to {max(times):.1f}), ratio {seconds / peer_seconds:.2f},",
            f"{statistics.median(requests) / len(inputs):.1f} requests for an input",
        )


if __name__ == "__main__":
    main()
