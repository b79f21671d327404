#!/usr/bin/env python3
"""Installs conda-forge packages: conda-install.py DIRECTORY PACKAGE==VERSION…

Requires py-rattler. As with conda, set CONDA_SUBDIR to choose another platform, such as win-64, or CONDA_OVERRIDE_GLIBC
to get packages that run on an older glibc.
"""

import asyncio
import os
import sys
import tempfile

import rattler


async def install(directory, specs):
    subdir = os.environ.get("CONDA_SUBDIR")
    platform = rattler.Platform(subdir) if subdir else rattler.Platform.current()
    # Virtual packages describe this host to the solver, for example its C library.
    host = [] if subdir else rattler.VirtualPackage.detect(rattler.VirtualPackageOverrides.from_env())
    with tempfile.TemporaryDirectory(dir=directory) as cache:
        gateway = rattler.Gateway(cache_dir=cache)
        records = await rattler.solve(["conda-forge"], specs, gateway, [platform, "noarch"], virtual_packages=host)
        await rattler.install(records, directory, cache_dir=cache, platform=platform, show_progress=False)


asyncio.run(install(sys.argv[1], sys.argv[2:]))
