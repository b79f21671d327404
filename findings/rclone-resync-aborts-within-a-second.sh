#!/usr/bin/env bash
# rclone 1.73.3: `bisync --resync` aborts if the file that it replaces is less than a second newer than its replacement.
#
# Expected: the first path's version wins and the resync succeeds, however close the two modification times are.
# Seen on 2027-01-05: with a gap of 1.5 s, it does. With 0.5 s, rclone replaces the file too, but then reports "Modtime
# not equal in listing" and exits with 7, and so does the next ordinary run. Two hosts that write one file in quick
# succession can trigger this. We first saw it with S3 as the second path. `--resync-mode newer` isn't affected.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv venv
venv/bin/pip install -q --disable-pip-version-check --no-compile py-rattler==0.28.0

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

# Prints the exit code.
bisync() { # gap option…
  conda/bin/rclone --config /dev/null bisync --workdir "$1/state" "$1/first" "$1/second" "${@:2}" >>log 2>&1 && echo 0 || echo $?
}

for gap in 1.5 0.5; do
  mkdir -p "$gap/first" "$gap/second"
  echo old >"$gap/first/plan"
  echo newer >"$gap/second/plan"
  touch -d @1700000000 "$gap/first/plan"
  touch -d "@170000000$gap" "$gap/second/plan"
  echo "gap $gap s: resync $(bisync "$gap" --resync), next run $(bisync "$gap"), content $(cat "$gap/second/plan")"
done | tee seen
grep -q 'Modtime not equal in listing' log
diff seen - <<'SEEN'
gap 1.5 s: resync 0, next run 0, content old
gap 0.5 s: resync 7, next run 7, content old
SEEN
