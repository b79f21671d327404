#!/usr/bin/env bash
# PyIceberg 0.12.0: two jobs upsert the same new key concurrently. Both succeed, leaving a duplicate key in the table.
#
# Expected: the second commit either fails or updates the first job's row.
# Seen on 2026-12-22: PyIceberg retries the commit without comparing against the table again, so it inserts the key a
# second time. The next upsert of that key updates both rows. After that, an upsert that changes nothing fails with
# "Target table has duplicate rows".
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install -q --disable-pip-version-check "pyiceberg[sql-sqlite]==0.12.0" pyarrow==26.0.1
cat >"$folder/upsert.py" <<'PYTHON'
import sys

import pyarrow
from pyiceberg.catalog import load_catalog

folder = sys.argv[1]
catalog = load_catalog("finding", type="sql", uri=f"sqlite:///{folder}/catalog", warehouse=f"file://{folder}")
catalog.create_namespace("shop")
row, changed = (pyarrow.table({"id": [1], "state": [state]}) for state in ("new", "paid"))
catalog.create_table("shop.orders", row.schema)

jobs = [catalog.load_table("shop.orders") for _ in range(2)]  # both load the table before the other writes
for job in jobs:
    print("inserted", job.upsert(row, ["id"]).rows_inserted)
print("updated", catalog.load_table("shop.orders").upsert(changed, ["id"]).rows_updated)
try:
    catalog.load_table("shop.orders").upsert(changed, ["id"])
except ValueError as error:
    print(error)
print(catalog.load_table("shop.orders").scan().to_arrow().to_pylist())
PYTHON
"$folder/venv/bin/python" "$folder/upsert.py" "$folder" | tee "$folder/seen"
diff "$folder/seen" - <<'SEEN'
inserted 1
inserted 1
updated 2
Target table has duplicate rows, aborting upsert
[{'id': 1, 'state': 'paid'}, {'id': 1, 'state': 'paid'}]
SEEN
