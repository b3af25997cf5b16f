# SPDX-License-Identifier: Apache-2.0
"""conda_install.py PREFIX PACKAGE...: installs packages from conda-forge."""

import asyncio
import sys

import rattler


async def main(prefix: str, *packages: str) -> None:
    machine = rattler.VirtualPackage.detect()
    records = await rattler.solve(["conda-forge"], packages, virtual_packages=machine)
    await rattler.install(records, prefix, show_progress=False)


asyncio.run(main(*sys.argv[1:]))
