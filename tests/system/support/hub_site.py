# SPDX-License-Identifier: Apache-2.0
"""Nodes in front of the mock of the Hugging Face Hub."""

import types

import pytest

from support.hub_mock import running_hub


@pytest.fixture
def hub():
    with running_hub() as it:
        yield it


@pytest.fixture
def new_larder(larder_on):
    """Makes Larders that have no S3 store."""
    nowhere = types.SimpleNamespace(url="http://127.0.0.1:1", environment=dict)
    return lambda mounts, **options: larder_on(nowhere, mounts, **options)
