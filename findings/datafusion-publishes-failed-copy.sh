#!/usr/bin/env bash
# DataFusion 55.0.0: a `COPY TO` whose query fails still replaces the S3 object with a truncated but valid file.
#
# Expected: the old object is kept, because an upload that is never completed has no effect.
# Seen on 2027-01-03: the call raises the query's error, but still completes the upload with the rows produced so far.
# Even Parquet files get their footer, so readers can't tell that rows are missing. A query that fails on its first row
# leaves a file with no rows. By contrast, the sinks in polars 2.2.0 keep the old object.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv venv
venv/bin/pip install -q --disable-pip-version-check --no-compile datafusion==55.0.0 ministack==1.5.33

port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
GATEWAY_PORT=$port BIND_HOST=127.0.0.1 SERVICES=s3 SFTP_ENABLED=0 IOT_MTLS_ENABLED=0 venv/bin/python -m ministack >log 2>&1 &
server=$!
trap 'kill "$server" || :; wait "$server" || :; rm -rf "$folder"' EXIT
export AWS_ENDPOINT_URL=http://127.0.0.1:$port AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test
curl -sf -o /dev/null --retry 120 --retry-delay 1 --retry-connrefused -X PUT "$AWS_ENDPOINT_URL/lake"

venv/bin/python - <<'PYTHON' | tee seen
import datafusion
from datafusion.object_store import AmazonS3


def new_session():
    session = datafusion.SessionContext()
    session.register_object_store("s3://", AmazonS3("lake", region="us-east-1", allow_http=True))
    return session


for kind in ("csv", "json", "parquet"):
    url = f"s3://lake/report.{kind}"
    new_session().sql(f"COPY (SELECT value AS id FROM range(1000000)) TO '{url}'").collect()
    try:
        new_session().sql(f"COPY (SELECT 1 / (900000 - value) AS id FROM range(1000000)) TO '{url}'").collect()
    except Exception as error:
        assert "Divide by zero" in str(error), error
        rows = getattr(new_session(), f"read_{kind}")(url).count()
        print(f"{kind}: the query has failed, and the object is", "the old one" if rows == 1000000 else "shorter")
PYTHON
diff seen - <<'SEEN'
csv: the query has failed, and the object is shorter
json: the query has failed, and the object is shorter
parquet: the query has failed, and the object is shorter
SEEN
