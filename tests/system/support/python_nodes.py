# SPDX-License-Identifier: Apache-2.0
"""What the tests of the Python package share: nodes over a directory, and a faulty network."""

import contextlib
import os
import random
import socket
import subprocess
import sys
import threading

from support.harness import WAIT_S, Larder, clean_environment, stop_all


def write_files(store, files):
    """Writes contents by key, and returns them by their paths in Larder."""
    for key, content in files.items():
        (store / key).parent.mkdir(parents=True, exist_ok=True)
        (store / key).write_bytes(content)
    return {f"/lake/{key}": content for key, content in files.items()}


def samples(directory, count, size):
    numbers = random.Random(count)
    return {f"{directory}/{at:04}": numbers.randbytes(size + at) for at in range(count)}


@contextlib.contextmanager
def node_over_directory(directory, **options):
    """A node, not yet started, whose mount `lake` is the directory `node.store`."""
    store = directory / "store"
    store.mkdir(parents=True)
    node = Larder(directory, {"lake": f"file://{store}"}, {}, writable=["lake"], **options)
    node.store = store
    try:
        yield node
    finally:
        stop_all([node])


def keys_of(node):
    return {"access_key": node.access, "secret_key": node.secret}


def run_script(package_path, *arguments, python=sys.executable, **environment):
    """Runs Python with the installed package, and returns what it prints."""
    environment = {**clean_environment(), "PYTHONPATH": package_path, **environment}
    done = subprocess.run(
        [python, *arguments],
        capture_output=True,
        text=True,
        timeout=200,
        env={name: os.fspath(value) for name, value in environment.items()},
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


class Relay:
    """Forwards connections to a node. After `limit` bytes of replies it cuts or stalls each."""

    def __init__(self, node, limit=None, stalls=False):
        self.port, self.limit, self.stalls = node.s3_port, limit, stalls
        self.connections, self.sent, self.stalled = [], bytearray(), threading.Event()
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self.listener.getsockname()[1]}"
        threading.Thread(target=self._accept, daemon=True).start()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for it in [self.listener, *(end for pair in self.connections for end in pair)]:
            with contextlib.suppress(OSError):
                it.shutdown(socket.SHUT_RDWR)
            it.close()

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                client = self.listener.accept()[0]
                pair = client, socket.create_connection(("127.0.0.1", self.port), WAIT_S)
                self.connections.append(pair)
                for forward in (self._requests, self._replies):
                    threading.Thread(target=forward, args=pair, daemon=True).start()

    def _requests(self, client, node):
        with contextlib.suppress(OSError):
            while data := client.recv(1 << 16):
                self.sent += data
                node.sendall(data)

    def _replies(self, client, node):
        left = sys.maxsize if self.limit is None else self.limit
        with contextlib.suppress(OSError):
            while left and (data := node.recv(min(left, 1 << 16))):
                client.sendall(data)
                left -= len(data)
            if self.stalls:
                self.stalled.set()
            else:
                client.shutdown(socket.SHUT_RDWR)
