#!/usr/bin/env bash
# adlfs 2026.8.0: if Azure rejects one request during a `move`, the call can delete the source without copying it, and
# still succeed.
#
# Expected: either an error, or the file under its new name.
# Seen on 2027-01-03: when a lookup fails, adlfs mistakes the file for a directory, which `move` handles differently.
# The target keeps its old content, and the source is either lost or ends up under the target. `cp_file` and `rm_file`
# do report the error.
#
# This script fails each request in turn with a 403, as a credential that had just expired would. Needs Node.js with
# npm.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv venv
venv/bin/pip install -q --disable-pip-version-check --no-compile adlfs==2026.8.0 fsspec==2026.9.0
npm install --prefix . --no-audit --no-fund --no-update-notifier --loglevel=error azurite@3.37.0

port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
export KEY=ZmluZGluZw== ENDPOINT=http://127.0.0.1:$port/finding
AZURITE_ACCOUNTS=finding:$KEY node_modules/.bin/azurite-blob --blobHost 127.0.0.1 --blobPort "$port" \
  --inMemoryPersistence --silent --skipApiVersionCheck --disableTelemetry >log 2>&1 &
server=$!
trap 'kill "$server" || :; wait "$server" || :; rm -rf "$folder"' EXIT
curl -s -o /dev/null --retry 120 --retry-delay 1 --retry-connrefused "$ENDPOINT"

venv/bin/python - <<'PYTHON' | tee seen
import itertools
import os

import adlfs
from azure.core.pipeline.transport import AioHttpTransport

account = f"AccountName=finding;AccountKey={os.environ['KEY']};BlobEndpoint={os.environ['ENDPOINT']}"
files = adlfs.AzureBlobFileSystem(connection_string=account, use_listings_cache=False)
send = AioHttpTransport.send
sent = []


def send_all_but_one(transport, request, **options):
    if len(sent) == refused:
        request.headers["Authorization"] = "SharedKey finding:wrong"
    sent.append(request)
    return send(transport, request, **options)


def copy_and_delete(source, target):
    files.cp_file(source, target)
    files.rm_file(source)


for name, move in [("move", files.move), ("two-calls", copy_and_delete)]:
    outcomes = set()
    for refused in itertools.count():
        root = f"{name}-{refused}"
        files.mkdir(root)
        files.pipe({f"{root}/drafts/7.csv": b"new", f"{root}/report.csv": b"old"})
        sent.clear()
        AioHttpTransport.send = send_all_but_one
        try:
            move(f"{root}/drafts/7.csv", f"{root}/report.csv")
        except Exception:
            continue
        finally:
            AioHttpTransport.send = send
        blobs = [f"{path.partition('/')[2]} is {files.cat_file(path).decode()}" for path in files.find(root)]
        outcomes.add(", ".join(blobs))
        if len(sent) <= refused:
            break
    for outcome in sorted(outcomes):
        print(f"{name} succeeds, and {outcome}")
PYTHON
diff seen - <<'SEEN'
move succeeds, and report.csv is new
move succeeds, and report.csv is old
move succeeds, and report.csv is old, report.csv/7.csv is new
two-calls succeeds, and report.csv is new
SEEN
