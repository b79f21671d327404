#!/usr/bin/env bash
# cloudpathlib 0.26.0: `replace` and `rename` delete the target even if the source doesn't exist.
#
# Expected: the call fails and leaves the target alone, as in pathlib, whose interface cloudpathlib follows.
# Seen on 2027-01-03: the target is deleted first, and then the copy fails. A writer therefore deletes the published
# file if its temporary file has been cleaned up, or if it retries a call that already succeeded.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv venv
venv/bin/pip install -q --disable-pip-version-check --no-compile boto3==1.43.106 cloudpathlib==0.26.0 ministack==1.5.33

port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
GATEWAY_PORT=$port BIND_HOST=127.0.0.1 SERVICES=s3 SFTP_ENABLED=0 IOT_MTLS_ENABLED=0 venv/bin/python -m ministack >log 2>&1 &
server=$!
trap 'kill "$server" || :; wait "$server" || :; rm -rf "$folder"' EXIT
export AWS_ENDPOINT_URL=http://127.0.0.1:$port AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test AWS_EC2_METADATA_DISABLED=true
curl -sf -o /dev/null --retry 120 --retry-delay 1 --retry-connrefused -X PUT "$AWS_ENDPOINT_URL/lake"

venv/bin/python - <<'PYTHON' | tee seen
from pathlib import Path

from cloudpathlib import S3Path

for library, root in [("pathlib", Path()), ("cloudpathlib", S3Path("s3://lake"))]:
    for method in ("replace", "rename"):
        draft, report = root / "draft.csv", root / "report.csv"
        draft.write_text("new")
        getattr(draft, method)(report)
        try:
            getattr(draft, method)(report)
        except Exception:
            print(f"{library}: a second {method} fails, and the report", "stays" if report.exists() else "is gone")
PYTHON
diff seen - <<'SEEN'
pathlib: a second replace fails, and the report stays
pathlib: a second rename fails, and the report stays
cloudpathlib: a second replace fails, and the report is gone
cloudpathlib: a second rename fails, and the report is gone
SEEN
