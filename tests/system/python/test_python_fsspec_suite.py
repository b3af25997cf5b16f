# SPDX-License-Identifier: Apache-2.0
"""fsspec's own test suite for file systems, through Larder on MinIO and on a directory.

Its cases with patterns are many and slow, so they run with `./check --full`.
"""

import os

import pytest
from fsspec.tests import abstract
from support.fsspec_lake import running_lake
from support.harness import FULL


@pytest.fixture(scope="module")
def cloud(package, minio, tmp_path_factory):
    with running_lake(minio, tmp_path_factory.mktemp("suite")) as running:
        yield running


class Fixtures(abstract.AbstractFixtures):
    @pytest.fixture
    def fs(self, cloud):
        return cloud.filesystem()

    @pytest.fixture(params=["lake", pytest.param("disk", marks=FULL)])
    def fs_path(self, cloud, request):
        if "_glob_" in request.node.name and "LARDER_TEST_FULL" not in os.environ:
            pytest.skip("./check --full runs it")
        return cloud.directory(request.param)


class TestCopy(abstract.AbstractCopyTests, Fixtures):
    pass


class TestGet(abstract.AbstractGetTests, Fixtures):
    pass


class TestPut(abstract.AbstractPutTests, Fixtures):
    pass


class TestOpen(abstract.AbstractOpenTests, Fixtures):
    pass


class TestPipe(abstract.AbstractPipeTests, Fixtures):
    pass
