#!/usr/bin/env python3
"""Builds the library's documentation as docs.rs would, and checks that it includes the cloud-only API.

Like docs.rs, we read the options from `[package.metadata.docs.rs]` in Cargo.toml. Unlike docs.rs, we use the stable
compiler and treat warnings as errors.
"""

import os
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
BUILD = ROOT / "target/docs-rs"

manifest = tomllib.loads((ROOT / "Cargo.toml").read_text())
metadata = manifest["package"]["metadata"]["docs"]["rs"]
if set(metadata) != {"features", "targets"}:
    sys.exit(f"packaging/check_docs_rs.py: knows `features` and `targets`, but Cargo.toml has {sorted(metadata)}")

command = ["cargo", "rustdoc", "-q", "--locked", "--lib", "-p", "leaselock", "--target-dir", BUILD]
command += ["--features", ",".join(metadata["features"])]
for target in metadata["targets"]:
    pages = BUILD / target / "doc"
    # Pages left over from an earlier run could hide a missing item.
    shutil.rmtree(pages, ignore_errors=True)
    options = ["--target", target, "--", "--cfg", "docsrs", "-D", "warnings"]
    subprocess.run(command + options, cwd=ROOT, env={**os.environ, "DOCS_RS": "1"}, check=True)

    builder = (pages / "leaselock/struct.StoreBuilder.html").read_text()
    if 'id="method.credentials"' not in builder:
        sys.exit("packaging/check_docs_rs.py: docs.rs would not show StoreBuilder::credentials")
print("docs.rs would show what needs a cloud")
