"""conda_forge.py PACKAGE DIRECTORY: installs a package of conda-forge on a machine without conda."""

import asyncio
import os
import sys

import rattler


async def install(package: str, directory: str) -> None:
    records = await rattler.solve(["conda-forge"], [package], virtual_packages=rattler.VirtualPackage.detect())
    await rattler.install(records, directory, show_progress=False)


if __name__ == "__main__":
    asyncio.run(install(*sys.argv[1:]))
    # rattler's threads may still call Python while it shuts down, which aborts the process.
    os._exit(0)
