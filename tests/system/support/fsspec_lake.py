# SPDX-License-Identifier: Apache-2.0
"""One Larder on MinIO for a module of fsspec tests, which each work in a directory of their own."""

import contextlib
import itertools

import fsspec

from support.harness import Larder, Proxy, stop_all


class Lake:
    """`lake` and `alias` are the same bucket, and so is the read-only `frozen`. `disk` is local."""

    def __init__(self, minio, directory):
        self.store, self.s3, self.bucket = minio, minio.s3, minio.bucket()
        self.proxy = Proxy(minio.url, directory / "requests.log")
        self.disk = directory / "disk"
        self.disk.mkdir()
        mounts = dict.fromkeys(("lake", "alias", "frozen"), f"s3://{self.bucket}")
        environment = {"AWS_ENDPOINT_URL": self.proxy.url, **minio.environment()}
        self.larder = Larder(directory, {**mounts, "disk": f"file://{self.disk}"}, environment,
                             writable=["lake", "alias", "disk"])
        self.options = {"state": str(self.larder.state)}
        self.numbers = itertools.count()

    def filesystem(self, **options):
        return fsspec.filesystem("larder", **(options or self.options))

    def directory(self, mount="lake"):
        return f"{mount}/test-{next(self.numbers):04}"

    def put(self, name, body):
        """Writes directly to the store."""
        self.s3.put_object(Bucket=self.bucket, Key=name.partition("/")[2], Body=body)

    def stored(self, directory):
        """What the store has below a directory: bytes by relative key."""
        prefix = directory.partition("/")[2] + "/"
        pages = self.s3.get_paginator("list_objects_v2").paginate(Bucket=self.bucket, Prefix=prefix)
        keys = [it["Key"] for page in pages for it in page.get("Contents", [])]
        return {key.removeprefix(prefix): self.s3.get_object(Bucket=self.bucket, Key=key)["Body"].read()
                for key in keys}

    def uploads(self):
        """The keys of the store's unfinished multipart uploads."""
        return [it["Key"] for it in self.store.uploads(self.bucket)]


@contextlib.contextmanager
def running_lake(minio, directory):
    """Needs the fixture `package`."""
    # fsspec reads the entry points when it is imported, which is before the package is installed.
    fsspec.process_entries()
    lake = Lake(minio, directory)
    try:
        lake.larder.start()
        yield lake
    finally:
        stop_all([lake.larder])
        lake.proxy.stop()
