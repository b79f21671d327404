#!/usr/bin/env bash
# s3fs 2026.9.0: `setxattr` renames other writers' metadata keys if they contain an underscore.
#
# Expected: the other entries are unchanged, as the method's documentation promises.
# Seen on 2027-01-03: s3fs converts each `_` to `-` when it reads metadata, and then writes all the metadata back.
# So a writer that stores its token in `fencing_token` finds no token there once someone has merely labelled the object.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv venv
venv/bin/pip install -q --disable-pip-version-check --no-compile ministack==1.5.33 s3fs==2026.9.0

port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
GATEWAY_PORT=$port BIND_HOST=127.0.0.1 SERVICES=s3 SFTP_ENABLED=0 IOT_MTLS_ENABLED=0 venv/bin/python -m ministack >log 2>&1 &
server=$!
trap 'kill "$server" || :; wait "$server" || :; rm -rf "$folder"' EXIT
export AWS_ENDPOINT_URL=http://127.0.0.1:$port AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test AWS_EC2_METADATA_DISABLED=true
curl -sf -o /dev/null --retry 120 --retry-delay 1 --retry-connrefused -X PUT "$AWS_ENDPOINT_URL/lake"

venv/bin/python - <<'PYTHON' | tee seen
import botocore.session
import s3fs

client = botocore.session.get_session().create_client("s3")
manifest = {"Bucket": "lake", "Key": "manifest"}
client.put_object(**manifest, Body=b"{}", Metadata={"fencing_token": "7"})
print("before:", *sorted(client.head_object(**manifest)["Metadata"]))
s3fs.S3FileSystem().setxattr("lake/manifest", reviewed="yes")
print("after:", *sorted(client.head_object(**manifest)["Metadata"]))
PYTHON
diff seen - <<'SEEN'
before: fencing_token
after: fencing-token reviewed
SEEN
