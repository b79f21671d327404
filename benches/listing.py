#!/usr/bin/env python3
"""Measures `leaselock ls` and `leaselock prune` in a large store, with two builds. Needs Linux and GNU time.

    benches/listing.py OLD NEW

The store has the locks payments/0, payments/1 and so on. 50 of them were acquired today and are still held, and the
others have been free for 60 days. It exists twice: in a fake S3 inside this script, which delays and counts the
requests, and in a directory below TMPDIR. Each figure comes from one run. An old build may lack the fast forms, so
it answers the same question by listing all locks.

Memory is the peak of the resident set. It is also measured with 1,000 names, to show whether it grows.
"""

import argparse
import asyncio
import bisect
import functools
import json
import os
import subprocess
import tempfile
import threading
import time
from dataclasses import dataclass
from email.utils import formatdate
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

PARTS = ["s3", "directory", "prune"]
RECENT = 50
FEW = 1000
PAGE = 1000
DAY = 86400
NOW = int(time.time())


@dataclass(frozen=True)
class Record:
    body: bytes
    written: int


@dataclass
class Result:
    requests: int
    seconds: float
    first_line: float
    lines: int
    megabytes: float


def main():
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    options.add_argument("old", metavar="OLD")
    options.add_argument("new", metavar="NEW")
    options.add_argument("--names", type=int, default=100_000)
    options.add_argument("--delay", type=float, default=20, metavar="MS", help="added to each request")
    options.add_argument("--only", choices=PARTS, action="append", help="can be repeated; by default, all parts")
    given = options.parse_args()
    parts = given.only or PARTS
    old, new = ("old", given.old), ("new", given.new)
    # Builds without --all show free locks anyway.
    has_all = "--all" in subprocess.check_output([given.old, "ls", "--help"], text=True)
    old_ls = "ls --all" if has_all else "ls"

    print(f"{given.names} names, load {os.getloadavg()[0]:.1f}")
    if "s3" in parts:
        print(f"\nS3, {given.delay:g} ms away")
        buckets = [FakeS3(records(count), given.delay / 1000) for count in [FEW, given.names]]
        report(buckets, (new, "ls --names"), (new, "ls --since 1d"), (old, old_ls))
        report(buckets, (new, "ls --all payments/1999"), (old, f"{old_ls} payments/1999"))

    if "directory" in parts or "prune" in parts:
        with tempfile.TemporaryDirectory() as few, tempfile.TemporaryDirectory() as many:
            print(f"\na directory in {tempfile.gettempdir()}")
            directories = [Directory(few, records(FEW)), Directory(many, records(given.names))]
            if "directory" in parts:
                report(directories, (new, "ls --all"), (new, "ls"), (old, old_ls))
            # This comes last, because it deletes the old records.
            if "prune" in parts:
                report(directories, (new, "prune --older-than 30d"))
    print(f"\nload {os.getloadavg()[0]:.1f}")


def report(stores, *runs):
    print(f"\n{'':28} requests  seconds  first line   lines     MB  MB with {FEW}  ratio")
    for (label, build), arguments in runs:
        try:
            few, many = (measure([build, *arguments.split()], store) for store in stores)
        except subprocess.CalledProcessError as error:
            # That is a result too: an old build can run into its timeout in a large directory.
            print(f"{label} {arguments:24} exited with {error.returncode}\n{error.stderr}", flush=True)
            continue
        times = f"{many.requests or '-':>9} {many.seconds:8.2f} {many.first_line:11.2f} {many.lines:7}"
        memory = f"{many.megabytes:6.1f} {few.megabytes:13.1f} {many.megabytes / few.megabytes:6.2f}"
        print(f"{label} {arguments:24}{times} {memory}", flush=True)


def measure(command, store):
    environment = {"PATH": os.environ["PATH"], "LEASELOCK_CONFIG": "", "LEASELOCK_STORE": store.url}
    store.requests = 0
    with tempfile.NamedTemporaryFile("r") as usage, tempfile.TemporaryFile("w+") as messages:
        # The peak that Linux reports for a child of ours would include the memory of this script.
        timed = ["time", "--format=%M", f"--output={usage.name}", *command]
        begun = time.perf_counter()
        with subprocess.Popen(timed, env=environment, stdout=subprocess.PIPE, stderr=messages) as process:
            lines = 1 if process.stdout.readline() else 0
            first_line = time.perf_counter() - begun
            lines += sum(1 for _ in process.stdout)
        seconds = time.perf_counter() - begun

        if process.returncode != 0:
            messages.seek(0)
            raise subprocess.CalledProcessError(process.returncode, command, stderr=messages.read())
        return Result(store.requests, seconds, first_line, lines, int(usage.read()) * 1024 / 1e6)


def records(count):
    """The records by their keys. The recent ones are spread evenly."""
    free, held = record(NOW - 60 * DAY, is_held=False), record(NOW - 60, is_held=True)
    recent = {number * count // RECENT for number in range(RECENT)}
    return {f"payments/{number}.lock": held if number in recent else free for number in range(count)}


def record(written, is_held):
    token = written * 10**6
    hold = {
        "id": "6b1d7f0e-8f0a-4d52-9c57-3f4f2f7f9a01",
        "token": token,
        "owner": {"label": "payments", "host": "web-1", "pid": 4711},
    }
    fields = {"format": 1, "kind": "lock", "token": token, "nonce": f"{token:032x}", "limit": 1, "payload": None}
    at = rfc3339(written)
    if is_held:
        lease = {"ttl_ms": DAY * 1000, "renewals": 0, "acquired_at": at, "renewed_at": at}
        entry = {**hold, **lease, "mode": "exclusive", "permits": 1, "expires_at": rfc3339(written + DAY)}
        fields.update(holders=[entry], history=[])
    else:
        fields.update(holders=[], history=[{**hold, "from": at, "to": at, "ended": "released"}])
    return Record(json.dumps(fields).encode(), written)


@functools.cache
def rfc3339(seconds):
    return time.strftime("%Y-%m-%dT%H:%M:%S.000000Z", time.gmtime(seconds))


class Directory:
    """Writes the files of a directory store by hand, which is much faster than taking each lock."""

    def __init__(self, root, records):
        self.url = f"file://{root}"
        self.requests = 0
        for number, (key, record) in enumerate(records.items()):
            folder = Path(root, key + "#")
            folder.mkdir(parents=True)
            (folder / f"now.{number:032x}").touch()
            version = folder / f"v.{number:032x}"
            os.symlink(b'{"size":%d,"attributes":{}}\n%s' % (len(record.body), record.body), version)
            os.utime(version, (record.written, record.written), follow_symlinks=False)


class FakeS3:
    """A bucket that can only be listed and read."""

    def __init__(self, records, delay):
        self.records = records
        self.keys = sorted(records)
        self.delay = delay
        self.requests = 0

        loop = asyncio.new_event_loop()
        server = loop.run_until_complete(asyncio.start_server(self.serve, "127.0.0.1", 0))
        threading.Thread(target=loop.run_forever, daemon=True).start()
        self.url = (
            f"s3://locks?aws_endpoint=http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
            "&aws_allow_http=true&aws_region=us-east-1&aws_access_key_id=test&aws_secret_access_key=test"
        )

    async def serve(self, reader, writer):
        try:
            while True:
                request = await reader.readuntil(b"\r\n\r\n")
                self.requests += 1
                await asyncio.sleep(self.delay)
                writer.write(self.respond(urlsplit(request.split(b" ", 2)[1].decode())))
        except (asyncio.IncompleteReadError, ConnectionError):
            writer.close()

    def respond(self, target):
        headers = f"Date: {formatdate(usegmt=True)}\r\nx-amz-request-id: 1\r\n"
        if target.query:
            body = self.page(dict(parse_qsl(target.query)))
        else:
            record = self.records[target.path.removeprefix("/locks/")]
            headers += f'ETag: "1"\r\nLast-Modified: {formatdate(record.written, usegmt=True)}\r\n'
            body = record.body
        return f"HTTP/1.1 200 OK\r\n{headers}Content-Length: {len(body)}\r\n\r\n".encode() + body

    def page(self, query):
        prefix = query.get("prefix", "")
        start = int(query.get("continuation-token", bisect.bisect_left(self.keys, prefix)))
        # One key more than fits tells whether there is another page.
        keys = [key for key in self.keys[start : start + PAGE + 1] if key.startswith(prefix)]

        parts = [
            f"<Contents><Key>{key}</Key><LastModified>{rfc3339(self.records[key].written)}</LastModified>"
            f'<ETag>"1"</ETag><Size>{len(self.records[key].body)}</Size></Contents>'
            for key in keys[:PAGE]
        ]
        if len(keys) > PAGE:
            parts.append(f"<NextContinuationToken>{start + PAGE}</NextContinuationToken>")
        return f"<ListBucketResult>{''.join(parts)}</ListBucketResult>".encode()


main()
