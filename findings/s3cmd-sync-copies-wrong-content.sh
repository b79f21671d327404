#!/usr/bin/env bash
# s3cmd 2.4.0: `sync` gives one file another file's content, and exits with 0. No concurrent writer is needed.
#
# Expected: after a sync, the backup matches the bucket.
# Seen on 2027-01-03: to avoid a download, s3cmd plans to copy a local file that has the same MD5. But it makes the copy
# only after finishing its downloads, one of which has overwritten that file. To trigger this, a job only has to keep
# its previous watermark under a second name that sorts first. Syncing to a bucket has the same bug.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv venv
venv/bin/pip install -q --disable-pip-version-check --no-compile ministack==1.5.33 s3cmd==2.4.0

port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
GATEWAY_PORT=$port BIND_HOST=127.0.0.1 SERVICES=s3 SFTP_ENABLED=0 IOT_MTLS_ENABLED=0 venv/bin/python -m ministack >log 2>&1 &
server=$!
trap 'kill "$server" || :; wait "$server" || :; rm -rf "$folder"' EXIT
export AWS_ENDPOINT_URL=http://127.0.0.1:$port AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test AWS_EC2_METADATA_DISABLED=true
curl -sf -o /dev/null --retry 120 --retry-delay 1 --retry-connrefused -X PUT "$AWS_ENDPOINT_URL/lake"

printf '[default]\nhost_base = 127.0.0.1:%s\nhost_bucket = 127.0.0.1:%s\nuse_https = False\n' "$port" "$port" >config
put() { curl -sf -X PUT -H 'Content-Type: text/plain' --data "$2" "$AWS_ENDPOINT_URL/lake/$1"; }
mkdir backup
for day in 2 3; do
  put previous "$((day - 1))"
  put watermark "$day"
  timeout 120 venv/bin/s3cmd -q -c config sync s3://lake/ backup/
  echo "the bucket has $((day - 1)) and $day, and the backup has $(<backup/previous) and $(<backup/watermark)"
done | tee seen
diff seen - <<'SEEN'
the bucket has 1 and 2, and the backup has 1 and 2
the bucket has 2 and 3, and the backup has 3 and 3
SEEN
