# SPDX-License-Identifier: Apache-2.0
"""A round-robin TCP load balancer, and a cluster behind it."""

import configparser
import contextlib
import itertools
import json
import socket
import socketserver
import threading

from support.harness import s3_client
from support.nodes import Cluster


def cluster_on(store, new_larder, scratch, count=3, more="", **options):
    """Nodes that share `store` as the writable mount `lake`."""
    (key := scratch / "cluster-key").write_text("a secret of the cluster that is long enough\n")
    cluster = Cluster(new_larder, key, {"lake": store.uri}, environment=store.environment, **options)
    settings = {"writable": True, **store.settings}
    cluster.more = "".join(f"{name} = {json.dumps(value)}\n" for name, value in settings.items()) + more
    for _ in range(count):
        cluster.add()
    cluster.agree()
    return cluster


def copy(source, target):
    with contextlib.suppress(OSError):
        while data := source.recv(1 << 18):
            target.sendall(data)
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_WR)


@contextlib.contextmanager
def balanced(nodes):
    """A boto3 client each of whose requests reaches the next node that runs."""
    turns = itertools.cycle(nodes)

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            node = next(node for node in turns if node.process.poll() is None)
            with socket.create_connection((node.host, node.s3_port)) as upstream:
                threading.Thread(target=copy, args=(self.request, upstream), daemon=True).start()
                copy(upstream, self.request)

    def close_after(request, **_):
        request.headers["Connection"] = "close"

    keys = configparser.ConfigParser()
    keys.read(nodes[0].state / "cluster-credentials")
    pair = keys[keys.sections()[0]]
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        url = f"http://127.0.0.1:{server.server_address[1]}"
        s3 = s3_client(url, pair["aws_access_key_id"], pair["aws_secret_access_key"])
        s3.meta.events.register("before-send.s3", close_after)
        try:
            yield s3
        finally:
            server.shutdown()
