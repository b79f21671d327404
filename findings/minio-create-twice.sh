#!/usr/bin/env bash
# MinIO 2025-01-20: two writers create the same object with `If-None-Match: *`, and both succeed.
#
# Expected: the second create fails, and an update with `If-Match` fails if the object has changed.
# Seen on 2026-12-23: MinIO ignores both conditions while too few drives have the latest version of the object. In this
# script, two of five drives are offline during a write, and come back just as a third goes offline. The first writer's
# data is lost.
#
# This is minio/minio#21603. It was fixed in MinIO's source in October 2025, but conda-forge has no build with the fix.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install -q --disable-pip-version-check py-rattler==0.28.0
"$folder/venv/bin/python" - "$folder" <<'PYTHON'
import asyncio
import sys

import rattler


async def install(folder):
    host = rattler.VirtualPackage.detect()
    gateway = rattler.Gateway(cache_dir=f"{folder}/cache")
    server = "minio-server==2025.01.20.14.49.07"
    records = await rattler.solve(["conda-forge"], [server], gateway, virtual_packages=host)
    await rattler.install(records, f"{folder}/conda", cache_dir=f"{folder}/cache", show_progress=False)


asyncio.run(install(sys.argv[1]))
PYTHON

mkdir "$folder"/drive{1..5}
port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
# MINIO_CI_CD lets MinIO use drives on the system disk.
HOME=$folder MINIO_ROOT_USER=finding MINIO_ROOT_PASSWORD=finding-secret MINIO_CI_CD=1 MINIO_BROWSER=off \
  MINIO_UPDATE=off "$folder/conda/bin/minio" server --address "127.0.0.1:$port" "$folder/drive{1...5}" \
  >"$folder/log" 2>&1 &
server=$!
trap 'kill "$server" || :; wait "$server" || :; rm -rf "$folder"' EXIT
curl -sf --retry 20 --retry-delay 1 --retry-connrefused "http://127.0.0.1:$port/minio/health/cluster"

request() { # PATH CURL-ARGUMENT…
  curl -sS -m 10 --aws-sigv4 aws:amz:us-east-1:s3 -u finding:finding-secret \
    -H "x-amz-content-sha256: UNSIGNED-PAYLOAD" "${@:2}" "http://127.0.0.1:$port/$1"
}
put() { # OBJECT CONDITION DATA
  request "jobs/$1" -X PUT -H "$2" -d "$3" -o /dev/null -w '%{http_code}'
}
create() { # DATA
  echo "create $1: $(put created "If-None-Match: *" "$1")"
}
update() { # OLD-DATA DATA
  etag=$(printf %s "$1" | md5sum | cut -c-32)
  echo "update $1 to $2: $(put updated "If-Match: $etag" "$2")"
}
away() { # DRIVE…
  echo "away: $*"
  for drive; do
    mv "$folder/drive$drive" "$folder/away$drive"
    touch "$folder/drive$drive" # A file with the same name stops MinIO from recreating the directory.
  done
}
back() { # DRIVE…
  echo "back: $*"
  for drive; do
    rm "$folder/drive$drive"
    mv "$folder/away$drive" "$folder/drive$drive"
  done
}

request jobs -X PUT
request jobs/updated -X PUT -d old
{
  away 4 5
  create first
  create second
  update old first
  update old second
  sleep 2 # MinIO tries to heal the objects 1 s after the write, and doesn't retry when the drives come back.
  away 1
  back 4 5
  create second
  update old second
  back 1
  echo "created: $(request jobs/created), updated: $(request jobs/updated)"
} | tee "$folder/seen"
diff "$folder/seen" - <<'SEEN'
away: 4 5
create first: 200
create second: 412
update old to first: 200
update old to second: 412
away: 1
back: 4 5
create second: 200
update old to second: 200
back: 1
created: second, updated: second
SEEN
