# SPDX-License-Identifier: Apache-2.0
"""The .deb and the .rpm of the binary under test."""

import subprocess

import pytest

from support.harness import BINARIES, ROOT


@pytest.fixture(scope="module")
def packages(tmp_path_factory):
    subprocess.run([ROOT / "packaging/dist.sh", BINARIES / "larder", place := tmp_path_factory.mktemp("dist")], check=True)
    return place
