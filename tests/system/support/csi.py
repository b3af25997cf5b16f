# SPDX-License-Identifier: Apache-2.0
"""A node without Kubernetes: a server, its CSI plugins, and the kubelet's calls through grpcio."""

import contextlib
import ctypes
import io
import json
import os
import pathlib
import struct
import subprocess
import tempfile
import time

import grpc
import pytest

from support.harness import BINARIES, WAIT_S, Larder, call, clean_environment, free_port, until
from support.named_keys import give
from support.tokens import ISSUER, ed_signer, encode

TOKENS = "csi.storage.k8s.io/serviceAccount.tokens"


def field(number, value):
    """One protobuf field: a number, a string, an encoded message or a map of strings."""
    if isinstance(value, dict):
        return b"".join(field(number, field(1, key) + field(2, it)) for key, it in value.items())
    if isinstance(value, int):
        return varint(number << 3) + varint(value)
    data = value.encode() if isinstance(value, str) else value
    return varint(number << 3 | 2) + varint(len(data)) + data


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def fields(message):
    """The numbers and the byte strings of a protobuf message, by their field numbers."""
    stream, found = io.BytesIO(message), {}

    def number():
        (byte,) = stream.read(1)
        return byte if byte < 128 else byte & 127 | number() << 7

    while stream.tell() < len(message):
        tag, value = number(), number()
        found[tag >> 3] = stream.read(value) if tag & 7 == 2 else value
    return found


def mounts_below(directory):
    points = [line.split()[4] for line in pathlib.Path("/proc/self/mountinfo").read_text().splitlines()]
    return [point for point in points if point.startswith(f"{directory}/")]


class KeptLarder(Larder):
    def command(self):
        return [*super().command(), "--keep-mount"]


def run_in_user_namespace(volume, script, *arguments):
    """Runs a shell script as root of a user namespace, in a bind mount of `volume` with an id mapping, as runc does."""
    open_tree, mount_setattr, clone, idmap, empty_path = 428, 442, 1, 0x100000, 0x1000
    libc = ctypes.CDLL(None, use_errno=True)
    with contextlib.ExitStack() as stack:
        holder = stack.enter_context(
            subprocess.Popen(["unshare", "--user", "sh", "-c", "echo; cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        )
        holder.stdout.readline()
        for name in ["uid_map", "gid_map"]:
            pathlib.Path(f"/proc/{holder.pid}/{name}").write_text("0 100000 65536")
        namespace = stack.enter_context(open(f"/proc/{holder.pid}/ns/user"))
        tree = libc.syscall(open_tree, -1, bytes(volume), clone)
        stack.callback(os.close, tree)
        attributes = struct.pack("4Q", idmap, 0, 0, namespace.fileno())
        if libc.syscall(mount_setattr, tree, b"", empty_path, attributes, len(attributes)):
            raise OSError(ctypes.get_errno(), "mount_setattr")
        command = ["nsenter", "--user", f"--target={holder.pid}", "sh", "-c", script, *arguments]
        subprocess.run(command, cwd=f"/proc/self/fd/{tree}", pass_fds=[tree], check=True, timeout=WAIT_S)


def refusal(work, *arguments, **options):
    with pytest.raises(grpc.RpcError) as caught:
        work(*arguments, **options)
    return f"{caught.value.code().name}: {caught.value.details()}"


class Node:
    """The service accounts ana and bob have the keys of those names, and `both` may assume either."""

    def __init__(self, directory, uri=None, environment=None, cluster=""):
        self.directory, self.store = directory, directory / "store"
        # Short, because of the limit on socket paths.
        self.scratch = tempfile.TemporaryDirectory(prefix="kubelet")
        self.kubelet = pathlib.Path(self.scratch.name)
        self.socket = self.kubelet / "plugins_registry/csi.larder.io@node.sock"
        for made in (self.socket.parent, self.store / "ana", self.store / "bob", directory / "host"):
            made.mkdir(parents=True)
        _, jwk, self.sign = ed_signer()
        (directory / "jwks").write_text(json.dumps({"keys": [jwk]}))
        subjects = {"ana": "ana", "bob": "bob", "both": "ana", "bot*": "bob", "ghost": "missing"}
        config = f'[[issuer]]\nurl = "{ISSUER}"\naudience = "larder"\njwks_file = "{directory}/jwks"\n'
        config += "[issuer.subjects]\n" + "".join(f'"{it}" = "{key}"\n' for it, key in subjects.items())
        self.server = KeptLarder(directory, {"lake": uri or f"file://{self.store}"}, environment or {}, config=config + cluster,
                                 writable=["lake"], fuse=directory / "host/data")
        self.plugins = []

    def start(self):
        self.start_plugin()
        self.server.start()
        for name in ("ana", "bob"):
            self.add_key(name)

    def add_key(self, name):
        everything = {"Effect": "Allow", "Action": "s3:*", "Resource": [f"arn:aws:s3:::lake/{it}/*" for it in (name, "shared")]}
        listing = {"Effect": "Allow", "Action": "s3:ListBucket", "Resource": "arn:aws:s3:::lake",
                   "Condition": {"StringLike": {"s3:prefix": [f"{name}/*", "shared/*"]}}}
        give(self.server, name, [everything, listing])

    def start_plugin(self):
        """Returns once the plugin has taken over."""
        address = f"127.0.0.1:{free_port()}"
        command = [BINARIES / "larder", "csi", "--state", self.server.state, "--node-id", "node1",
                   "--kubelet-dir", self.kubelet, "--health-listen", address]
        with open(self.directory / "plugin.log", "ab") as log:
            self.plugins.append(subprocess.Popen(command, stderr=log, env=clean_environment()))

        def is_ready():
            assert self.plugins[-1].poll() is None, self.plugin_log()
            try:
                return call(f"http://{address}/readyz") == ""
            except OSError:
                return False

        until(is_ready)
        return self.plugins[-1]

    def plugin_log(self):
        return (self.directory / "plugin.log").read_text()

    def token(self, subject, **claims):
        claims = {"iss": ISSUER, "aud": ["larder"], "sub": subject, "exp": int(time.time()) + 600, **claims}
        message = ".".join(encode(json.dumps(part).encode()) for part in ({"alg": "EdDSA"}, claims))
        return f"{message}.{encode(self.sign(message.encode()))}"

    def call(self, method, request=b""):
        # The kubelet's authority is the socket's path, percent-encoded.
        options = [("grpc.default_authority", str(self.socket).replace("/", "%2F")), ("grpc.use_local_subchannel_pool", 1)]
        with grpc.insecure_channel(f"unix:{self.socket}", options) as channel:
            return channel.unary_unary(method)(request, timeout=WAIT_S)

    def target(self, pod):
        (self.kubelet / pod).mkdir(exist_ok=True)
        return self.kubelet / pod / "mount"

    def publish(self, pod, subject, path, readonly=False, flags=(), mode=1, token=None, **attributes):
        """Returns the volume's directory."""
        if subject is not None:
            attributes[TOKENS] = json.dumps({"larder": {"token": token or self.token(subject)}})
        capability = field(2, b"".join(field(2, it) for it in flags)) + field(3, field(1, mode))
        request = field(1, "volume") + field(4, str(self.target(pod))) + field(5, capability)
        request += field(6, int(readonly)) + field(8, {"path": path, **attributes})
        self.call("/csi.v1.Node/NodePublishVolume", request)
        return self.target(pod)

    def unpublish(self, pod):
        self.call("/csi.v1.Node/NodeUnpublishVolume", field(1, "volume") + field(2, str(self.target(pod))))

    def create_volume(self, name, namespace="team", capacity=1000, more=b"", **parameters):
        """Returns the volume's id."""
        parameters = {"path": "/lake/shared", "csi.storage.k8s.io/pvc/namespace": namespace, **parameters}
        request = field(1, name) + field(2, field(1, capacity)) + field(3, field(2, b"") + field(3, field(1, 5)))
        reply = self.call("/csi.v1.Controller/CreateVolume", request + field(4, parameters) + more)
        return fields(fields(reply)[1])[2].decode()

    def delete_volume(self, volume):
        self.call("/csi.v1.Controller/DeleteVolume", field(1, volume))

    def usage(self, volume, pod):
        """The available, total and used bytes, or None."""
        reply = fields(self.call("/csi.v1.Node/NodeGetVolumeStats", field(1, volume) + field(2, str(self.target(pod)))))
        return [fields(reply[1]).get(it, 0) for it in (1, 2, 3)] if reply else None

    def mounts(self):
        return mounts_below(self.directory) + mounts_below(self.kubelet)

    def close(self):
        for process in filter(None, [self.server.process, *self.plugins]):
            process.kill()
        for plugin in self.plugins:
            plugin.wait(WAIT_S)
        self.server.kill()
        for point in reversed(self.mounts()):
            subprocess.run(["umount", "--lazy", "--no-canonicalize", point], check=True)
        self.scratch.cleanup()
        assert "panicked" not in self.plugin_log() + self.server.log.read_text()
