# SPDX-License-Identifier: Apache-2.0
"""Nodes in network namespaces of their own, whose links can be cut."""

import contextlib
import os
import subprocess

import pytest

from support.harness import WORKER, Larder, stop_all
from support.nodes import others, until

# Tests of several workers may have machines at the same time.
SUBNET = f"198.18.{78 + WORKER}"


class Machines:
    """Network namespaces behind a bridge, which this one reaches."""

    bridge_address = f"{SUBNET}.1"

    def __init__(self, count):
        self.name, self.count = f"lt{os.getpid() % 100_000}", count

    def __enter__(self):
        if subprocess.run(["unshare", "--net", "true"], check=False).returncode:
            pytest.skip("no network namespaces here")
        run(f"ip link add {self.name} type bridge")
        run(f"ip addr add {self.bridge_address}/24 dev {self.name}")
        run(f"ip link set {self.name} up")
        for number in range(self.count):
            name = self.of(number)
            run(f"ip netns add {name}")
            run(f"ip link add {name} type veth peer name eth0 netns {name}")
            run(f"ip link set {name} master {self.name} up")
            run(f"ip -n {name} addr add {self.address(number)}/24 dev eth0")
            run(f"ip -n {name} link set eth0 up")
            run(f"ip -n {name} link set lo up")
        return self

    def __exit__(self, *_):
        for number in range(self.count):
            # The kernel removes a namespace's links later, and the next test reuses their names.
            run(f"ip link del {self.of(number)}", check=False)
            run(f"ip netns del {self.of(number)}", check=False)
        run(f"ip link del {self.name}", check=False)

    def of(self, number):
        return f"{self.name}-{number}"

    def address(self, number):
        return f"{SUBNET}.{number + 2}"

    def cut(self, number, other):
        """From now on nothing of `number` comes to `other`; the way back stays open."""
        run(f"ip -n {self.of(number)} route add blackhole {self.address(other)}/32")

    def heal(self):
        for number in range(self.count):
            run(f"ip -n {self.of(number)} route flush type blackhole")

    @contextlib.contextmanager
    def cluster(self, directory, mounts, environment=None, has_fuse=False):
        """A node on each machine. `mounts` is their part of the configuration."""
        (directory / "key").write_text("a secret of the cluster that is long enough\n")
        nodes = []
        try:
            for number in range(self.count):
                config = f'[cluster]\nlisten = "{self.address(number)}:9712"\nkey_file = "{directory}/key"\n'
                config += f'join = ["{self.address(0)}:9712"]\n{mounts}'
                (own := directory / f"node-{number}").mkdir()
                # Unlike `ip netns exec`, this leaves a FUSE mount visible here.
                prefix = ["nsenter", f"--net=/run/netns/{self.of(number)}"]
                fuse = own / "mnt" if has_fuse else None
                nodes.append(Far(own, {}, environment or {}, config=config, prefix=prefix, fuse=fuse))
                nodes[-1].host = self.address(number)
                nodes[-1].start()
            until(lambda: all(others(node) == ["ok"] * (self.count - 1) for node in nodes))
            yield nodes
        finally:
            stop_all(nodes)


def run(command, check=True):
    done = subprocess.run(command.split(), capture_output=True, text=True, timeout=30)
    if check and done.returncode:
        raise OSError(f"{command}: {done.stderr}")


class Far(Larder):
    """A Larder on a machine of its own."""

    def command(self):
        command = super().command()
        self.s3_port, self.http_port = 9710, 9711
        for flag, port in (("--s3", 9710), ("--http", 9711)):
            command[command.index(flag) + 1] = f"{self.host}:{port}"
        return command
