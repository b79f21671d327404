#!/usr/bin/env python3
"""Installs packages of conda-forge: conda-install.py DIRECTORY PACKAGE==VERSION…

Needs py-rattler. As for conda, the variable CONDA_SUBDIR chooses another platform, such as win-64, and
CONDA_OVERRIDE_GLIBC asks for packages that run on an older C library.
"""

import asyncio
import os
import sys
import tempfile

import rattler


async def install(directory, specs):
    subdir = os.environ.get("CONDA_SUBDIR")
    platform = rattler.Platform(subdir) if subdir else rattler.Platform.current()
    # These describe this host, for example its C library.
    host = [] if subdir else rattler.VirtualPackage.detect(rattler.VirtualPackageOverrides.from_env())
    with tempfile.TemporaryDirectory(dir=directory) as cache:
        gateway = rattler.Gateway(cache_dir=cache)
        records = await rattler.solve(["conda-forge"], specs, gateway, [platform, "noarch"], virtual_packages=host)
        await rattler.install(records, directory, cache_dir=cache, platform=platform, show_progress=False)


asyncio.run(install(sys.argv[1], sys.argv[2:]))
