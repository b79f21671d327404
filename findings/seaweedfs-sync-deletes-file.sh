#!/usr/bin/env bash
# SeaweedFS 4.18 with awscli 1.45.11: a second `aws s3 sync --delete` of an unchanged directory deletes a file that
# still exists in the source, and exits with 0.
#
# Expected: the second pass does nothing.
# Seen on 2027-01-01: SeaweedFS lists `job/1` before `job.lock`, whereas S3 sorts keys bytewise, with `.` before `/`.
# `sync` merges the two listings on the assumption that both are sorted, so it concludes that `job.lock` is both missing
# and extraneous. The resulting upload and delete race with each other.
#
# The delete comes last if listing `job/` takes several pages, so this script uses a small page size.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install -q --disable-pip-version-check --no-compile awscli==1.45.11 py-rattler==0.28.0
"$folder/venv/bin/python" - "$folder" <<'PYTHON'
import asyncio
import sys

import rattler


async def install(folder):
    host = rattler.VirtualPackage.detect()
    gateway = rattler.Gateway(cache_dir=f"{folder}/cache")
    server = "seaweedfs==4.18"
    records = await rattler.solve(["conda-forge"], [server], gateway, virtual_packages=host)
    await rattler.install(records, f"{folder}/conda", cache_dir=f"{folder}/cache", show_progress=False)


asyncio.run(install(sys.argv[1]))
PYTHON

cd "$folder"
mkdir -p data source/job
touch source/job.lock source/job/{1..50}
printf '[default]\nregion = us-east-1\ns3 =\n  max_concurrent_requests = 1\n' >config
export AWS_CONFIG_FILE=$folder/config AWS_ACCESS_KEY_ID=finding AWS_SECRET_ACCESS_KEY=finding-secret
export AWS_EC2_METADATA_DISABLED=true

options=(-ip=127.0.0.1 -dir=data -s3.port.iceberg=0 -s3.localSocket=s3.sock -filer.localSocket=filer.sock)
# The S3 port comes last, so it's left in $port.
for name in {master,volume,filer,s3}.port{.grpc,}; do
  port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
  options+=("-$name=$port")
done
conda/bin/weed server -s3 "${options[@]}" >log 2>&1 &
server=$!
trap 'kill -9 "$server" || :; wait "$server" 2>/dev/null || :; rm -rf "$folder"' EXIT
export AWS_ENDPOINT_URL=http://127.0.0.1:$port
curl -s -o /dev/null --retry 120 --retry-delay 1 --retry-connrefused "$AWS_ENDPOINT_URL"

venv/bin/aws s3 mb s3://mirror >/dev/null
for pass in 1 2; do
  venv/bin/aws s3 sync --delete --page-size 1 --no-progress source s3://mirror >"pass-$pass"
  last=$(venv/bin/aws s3api list-objects-v2 --bucket mirror --query "join(' ', Contents[-2:].Key)" --output text)
  echo "after pass $pass, the listing ends with: $last"
done | tee seen
tee -a seen <pass-2
diff seen - <<'SEEN'
after pass 1, the listing ends with: job/9 job.lock
after pass 2, the listing ends with: job/8 job/9
upload: source/job.lock to s3://mirror/job.lock
delete: s3://mirror/job.lock
SEEN
