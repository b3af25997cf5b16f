# SPDX-License-Identifier: Apache-2.0
"""Mounts of one MinIO bucket that another machine writes too."""

import pathlib
from collections.abc import Callable
from typing import Any

from support.harness import Larder, Proxy
from support.nodes import Cluster
from support.servers import Lake, Server


class Site(Lake):
    """A bucket behind a counting proxy, with any number of nodes that mount it."""

    def __init__(self, server: Server, larder_on: Callable[..., Larder], directory: pathlib.Path) -> None:
        super().__init__(server, larder_on)
        self.directory, self.proxy = directory, Proxy(server.url, directory / "requests.log")

    def node(self, name: str = "mnt", endpoint: str | None = None, settings: str = "", **of_mount: Any) -> Larder:
        """Starts a node that knows of no other."""
        environment = {"AWS_ENDPOINT_URL": endpoint or self.proxy.url}
        return self.start(settings, fuse=self.directory / name, environment=environment, **of_mount)

    def cluster(self) -> list[Larder]:
        """Starts a cluster of two nodes."""
        (key := self.directory / "cluster-key").write_text("a secret of the cluster that is long enough\n")
        cluster = Cluster(
            lambda mounts, **options: self.larder_on(self.server, mounts, **options),
            key, {"lake": f"s3://{self.bucket}"}, mounted=True, environment={"AWS_ENDPOINT_URL": self.proxy.url},
        )
        cluster.more = "writable = true"
        nodes = [cluster.add(), cluster.add()]
        cluster.agree()
        return nodes

    def content(self, key: str) -> bytes:
        return self.server.s3.get_object(Bucket=self.bucket, Key=key)["Body"].read()
