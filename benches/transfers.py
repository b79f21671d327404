#!/usr/bin/env python3
"""Compares the uploads and downloads of the Python package with those of boto3, on a slow link to MinIO.

    localstack/up.sh minio && eval "$(localstack/env.sh)"
    benches/transfers.py [SCENE…]

Python must be able to import boto3 and an optimised build of leaselock. Both have their default settings, and take
turns on a link of 2 MB/s in each direction. All scenes together take about eight minutes.
"""

import argparse
import asyncio
import contextlib
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple
from urllib.parse import parse_qsl, urlsplit

import boto3

import leaselock

BYTES_PER_SECOND = 2_000_000


class Scene(NamedTuple):
    is_upload: bool
    objects: int
    megabytes: float
    threads: int


SCENES = {
    "upload": Scene(is_upload=True, objects=1, megabytes=20, threads=1),
    "download": Scene(is_upload=False, objects=1, megabytes=35, threads=1),
    "large-parts": Scene(is_upload=True, objects=16, megabytes=8, threads=8),
    "small-parts": Scene(is_upload=True, objects=200, megabytes=0.5, threads=200),
    "many-downloads": Scene(is_upload=False, objects=32, megabytes=4, threads=32),
}


class Link:
    """Forwards connections to a port. They share one rate in each direction, and `traffic` counts their bytes."""

    def __init__(self, port):
        self.store_port = port
        self.traffic = 0
        self.is_limited = False
        self.busy_until = {"up": 0, "down": 0}
        loop = asyncio.new_event_loop()
        server = loop.run_until_complete(asyncio.start_server(self.connect, "127.0.0.1", 0, backlog=512))
        self.endpoint = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        threading.Thread(target=loop.run_forever, daemon=True).start()

    async def connect(self, from_client, to_client):
        from_store, to_store = await asyncio.open_connection("127.0.0.1", self.store_port)
        await asyncio.gather(self.carry("up", from_client, to_store), self.carry("down", from_store, to_client))

    async def carry(self, direction, reader, writer):
        with contextlib.suppress(OSError), contextlib.closing(writer):
            while piece := await reader.read(16384):
                self.traffic += len(piece)
                if self.is_limited:
                    # Timers are always a little late, and the link may catch up on that.
                    start = max(self.busy_until[direction], time.monotonic() - 0.05)
                    self.busy_until[direction] = start + len(piece) / BYTES_PER_SECOND
                    await asyncio.sleep(self.busy_until[direction] - time.monotonic())
                writer.write(piece)
                await writer.drain()


class Boto3:
    def __init__(self, bucket, prefix, options):
        self.bucket = bucket
        self.prefix = prefix
        keys = {name: options[name] for name in ("aws_access_key_id", "aws_secret_access_key")}
        self.client = boto3.client("s3", options["aws_region"], endpoint_url=options["aws_endpoint"], **keys)

    def put_new(self, name, content):
        self.client.put_object(Bucket=self.bucket, Key=f"{self.prefix}/{name}", Body=content, IfNoneMatch="*")

    def read(self, name):
        return self.client.get_object(Bucket=self.bucket, Key=f"{self.prefix}/{name}")["Body"].read()


def open_leaselock(bucket, prefix, options):
    return leaselock.open(f"s3://{bucket}/{prefix}", **options).objects()


def measure(scene, open_client):
    """Returns the seconds, the bytes on the link, and the number of calls that have failed."""
    url = urlsplit(os.environ["LEASELOCK_TEST_MINIO"])
    options = dict(parse_qsl(url.query))
    link = Link(urlsplit(options["aws_endpoint"]).port)
    client = open_client(url.netloc, f"transfers-{os.urandom(8).hex()}", options | {"aws_endpoint": link.endpoint})
    content = os.urandom(int(scene.megabytes * 1e6))
    # With its first write, leaselock also checks the new store.
    client.put_new("existing", content)

    def transfer(number):
        if scene.is_upload:
            client.put_new(f"new-{number}", content)
        else:
            assert client.read("existing") == content

    link.traffic = 0
    link.is_limited = True
    began = time.monotonic()
    with ThreadPoolExecutor(scene.threads) as threads:
        calls = [threads.submit(transfer, number) for number in range(scene.objects)]
    return time.monotonic() - began, link.traffic, sum(call.exception() is not None for call in calls)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("scenes", nargs="*", default=SCENES, metavar="SCENE", help=", ".join(SCENES))
    for name in parser.parse_args().scenes:
        if name not in SCENES:
            parser.error(f"{name} is none of {', '.join(SCENES)}")
        their_time, their_traffic, their_errors = measure(SCENES[name], Boto3)
        our_time, our_traffic, our_errors = measure(SCENES[name], open_leaselock)
        print(
            f"{name}: {our_time / their_time:.2f} times boto3's {their_time:.1f} s,",
            f"{our_traffic / their_traffic:.2f} times its {their_traffic / 1e6:.1f} MB,",
            f"and {our_errors} errors beside its {their_errors}",
            flush=True,
        )


if __name__ == "__main__":
    main()
