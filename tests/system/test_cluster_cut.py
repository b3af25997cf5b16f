# SPDX-License-Identifier: Apache-2.0
"""A link between nodes that carries nothing one way: each node in a network namespace of its own."""

import os
import subprocess
import threading

import pytest
from conftest import WORKER, Larder
from nodes import others, until

KIB = 1 << 10
# Tests of several workers may have machines at the same time.
SUBNET = f"198.18.{78 + WORKER}"


class Machines:
    """Network namespaces behind a bridge, which this one reaches."""

    def __init__(self, count):
        self.name, self.count = f"lt{os.getpid() % 100_000}", count

    def __enter__(self):
        run(f"ip link add {self.name} type bridge")
        run(f"ip addr add {SUBNET}.1/24 dev {self.name}")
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
            run(f"ip netns del {self.of(number)}", check=False)
        run(f"ip link del {self.name}", check=False)

    def of(self, number):
        return f"{self.name}-{number}"

    def address(self, number):
        return f"{SUBNET}.{number + 2}"

    def cut(self, number, other):
        """From now on nothing of `number` comes to `other`; the way back stays open."""
        run(f"ip -n {self.of(number)} route add blackhole {self.address(other)}/32")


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


@pytest.fixture
def machines():
    try:
        with Machines(2) as machines:
            yield machines
    except OSError as error:
        pytest.skip(f"no network namespaces here: {error}")


def test_a_link_that_carries_nothing_one_way_costs_no_reader_an_error(machines, tmp_path):
    store, key = tmp_path / "store", tmp_path / "key"
    store.mkdir()
    key.write_text("a secret of the cluster that is long enough\n")
    bodies = {f"object-{number}": os.urandom(200 * KIB) for number in range(60)}
    for name, body in bodies.items():
        (store / name).write_bytes(body)
    nodes = []
    try:
        for number in range(2):
            config = (
                f'[cluster]\nlisten = "{machines.address(number)}:9712"\nkey_file = "{key}"\n'
                f'join = ["{machines.address(0)}:9712"]\n'
                f'[[mount]]\nname = "lake"\nuri = "file://{store}"\nshared = true\n'
            )
            directory = tmp_path / f"node-{number}"
            directory.mkdir()
            prefix = ["ip", "netns", "exec", machines.of(number)]
            node = Far(directory, {}, {}, config=config, prefix=prefix)
            node.host = machines.address(number)
            node.start()
            nodes.append(node)
        until(lambda: all(others(node) == ["ok"] for node in nodes))
        wrong = []

        def read(node):
            for name, body in bodies.items():
                try:
                    if node.s3.get_object(Bucket="lake", Key=name)["Body"].read() != body:
                        wrong.append(name)
                except Exception as error:  # whatever it is, a reader met it
                    wrong.append(repr(error))

        readers = [threading.Thread(target=read, args=[node]) for node in nodes for _ in range(3)]
        for reader in readers:
            reader.start()
        machines.cut(0, 1)
        for reader in readers:
            reader.join(120)
            assert not reader.is_alive(), "a reader hangs"
        assert wrong == []
        until(lambda: others(nodes[0]) == ["away"])
    finally:
        for node in nodes:
            node.stop()
