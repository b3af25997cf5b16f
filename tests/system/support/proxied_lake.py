# SPDX-License-Identifier: Apache-2.0
"""A FUSE mount whose store can be made to refuse uploads."""

import contextlib
import errno
import pathlib

from support.harness import Proxy, until
from support.servers import Lake
from support.uploads import waiting


class ProxiedLake(Lake):
    """A bucket that is mounted through the store proxy."""

    def __init__(self, server, larder_on, directory):
        super().__init__(server, larder_on)
        self.proxy = Proxy(server.url, directory / "requests.log")
        self.root = directory / "mnt/lake"
        options = {"fuse": self.root.parent, "environment": {"AWS_ENDPOINT_URL": self.proxy.url}}
        self.larder = larder_on(server, {"lake": f"s3://{self.bucket}"}, writable=["lake"], **options)

    def refuse(self, status, containing=""):
        self.proxy.faults({"match": {"method": "PUT", "path_contains": containing}, "action": {"status": {"code": status}}})


def error_of(call, *arguments):
    try:
        call(*arguments)
    except OSError as error:
        return errno.errorcode[error.errno]
    return None


def settled(larder):
    """Waits until no upload is pending, and returns the files that were kept aside."""
    until(lambda: waiting(larder)["files"]["count"] == 0)
    kept = {}
    for entry in waiting(larder)["kept"]["oldest"]:
        # A power cut can tear the record that has a file's path.
        name = entry.get("path", entry["place"]).removeprefix("/lake/")
        # Recovery removes a kept file as soon as it finds the same data in the store.
        with contextlib.suppress(FileNotFoundError):
            kept[name] = pathlib.Path(entry["place"]).read_bytes()
    return kept
