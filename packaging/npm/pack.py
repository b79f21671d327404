#!/usr/bin/env python3
"""Makes the npm packages in FOLDER. Needs npm.

    packaging/npm/pack.py addon FOLDER TARGET LIBRARY   the package of one platform, from the addon that cargo has built
    packaging/npm/pack.py main FOLDER                   the package `leaselock`, after `node/check.sh --javascript`

The main package has each platform's package in FOLDER as an optional dependency, and npm installs the one that fits the
host. It names no others, because npm would look for them in the registry, where anybody can publish under a free name.
`npm ci` may also refuse a project with an optional dependency that does not exist: https://github.com/npm/cli/issues/9846
"""

import json
import shutil
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
MANIFEST = json.loads((ROOT / "node/package.json").read_text(encoding="utf-8"))
VERSION = tomllib.loads((ROOT / "Cargo.toml").read_text(encoding="utf-8"))["workspace"]["package"]["version"]

#: The package for each of Rust's targets, and the hosts on which npm installs it. node/ts/load.ts has the same names.
PLATFORMS = {
    "x86_64-unknown-linux-gnu": {"name": "leaselock-linux-x64-gnu", "os": ["linux"], "cpu": ["x64"], "libc": ["glibc"]},
    "aarch64-unknown-linux-gnu": {"name": "leaselock-linux-arm64-gnu", "os": ["linux"], "cpu": ["arm64"], "libc": ["glibc"]},
    "aarch64-apple-darwin": {"name": "leaselock-darwin-arm64", "os": ["darwin"], "cpu": ["arm64"]},
    "x86_64-pc-windows-msvc": {"name": "leaselock-win32-x64-msvc", "os": ["win32"], "cpu": ["x64"]},
}


def fail(message):
    sys.exit(f"packaging/npm/pack.py: {message}")


def pack(stage, manifest, folder):
    """Adds the manifest and our licences to the files in `stage`, and packs them."""
    licences = ["LICENSE-APACHE", "LICENSE-MIT"]
    for name in licences:
        shutil.copy(ROOT / name, stage)
    manifest["files"] = [*manifest["files"], *licences]
    (stage / "package.json").write_text(json.dumps(manifest, indent=2) + "\n", encoding="utf-8")

    folder.mkdir(parents=True, exist_ok=True)
    # On Windows the program is npm.cmd, which only `which` finds.
    npm = shutil.which("npm") or fail("npm is not in PATH")
    subprocess.run([npm, "pack", "--offline", "--loglevel=warn", "--pack-destination", folder], cwd=stage, check=True)


def pack_addon(stage, folder, target, library):
    if target not in PLATFORMS:
        fail(f"no package is planned for {target}, only for {', '.join(PLATFORMS)}")

    shutil.copy(library, stage / "leaselock.node")
    with (stage / "LICENSES-OF-DEPENDENCIES").open("wb") as file:
        command = [sys.executable, ROOT / "packaging/licences.py", "leaselock-node", target]
        subprocess.run(command, cwd=ROOT, stdout=file, check=True)
    description = f"The native part of leaselock for {target}"
    (stage / "README.md").write_text(f"{description}. Install `leaselock`, which depends on this package.\n")

    manifest = {
        **PLATFORMS[target],
        **{key: MANIFEST[key] for key in ["version", "license", "engines", "type"]},
        "description": description,
        "main": "leaselock.node",
        "files": ["leaselock.node", "LICENSES-OF-DEPENDENCIES"],
    }
    pack(stage, manifest, folder)


def pack_main(stage, folder):
    names = [platform["name"] for platform in PLATFORMS.values()]
    addons = {name: VERSION for name in names if (folder / f"{name}-{VERSION}.tgz").exists()}
    if not addons:
        fail(f"{folder} has no package of an addon in version {VERSION}")

    for name in MANIFEST["files"]:
        shutil.copytree(ROOT / "node" / name, stage / name)
    shutil.copy(ROOT / "node/README.md", stage)
    manifest = {key: value for key, value in MANIFEST.items() if key not in ["scripts", "devDependencies"]}
    manifest["optionalDependencies"] = addons
    pack(stage, manifest, folder)


def main():
    if MANIFEST["version"] != VERSION:
        fail(f"node/package.json has version {MANIFEST['version']}, but Cargo.toml has {VERSION}")

    with tempfile.TemporaryDirectory() as stage:
        match sys.argv[1:]:
            case ["addon", folder, target, library]:
                pack_addon(Path(stage), Path(folder).resolve(), target, library)
            case ["main", folder]:
                pack_main(Path(stage), Path(folder).resolve())
            case _:
                sys.exit(__doc__)


main()
