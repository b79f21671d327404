#!/usr/bin/env bash
# s3fs 2026.9.0 with rclone 1.73.3: once s3fs appends to an object that rclone uploaded, rclone can't download it.
#
# Expected: an append is a new upload, so it discards metadata that described the old content.
# Seen on 2027-01-03: mode "ab" copies all metadata, including the MD5 that rclone stores with a multipart upload.
# rclone then rejects the intact object as corrupted.
#
# This script lowers rclone's multipart upload threshold from the default of 200 MiB.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv venv
venv/bin/pip install -q --disable-pip-version-check --no-compile ministack==1.5.33 py-rattler==0.28.0 s3fs==2026.9.0

port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
GATEWAY_PORT=$port BIND_HOST=127.0.0.1 SERVICES=s3 SFTP_ENABLED=0 IOT_MTLS_ENABLED=0 venv/bin/python -m ministack >log 2>&1 &
server=$!
trap 'kill "$server" || :; wait "$server" || :; rm -rf "$folder"' EXIT
export AWS_ENDPOINT_URL=http://127.0.0.1:$port AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test AWS_EC2_METADATA_DISABLED=true
curl -sf -o /dev/null --retry 120 --retry-delay 1 --retry-connrefused -X PUT "$AWS_ENDPOINT_URL/lake"

venv/bin/python - <<'PYTHON'
import asyncio
from pathlib import Path

import rattler


async def install(cache):
    gateway, host = rattler.Gateway(cache_dir=cache), rattler.VirtualPackage.detect()
    records = await rattler.solve(["conda-forge"], ["rclone==1.73.3"], gateway, virtual_packages=host)
    await rattler.install(records, Path.cwd() / "conda", cache_dir=cache, show_progress=False)


asyncio.run(install(Path.cwd() / "cache"))
PYTHON
rclone() { conda/bin/rclone --config /dev/null --s3-provider Other --s3-env-auth --s3-endpoint "$AWS_ENDPOINT_URL" "$@"; }

echo first >journal
for mode in wb ab; do
  rclone copyto --s3-upload-cutoff 0 journal ":s3:lake/$mode"
  venv/bin/python - "$mode" <<'PYTHON'
import sys

import s3fs

mode = sys.argv[1]
with s3fs.S3FileSystem().open(f"lake/{mode}", mode) as file:
    file.write(b"second\n")
PYTHON
  if rclone copy --retries 1 ":s3:lake/$mode" backup 2>errors; then
    echo "$mode: downloaded"
  else
    echo "$mode: $(grep -m 1 -o 'corrupted on transfer' errors)"
  fi
done | tee seen
diff seen - <<'SEEN'
wb: downloaded
ab: corrupted on transfer
SEEN
