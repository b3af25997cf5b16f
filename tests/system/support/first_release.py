# SPDX-License-Identifier: Apache-2.0
"""The binary of the first release."""

import pytest

from support.harness import ROOT


@pytest.fixture
def first():
    binary = ROOT / ".tools" / "larder-904f14f"
    if not binary.exists():
        pytest.skip("the first release is built from the history, which this checkout lacks")
    return binary
