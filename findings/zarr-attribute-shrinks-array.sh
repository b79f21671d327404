#!/usr/bin/env bash
# Zarr 3.1.6: a job that only sets an attribute removes the values that another job appended. The two writes don't have
# to be concurrent.
#
# Expected: the values are kept, at least in format 2, which stores attributes and shape in separate objects.
# Seen on 2026-12-25: in both formats, the array handle writes its outdated shape back, which hides the appended values.
# The next append then overwrites them.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install -q --disable-pip-version-check zarr==3.1.6
cat >"$folder/attribute.py" <<'PYTHON'
import sys

import zarr

for version in (2, 3):
    path = f"{sys.argv[1]}/{version}.zarr"
    zarr.create_array(path, shape=0, chunks=1, dtype="int64", zarr_format=version).append([1])
    annotator = zarr.open_array(path)
    zarr.open_array(path).append([2, 3])
    before = zarr.open_array(path)[:]
    annotator.attrs["unit"] = "visits"
    after = zarr.open_array(path)[:]
    zarr.open_array(path).append([4])
    print(f"format {version}: {before}, after the attribute {after}, after the next append {zarr.open_array(path)[:]}")
PYTHON
"$folder/venv/bin/python" "$folder/attribute.py" "$folder" | tee "$folder/seen"
diff "$folder/seen" - <<'SEEN'
format 2: [1 2 3], after the attribute [1], after the next append [1 4]
format 3: [1 2 3], after the attribute [1], after the next append [1 4]
SEEN
