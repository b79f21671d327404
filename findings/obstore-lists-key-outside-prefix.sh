#!/usr/bin/env bash
# obstore 0.12.1 with pyarrow 26.0.1: deleting everything listed under `job/` also deletes the object `job`.
#
# Expected: a listing returns only keys under its prefix.
# Seen on 2027-01-03: pyarrow marks a directory with an empty object whose key ends in a slash. obstore strips the slash
# when it lists that key, which turns it into the name of a different object. That object is deleted, and the directory
# marker remains.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv venv
venv/bin/pip install -q --disable-pip-version-check --no-compile ministack==1.5.33 obstore==0.12.1 pyarrow==26.0.1

port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
GATEWAY_PORT=$port BIND_HOST=127.0.0.1 SERVICES=s3 SFTP_ENABLED=0 IOT_MTLS_ENABLED=0 venv/bin/python -m ministack >log 2>&1 &
server=$!
trap 'kill "$server" || :; wait "$server" || :; rm -rf "$folder"' EXIT
export AWS_ENDPOINT_URL=http://127.0.0.1:$port AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test AWS_EC2_METADATA_DISABLED=true
curl -sf -o /dev/null --retry 120 --retry-delay 1 --retry-connrefused -X PUT "$AWS_ENDPOINT_URL/lake"

AWS_REGION=us-east-1 venv/bin/python - <<'PYTHON' | tee seen
import os

from obstore.store import S3Store
from pyarrow.fs import S3FileSystem

endpoint = os.environ["AWS_ENDPOINT_URL"]
store = S3Store("lake", endpoint=endpoint, client_options={"allow_http": True})
S3FileSystem(endpoint_override=endpoint).create_dir("lake/marked")
for job in ("plain", "marked"):
    store.put(job, b"the state of the job")
    store.put(f"{job}/scratch", b"")
    listed = [entry["path"] for entry in store.list(f"{job}/").collect()]
    print(f"below {job}/:", *listed)
    store.delete(listed)
PYTHON
curl -sf "$AWS_ENDPOINT_URL/lake?list-type=2" | grep -o '<Key>[^<]*' | sed 's/<Key>/left: /' | tee -a seen
diff seen - <<'SEEN'
below plain/: plain/scratch
below marked/: marked marked/scratch
left: marked/
left: plain
SEEN
