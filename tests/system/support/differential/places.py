# SPDX-License-Identifier: Apache-2.0
"""Reads and edits directories and buckets without Larder."""

import hashlib
import hmac
import http.client
import os
import shutil
import stat
import time
from dataclasses import replace
from urllib.parse import quote, unquote_plus
from xml.etree import ElementTree

from .world import BUCKETS, DIRECTORY, FILE, LINK, SNAPSHOTS, Entry, ancestors, store_of

TIMEOUT_S = 60


class Places:
    """The stores of one history at a time."""

    def __init__(self, root, servers):
        self.directory = Directory(root)
        self.buckets = {store: Bucket(store, server) for store, server in zip(BUCKETS, servers)}
        for store in ("local", "disk"):
            os.makedirs(root + store)

    def apply(self, edits):
        for edit in edits:
            self.buckets.get(store_of(edit.key), self.directory).apply(edit)

    def observe(self, stores, suspects=()):
        """The world. `suspects` are keys that may exist although no listing shows them."""
        world = self.directory.read("local/") | self.directory.read("disk/")
        for store in stores:
            if store in self.buckets:
                world |= self.buckets[store].read(suspects)
        return dict(sorted(world.items()))

    def clear(self, stores):
        for store in stores:
            self.buckets.get(store, self.directory).clear(f"{store}/")


class Directory:
    def __init__(self, root):
        self.root = root

    def read(self, key):
        world = {key: Entry(DIRECTORY)}
        for name in os.listdir(self.root + key):
            path = self.root + key + name
            status = os.lstat(path)
            stamp = (status.st_ino, status.st_ctime_ns)
            if stat.S_ISDIR(status.st_mode):
                world |= self.read(f"{key}{name}/")
            elif stat.S_ISLNK(status.st_mode):
                world[key + name] = Entry(LINK, os.readlink(path).encode(), stamp=stamp)
            else:
                with open(path, "rb", buffering=0) as file:
                    mode, mtime = stat.S_IMODE(status.st_mode), int(status.st_mtime)
                    world[key + name] = Entry(FILE, file.read(), mode, mtime, stamp)
        return world

    def apply(self, edit):
        path, entry = self.root + edit.key, edit.entry
        if entry is None:
            return os.rmdir(path) if path.endswith("/") else os.unlink(path)
        os.makedirs(os.path.dirname(path), exist_ok=True)
        if entry.kind == DIRECTORY:
            return None
        if edit.in_place:
            os.chmod(path, 0o600)
        elif os.path.lexists(path):
            os.unlink(path)
        if edit.hard_link_to:
            return os.link(self.root + edit.hard_link_to, path)
        if entry.kind == LINK:
            return os.symlink(entry.data, path)
        with open(path, "wb", buffering=0) as file:
            file.write(entry.data)
        os.chmod(path, entry.mode or 0o644)
        return os.utime(path, (entry.mtime or 1,) * 2)

    def clear(self, key):
        for name in os.listdir(self.root + key):
            shutil.rmtree(self.root + key + name)


class Bucket:
    """A minimal S3 client: boto3 takes more CPU time than the servers do."""

    def __init__(self, store, server):
        self.prefix, self.server, self.name = f"{store}/", server, server.bucket()
        self.connection = http.client.HTTPConnection("127.0.0.1", server.port, timeout=TIMEOUT_S)
        self.cache = {}

    def read(self, suspects):
        world = {}
        for key, stamp in self.list().items():
            if key not in self.cache or self.cache[key].stamp != stamp:
                self.cache[key] = replace(self.get(key), stamp=stamp)
            world[key] = self.cache[key]
        for key in suspects:
            may_hide = key not in world and any(it in world for it in ancestors(key))
            # Snapshots are only ever listed from their folder, and are lost if that fails.
            if may_hide and (folder := key.partition(f"/{SNAPSHOTS}/"))[1]:
                may_hide = key in self.list(folder[0] + folder[1])
            if may_hide and not key.endswith("/") and (entry := self.get(key)):
                world[key] = replace(entry, is_hidden=True)
        return world

    def list(self, prefix=""):
        """The keys of histories and snapshots, with their stamps."""
        prefix = quote(prefix.removeprefix(self.prefix), safe="")
        _, body = self.request("GET", query=f"encoding-type=url&list-type=2&prefix={prefix}")
        page = ElementTree.fromstring(body)
        assert page.findtext("{*}IsTruncated") == "false", "the bucket has too many keys"
        return {
            self.prefix + name: (it.findtext("{*}ETag"), it.findtext("{*}LastModified"))
            for it in page.iterfind("{*}Contents")
            if (name := unquote_plus(it.findtext("{*}Key"))).startswith(("h", SNAPSHOTS))
        }

    def get(self, key):
        if key.endswith("/"):
            return Entry(DIRECTORY)
        reply, body = self.request("GET", key)
        if reply.status == 404:
            return None
        mode, mtime = (reply.getheader(f"x-amz-meta-{it}") for it in ("mode", "mtime"))
        # s3fs writes the mode in decimal, rclone in octal.
        mode = mode and int(mode, 10 if len(mode) == 5 else 8)
        if mode and stat.S_ISLNK(mode):
            return Entry(LINK, body)
        return Entry(FILE, body, mode and stat.S_IMODE(mode), mtime and int(float(mtime)))

    def apply(self, edit):
        self.cache.pop(edit.key, None)
        if (entry := edit.entry) is None:
            return self.request("DELETE", edit.key)
        mode = stat.S_IFLNK | 0o777 if entry.kind == LINK else entry.mode and f"100{entry.mode:o}"
        metadata = {"x-amz-meta-mode": mode, "x-amz-meta-mtime": entry.mtime}
        headers = {name: str(value) for name, value in metadata.items() if value}
        return self.request("PUT", edit.key, body=entry.data, headers=headers)

    def clear(self, _):
        self.cache.clear()
        # A removal can uncover hidden keys.
        while keys := self.list():
            for key in keys:
                self.request("DELETE", key)

    def request(self, method, key="", query="", body=b"", headers=None):
        path = f"/{self.name}/{quote(key.removeprefix(self.prefix))}"
        headers = self.signed(method, path, query, body, headers or {})
        for is_retry in (False, True):
            try:
                self.connection.request(method, path + f"?{query}" * bool(query), body, headers)
                reply = self.connection.getresponse()
                break
            except ConnectionError:  # Servers close idle connections.
                self.connection.close()
                if is_retry:
                    raise
        content = reply.read()
        is_missing = reply.status == 404 and key and method != "PUT"
        assert reply.status < 300 or is_missing, f"{method} {path}: {reply.status} {content}"
        return reply, content

    def signed(self, method, path, query, body, headers):
        now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        digest, scope = hashlib.sha256(body).hexdigest(), f"{now[:8]}/us-east-1/s3/aws4_request"
        host = f"127.0.0.1:{self.server.port}"
        headers = {"host": host, "x-amz-content-sha256": digest, "x-amz-date": now, **headers}
        names = ";".join(sorted(headers))
        lines = [f"{name}:{value}" for name, value in sorted(headers.items())]
        request = "\n".join([method, path, query, *lines, "", names, digest])
        text = f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{hashlib.sha256(request.encode()).hexdigest()}"
        signature = f"AWS4{self.server.secret}".encode()
        for part in [*scope.split("/"), text]:
            signature = hmac.digest(signature, part.encode(), "sha256")
        headers["authorization"] = (
            f"AWS4-HMAC-SHA256 Credential={self.server.access}/{scope},"
            f"SignedHeaders={names},Signature={signature.hex()}"
        )
        return headers
