#!/usr/bin/env python3
"""Installs packages of conda-forge: conda-install.py DIRECTORY PACKAGE==VERSION…

Needs py-rattler.
"""

import asyncio
import sys
import tempfile

import rattler


async def install(directory, specs):
    host = rattler.VirtualPackage.detect()
    with tempfile.TemporaryDirectory(dir=directory) as cache:
        gateway = rattler.Gateway(cache_dir=cache)
        records = await rattler.solve(["conda-forge"], specs, gateway, virtual_packages=host)
        await rattler.install(records, directory, cache_dir=cache, show_progress=False)


asyncio.run(install(sys.argv[1], sys.argv[2:]))
