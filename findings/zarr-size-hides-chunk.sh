#!/usr/bin/env bash
# Zarr 3.1.6 with s3fs 2026.9.0: a process that has queried an array's size later erases another process's write. This
# happens even though it reopens the array, writes a different cell, and never runs concurrently with the other process.
#
# Expected: `nbytes_stored()` is read-only, so it doesn't affect later writes.
# Seen on 2027-01-01, also with Zarr 3.5.0: the call leaves a cached listing in s3fs. A chunk that is created later is
# missing from that listing, so Zarr writes the chunk from scratch. `invalidate_cache()` doesn't affect the file system
# instance that Zarr created.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv venv
venv/bin/pip install -q --disable-pip-version-check --no-compile ministack==1.5.33 s3fs==2026.9.0 zarr==3.1.6

port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
GATEWAY_PORT=$port BIND_HOST=127.0.0.1 SERVICES=s3 SFTP_ENABLED=0 IOT_MTLS_ENABLED=0 venv/bin/python -m ministack >log 2>&1 &
server=$!
trap 'kill "$server" || :; wait "$server" || :; rm -rf "$folder"' EXIT
export AWS_ENDPOINT_URL=http://127.0.0.1:$port AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test AWS_EC2_METADATA_DISABLED=true
curl -sf -o /dev/null --retry 120 --retry-delay 1 --retry-connrefused -X PUT "$AWS_ENDPOINT_URL/lake"

venv/bin/python - <<'PYTHON' | tee seen
import subprocess
import sys

import s3fs
import zarr

for asks_for_size in (False, True):
    url = f"s3://lake/{asks_for_size}.zarr"
    zarr.create_array(url, shape=4, chunks=2, dtype="int64")[0] = 10
    if asks_for_size:
        zarr.open_array(url).nbytes_stored()
    subprocess.run([sys.executable, "-c", f"import zarr; zarr.open_array('{url}')[2] = 30"], check=True)
    s3fs.S3FileSystem().invalidate_cache()
    zarr.open_array(url)[3] = 40
    print(f"{asks_for_size=}: {zarr.open_array(url)[:].tolist()}")
PYTHON
diff seen - <<'SEEN'
asks_for_size=False: [10, 0, 30, 40]
asks_for_size=True: [10, 0, 0, 40]
SEEN
