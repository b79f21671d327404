#!/usr/bin/env bash
# rclone 1.73.3: a `sync --metadata` with nothing to transfer strips Cache-Control from the mirrored object.
#
# Expected: the mirror keeps the header, since the source still has it.
# Seen on 2027-01-03: if a writer re-uploads the same bytes, rclone only updates the mirror's modification time. It does
# so by copying the object onto itself without the header, and later syncs don't restore it. A cache may then serve an
# outdated copy of a manifest that was marked `no-store`.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv venv
venv/bin/pip install -q --disable-pip-version-check --no-compile ministack==1.5.33 py-rattler==0.28.0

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

for upload in 1 2; do
  curl -sf -X PUT -H 'Content-Type: application/json' -H 'Cache-Control: no-store' -H "x-amz-meta-mtime: ${upload}000" \
    --data '{}' "$AWS_ENDPOINT_URL/lake/source/manifest"
  for _ in 1 2; do rclone sync --metadata :s3:lake/source :s3:lake/mirror; done
  curl -sfI -o headers "$AWS_ENDPOINT_URL/lake/mirror/manifest"
  echo "after upload $upload, the mirror has $(grep -o no-store headers || echo no Cache-Control)"
done | tee seen
diff seen - <<'SEEN'
after upload 1, the mirror has no-store
after upload 2, the mirror has no Cache-Control
SEEN
