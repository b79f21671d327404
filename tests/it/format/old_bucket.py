"""A private MinIO bucket and an old CLI, for the scripts that write the old stores."""

import contextlib
import json
import os
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from email.utils import parsedate_to_datetime
from pathlib import Path
from typing import Any
from urllib.parse import quote
from xml.etree import ElementTree

ADDRESS = "127.0.0.1:9000"
BUCKET = f"http://{ADDRESS}/locks"
STORE = "s3://locks"
USER, PASSWORD = "fixture", "fixture-password"
OWNER = "old"


def s3(url: str, *options: str) -> bytes:
    """Sends a signed request with curl, so that the objects aren't read by the code that wrote them."""
    signing = ["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", f"{USER}:{PASSWORD}"]
    unsigned_body = ["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]
    return subprocess.check_output(["curl", "--silent", "--fail", *signing, *unsigned_body, *options, url])


def keys() -> list[str]:
    listing = ElementTree.fromstring(s3(BUCKET))
    return [key.text or "" for key in listing.iterfind("{*}Contents/{*}Key")]


def download(key: str) -> dict[str, Any]:
    head, body = s3(f"{BUCKET}/{quote(key)}", "--include").decode().split("\r\n\r\n", 1)
    fields = (line.split(": ", 1) for line in head.splitlines()[1:])
    headers = {name.lower(): value for name, value in fields}
    prefix = "x-amz-meta-"
    return {
        "key": key,
        "modified": int(parsedate_to_datetime(headers["last-modified"]).timestamp()),
        "etag": headers["etag"],
        "metadata": {name.removeprefix(prefix): value for name, value in headers.items() if name.startswith(prefix)},
        "body": body,
    }


def print_objects() -> None:
    print(json.dumps({"objects": [download(key) for key in keys()]}, indent=1))


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        with contextlib.suppress(subprocess.CalledProcessError):
            if condition():
                return
        time.sleep(0.1)
    raise TimeoutError(condition)


class Cli:
    """The old CLI."""

    def __init__(self, program: str) -> None:
        self.program = str(Path(program).resolve())

    def command(self, subcommand: str, *arguments: str) -> list[str]:
        owner = ["--owner", OWNER] if subcommand in ("run", "each", "elect", "acquire") else []
        return [self.program, subcommand, *owner, *arguments]

    def call(self, *arguments: str, expect: int = 0, stdin: str = "") -> None:
        result = subprocess.run(self.command(*arguments), input=stdin, text=True, stdout=sys.stderr, check=False)
        assert result.returncode == expect, result


@contextlib.contextmanager
def empty_bucket() -> Iterator[None]:
    """Starts MinIO, moves to a scratch directory, and replaces the environment. Needs namespaces of its own."""
    socket.sethostname("worker-1")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)

    with tempfile.TemporaryDirectory() as scratch, contextlib.chdir(scratch):
        path = os.environ["PATH"]
        os.environ.clear()
        os.environ.update(
            PATH=path,
            HOME=scratch,
            USER=OWNER,
            LEASELOCK_STORE=STORE,
            AWS_ENDPOINT=f"http://{ADDRESS}",
            AWS_ALLOW_HTTP="true",
            AWS_REGION="us-east-1",
            AWS_ACCESS_KEY_ID=USER,
            AWS_SECRET_ACCESS_KEY=PASSWORD,
            MINIO_ROOT_USER=USER,
            MINIO_ROOT_PASSWORD=PASSWORD,
            MINIO_BROWSER="off",
            MINIO_UPDATE="off",
        )
        minio = subprocess.Popen(["minio", "server", "--quiet", "--address", ADDRESS, "drive"], stdout=sys.stderr)
        try:
            wait_until(lambda: s3(BUCKET, "--request", "PUT") == b"")
            yield
        finally:
            minio.kill()
            minio.wait()
