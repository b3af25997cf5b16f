# SPDX-License-Identifier: Apache-2.0
"""Several Larders that are one cluster, and what they say of each other."""

import functools
import itertools
import json

from support import harness
from support.harness import free_port

NUMBERS = itertools.count()
# In a cluster, the node that a condition asks may not be listening yet.
until = functools.partial(harness.until, ignoring=OSError)


class Cluster:
    """Nodes over the same mounts; each names only the first."""

    def __init__(self, make_larder, key, mounts, **options):
        self.make_larder, self.key, self.mounts = make_larder, key, mounts
        self.tls = options.pop("tls", True)
        # Whether each node shows its mounts below a mount point of its own.
        self.mounted = options.pop("mounted", False)
        self.options, self.nodes, self.first = options, [], None
        # What else each configuration has.
        self.more = ""

    def add(self, mounts=None, key=None, disk=None, cache=None, cache_only=False, zone=None):
        """Starts one more node; `mounts`: other ones than the cluster's, `disk`: where its cache
        and its state lie, `cache`: where its cache alone does."""
        port = free_port()
        self.first = self.first or port
        lines = [f'[cluster]\nlisten = "127.0.0.1:{port}"\nkey_file = "{key or self.key}"']
        if not self.tls:
            lines.append("tls = false")
        if cache_only:
            lines.append("cache_only = true")
        if zone:
            lines.append(f'zone = "{zone}"')
        if self.nodes:
            lines.append(f'join = ["127.0.0.1:{self.first}"]')
        lines += [
            f'[[mount]]\nname = "{name}"\nuri = "{uri}"\nshared = true'
            for name, uri in (self.mounts if mounts is None else mounts).items()
        ]
        node = self.make_larder({}, config="\n".join([*lines, self.more]), **self.options)
        if self.mounted:
            node.fuse = node.directory / "mnt"
        if disk is not None:
            node.cache, node.state, node.capacity = disk / "cache", disk / "state", "40MiB"
        if cache is not None:
            node.cache, node.capacity = cache / "cache", "40MiB"
        node.start()
        self.nodes.append(node)
        return node

    def agree(self):
        """Waits until each node that runs has met all others."""
        running = [node for node in self.nodes if node.process.poll() is None]
        until(lambda: all(others(node).count("ok") == len(running) - 1 for node in running))

    def read(self, node, key):
        return node.s3.get_object(Bucket="lake", Key=key)["Body"].read()


def report(node):
    """What a node says of itself and the others, itself first."""
    return json.loads(node.cli("status", "--json").stdout)["workers"][0]["nodes"]


def others(node):
    """The other nodes that this one has met, by their state."""
    return [other["state"] for other in report(node)[1:]]


def notified_by(action, nodes):
    """The numbers of the nodes that are told of a change while `action` runs."""

    def counts():
        return [it.metric("larder_request_duration_seconds_count", face="peer", **{"class": "write"}) for it in nodes]

    before = counts()
    action()
    return [number for number, count in enumerate(counts()) if count > before[number]]


def wait_for_registration(nodes):
    """Waits until a write to the mount `lake` is told to no node that has not read there."""
    write = lambda: [it.s3.put_object(Bucket="lake", Key=f"unread/{next(NUMBERS)}", Body=b"x") for it in nodes]
    until(lambda: notified_by(write, nodes) == [])
