# SPDX-License-Identifier: Apache-2.0
"""One Larder between a bucket, a mounted directory and local paths, for tests of jobs."""

import os

import pytest

from support.harness import Proxy


class Places:
    """`/lake` is a bucket, `/alias` the same by another address, and `/disk` the directory `disk`."""

    def __init__(self, server, larder_on, directory):
        self.server, self.s3, self.bucket = server, server.s3, server.bucket()
        self.proxy = Proxy(server.url, directory / "requests.log")
        self.disk, self.here = directory / "disk", directory / "here"
        self.disk.mkdir()
        self.here.mkdir()
        alias = server.url.replace("127.0.0.1", "localhost")
        mounts = [
            ("lake", f"s3://{self.bucket}", self.proxy.url), ("alias", f"s3://{self.bucket}", alias),
            ("team", f"s3://{self.bucket}/team", self.proxy.url), ("disk", f"file://{self.disk}", ""),
        ]
        config = "".join(
            f'[[mount]]\nname = "{name}"\nuri = "{uri}"\nwritable = true\n'
            + f'endpoint = "{endpoint}"\n' * bool(endpoint)
            for name, uri, endpoint in mounts
        )
        self.larder = larder_on(server, {}, config=config)
        self.larder.start()

    def run(self, command, *more, code=0):
        """Runs a command in which `@` stands for the local directory; answers its messages."""
        words = command.replace("@", f"file://{self.here}").split()
        done = self.larder.cli(*words, *more, check=False)
        assert done.returncode == code, f"{command}: {done.stderr}"
        return done.stderr

    def put(self, files, **more):
        for key, text in files.items():
            self.s3.put_object(Bucket=self.bucket, Key=key, Body=text.encode(), **more)

    def objects(self, prefix=""):
        """The texts of the objects that the store lists below a prefix."""
        pages = self.s3.get_paginator("list_objects_v2").paginate(Bucket=self.bucket, Prefix=prefix)
        keys = [it["Key"] for page in pages for it in page.get("Contents", [])]
        read = lambda key: self.s3.get_object(Bucket=self.bucket, Key=key)["Body"].read().decode(errors="replace")
        return {key.removeprefix(prefix): read(key) for key in keys}


@pytest.fixture
def places(minio, larder_on, tmp_path):
    made = Places(minio, larder_on, tmp_path)
    yield made
    made.proxy.stop()


def plant(top, files):
    """Makes files; a text that begins with `->` makes a link, a name that ends with `/` a directory."""
    for name, text in files.items():
        path = top / name
        (path if name.endswith("/") else path.parent).mkdir(parents=True, exist_ok=True)
        if text.startswith("->"):
            path.symlink_to(text[2:])
        elif not name.endswith("/"):
            path.write_text(text)


def tree(top):
    """What `plant` would need to make this directory."""
    found = {}
    for above, directories, files in os.walk(top):
        for path in (top / above / name for name in directories + files):
            name = str(path.relative_to(top))
            if path.is_symlink():
                found[name] = f"->{path.readlink()}"
            elif path.is_file():
                found[name] = path.read_text()
            elif path.is_dir() and not any(path.iterdir()):
                found[f"{name}/"] = ""
    return found
