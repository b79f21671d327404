#!/usr/bin/env python3
"""Helpers for the emulator scripts: find free ports, print a store's URL, or check a store.

The check creates the same object twice, and expects the store to reject the second write.

    stores.py free-ports COUNT
    stores.py url NAME PORT [ACCESS_KEY SECRET_KEY]
    stores.py check URL
    stores.py await URL SECONDS [PID…]    repeats the check until it passes, or until a PID has ended
"""

import base64
import hashlib
import hmac
import http.client
import json
import os
import random
import socket
import sys
import time
import uuid
from email.utils import formatdate
from urllib.parse import parse_qsl, quote, urlsplit

# The published account name and key for Azurite, Microsoft's emulator.
AZURE_ACCOUNT = "devstoreaccount1"
AZURE_KEY = "Eby8vdM02xNOcqFlqUwJPLlmEtlCDXJ1OUzFT50uSRZ6IFsuFq2UVErCz4I6tq/K1SZFPTOtr/KBHBeksoGMGw=="


class CheckFailed(Exception):
    pass


# --- ports -----------------------------------------------------------------


def free(port):
    for family, host in ((socket.AF_INET, ""), (socket.AF_INET6, "::1")):
        try:
            with socket.socket(family, socket.SOCK_STREAM) as s:
                s.bind((host, port))
        except OSError as e:
            if family == socket.AF_INET6 and e.errno in (97, 99):  # no IPv6 on this machine
                continue
            return False
    return True


def free_ports(count):
    """Returns `count` free ports below the ephemeral range, which outgoing connections use."""
    found = []
    for port in random.sample(range(11000, 31000), 2000):
        if free(port):
            found.append(port)
            if len(found) == count:
                return found
    raise CheckFailed("no free ports")


# --- URLs ------------------------------------------------------------------


def url(name, port, access_key="test", secret_key="test"):
    base = f"http://127.0.0.1:{port}"
    if name == "azurite":
        scheme, options = (
            "az",
            {
                "azure_storage_endpoint": f"{base}/{AZURE_ACCOUNT}",
                "azure_storage_account_name": AZURE_ACCOUNT,
                "azure_storage_account_key": AZURE_KEY,
                "azure_allow_http": "true",
            },
        )
    elif name == "gcs":
        key = {"gcs_base_url": base, "disable_oauth": True}
        key |= {"client_email": "", "private_key": "", "private_key_id": ""}
        scheme, options = (
            "gs",
            {
                "google_service_account_key": json.dumps(key, separators=(",", ":")),
                "google_allow_http": "true",
            },
        )
    else:
        scheme, options = (
            "s3",
            {
                "aws_endpoint": base,
                "aws_region": "us-east-1",
                "aws_allow_http": "true",
                "aws_access_key_id": access_key,
                "aws_secret_access_key": secret_key,
            },
        )
    query = "&".join(f"{k}={quote(v, safe=':/')}" for k, v in options.items())
    return f"{scheme}://locks?{query}"


# --- one request -----------------------------------------------------------


def send(endpoint, method, path, headers, body=b"", query=""):
    at = urlsplit(endpoint)
    if at.scheme != "http":
        raise CheckFailed("this check supports only http:// endpoints")
    connection = http.client.HTTPConnection(at.hostname, at.port, timeout=15)
    try:
        connection.request(method, path + ("?" + query if query else ""), body, headers)
        answer = connection.getresponse()
        return answer.status, answer.read()
    finally:
        connection.close()


class S3:
    def __init__(self, bucket, options):
        self.bucket, self.o = bucket, options

    def request(self, method, path, headers=(), body=b""):
        o = self.o
        now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        signed = {k.lower(): v for k, v in dict(headers).items()}
        signed["host"] = urlsplit(o["aws_endpoint"]).netloc
        signed["x-amz-date"] = now
        signed["x-amz-content-sha256"] = hashlib.sha256(body).hexdigest()
        names = ";".join(sorted(signed))
        canonical = "\n".join(
            [method, path, ""]
            + [f"{k}:{signed[k]}" for k in sorted(signed)]
            + ["", names, signed["x-amz-content-sha256"]]
        )
        scope = f"{now[:8]}/{o['aws_region']}/s3/aws4_request"
        text = "\n".join(["AWS4-HMAC-SHA256", now, scope, hashlib.sha256(canonical.encode()).hexdigest()])
        key = ("AWS4" + o["aws_secret_access_key"]).encode()
        for part in scope.split("/") + [text]:
            key = hmac.new(key, part.encode(), hashlib.sha256).digest()
        signed["authorization"] = (
            f"AWS4-HMAC-SHA256 Credential={o['aws_access_key_id']}/{scope},SignedHeaders={names},Signature={key.hex()}"
        )
        return send(o["aws_endpoint"], method, path, signed, body)

    def make_bucket(self):
        return self.request("PUT", f"/{self.bucket}")[0]

    def create(self, name):
        return self.request("PUT", f"/{self.bucket}/{name}", {"If-None-Match": "*"}, b"x")[0]

    def delete(self, name):
        return self.request("DELETE", f"/{self.bucket}/{name}")[0]


class Azure:
    def __init__(self, container, options):
        self.container, self.o = container, options

    def request(self, method, path, headers=(), body=b"", query=()):
        o = self.o
        account = o["azure_storage_account_name"]
        headers = dict(headers)
        headers["x-ms-date"] = formatdate(usegmt=True)
        headers["x-ms-version"] = "2021-12-02"
        full = urlsplit(o["azure_storage_endpoint"]).path.rstrip("/") + path
        text = "\n".join(
            [method, "", "", str(len(body) or ""), "", headers.get("Content-Type", ""), "", "", ""]
            + [headers.get("If-None-Match", ""), "", ""]
            + [f"{k}:{headers[k]}" for k in sorted(headers) if k.startswith("x-ms-")]
            + [f"/{account}{full}"]
            + [f"{k}:{v}" for k, v in query]
        )
        key = base64.b64decode(o["azure_storage_account_key"])
        signature = base64.b64encode(hmac.new(key, text.encode(), hashlib.sha256).digest()).decode()
        headers["Authorization"] = f"SharedKey {account}:{signature}"
        if method == "PUT":
            headers["Content-Length"] = str(len(body))
        query = "&".join(f"{k}={v}" for k, v in query)
        return send(o["azure_storage_endpoint"], method, full, headers, body, query)

    def make_bucket(self):
        return self.request("PUT", f"/{self.container}", query=[("restype", "container")])[0]

    def create(self, name):
        headers = {
            "x-ms-blob-type": "BlockBlob",
            "If-None-Match": "*",
            "Content-Type": "text/plain",
        }
        return self.request("PUT", f"/{self.container}/{name}", headers, b"x")[0]

    def delete(self, name):
        return self.request("DELETE", f"/{self.container}/{name}")[0]


class Gcs:
    def __init__(self, bucket, options):
        self.bucket = bucket
        key = json.loads(options["google_service_account_key"])
        self.base = key["gcs_base_url"]

    def make_bucket(self):
        body = json.dumps({"name": self.bucket}).encode()
        headers = {"Content-Type": "application/json"}
        return send(self.base, "POST", "/storage/v1/b", headers, body, "project=test")[0]

    def create(self, name):
        headers = {"x-goog-if-generation-match": "0", "Content-Type": "text/plain"}
        return send(self.base, "PUT", f"/{self.bucket}/{quote(name, safe='')}", headers, b"x")[0]

    def delete(self, name):
        return send(self.base, "DELETE", f"/{self.bucket}/{quote(name, safe='')}", {})[0]


def check(store_url):
    at = urlsplit(store_url)
    kind = {"s3": S3, "az": Azure, "gs": Gcs}.get(at.scheme)
    if kind is None:
        raise CheckFailed(f"no check for {at.scheme}://")
    try:
        store = kind(at.netloc, dict(parse_qsl(at.query, strict_parsing=True)))
        made = store.make_bucket()
        if made not in (200, 201, 409):
            raise CheckFailed(f"creating {at.netloc}: status {made}")
        name = f"check/{uuid.uuid4().hex}"
        first, second = store.create(name), store.create(name)
        store.delete(name)
    except KeyError as e:
        raise CheckFailed(f"the URL lacks {e.args[0]}") from e
    except (OSError, http.client.HTTPException, ValueError) as e:
        raise CheckFailed(f"{type(e).__name__}: {e}") from e
    if first not in (200, 201):
        raise CheckFailed(f"creating an object: status {first}")
    if second not in (409, 412):
        raise CheckFailed(f"creating it again: expected a refusal, not status {second}")


def is_alive(pid):
    try:
        with open(f"/proc/{pid}/stat") as f:
            return f.read().rpartition(")")[2].split()[0] != "Z"
    except FileNotFoundError:
        if os.path.exists("/proc/self/stat"):
            return False
    try:
        os.kill(pid, 0)
        return True
    except OSError:
        return False


def wait(store_url, seconds, pids):
    end = time.monotonic() + seconds
    while True:
        try:
            return check(store_url)
        except CheckFailed as e:
            if any(not is_alive(pid) for pid in pids):
                raise CheckFailed("its process has ended") from e
            if time.monotonic() > end:
                raise CheckFailed(f"not ready after {seconds:.0f} s: {e}") from e
        time.sleep(0.2)


def main(arguments):
    match arguments:
        case ["free-ports", count]:
            print(*free_ports(int(count)))
        case ["url", name, port, *keys]:
            print(url(name, int(port), *keys))
        case ["check", store_url]:
            check(store_url)
        case ["await", store_url, seconds, *pids]:
            wait(store_url, float(seconds), [int(pid) for pid in pids])
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    try:
        main(sys.argv[1:])
    except CheckFailed as e:
        sys.exit(f"localstack: {e}")
