# SPDX-License-Identifier: Apache-2.0
"""A link between nodes that carries nothing one way: each node in a network namespace of its own."""

import os
import threading

from support.machines import Machines
from support.nodes import others, until
from support.stores import mount

KIB = 1 << 10


def test_a_link_that_carries_nothing_one_way_costs_no_reader_an_error(tmp_path):
    (store := tmp_path / "store").mkdir()
    bodies = {f"object-{number}": os.urandom(200 * KIB) for number in range(60)}
    for name, body in bodies.items():
        (store / name).write_bytes(body)
    with Machines(2) as machines, machines.cluster(tmp_path, mount(f"file://{store}", shared=True)) as nodes:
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
