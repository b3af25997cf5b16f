# SPDX-License-Identifier: Apache-2.0
"""What `cargo xtask dist` builds, and a Larder that runs in a root directory of its own."""

import json
import os
import pathlib
import subprocess
import tomllib

import pytest

from support.harness import ROOT, Larder, free_port, stop_all

VERSION = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
NATIVE = subprocess.check_output(["dpkg", "--print-architecture"], text=True).strip()
FOREIGN = "arm64" if NATIVE == "amd64" else "amd64"
MACHINES = {"amd64": "x86_64", "arm64": "aarch64"}

# What every container runtime provides: /proc and a few devices.
RUNTIME = """set -e; mkdir -p "$0/proc" "$0/dev"; mount -t proc proc "$0/proc"; mount -t tmpfs none "$0/dev"
mknod -m 666 "$0/dev/null" c 1 3; mknod -m 666 "$0/dev/random" c 1 8; mknod -m 666 "$0/dev/urandom" c 1 9
mknod -m 666 "$0/dev/fuse" c 10 229; exec chroot "$@" """


def output(*command, **options):
    done = subprocess.run(command, capture_output=True, text=True, **options)
    assert done.returncode == 0, done
    return done.stdout


def dist(out, *arguments, **options):
    output(ROOT / "packaging/dist.sh", "--out", out, *arguments, **options)
    return out


def image_in(out, arch=NATIVE):
    return out / f"larder-{VERSION}-{arch}.oci.tar"


def untar(out, arch, place):
    """Unpacks the static tarball, and returns its binary."""
    name = f"larder-{VERSION}-{MACHINES[arch]}-static"
    output("tar", "-xzf", out / f"{name}.tar.gz", "-C", place)
    return place / name / "bin/larder"


def unpack(archive, place, arch=NATIVE):
    """The root directory and the process of an image, according to skopeo and umoci."""
    output("skopeo", "--override-arch", arch, "copy", f"oci-archive:{archive}", "oci:layout:image", cwd=place)
    output("umoci", "unpack", "--image", "layout:image", "bundle", cwd=place)
    return place / "bundle/rootfs", json.loads((place / "bundle/config.json").read_text())["process"]


def is_static(binary):
    headers = output("readelf", "--program-headers", "--dynamic", "--wide", binary)
    return "LOAD" in headers and "INTERP" not in headers and "NEEDED" not in headers


@pytest.fixture(scope="session")
def static_build():
    """The arguments that select the binary: a release build, unless one is given."""
    given = os.environ.get("LARDER_TEST_DIST_BINARY")
    return ["--binary", given] if given else []


@pytest.fixture(scope="session")
def image(static_build, tmp_path_factory):
    """The archive of the image `localhost/larder:VERSION`."""
    return image_in(dist(tmp_path_factory.mktemp("image"), "--only", "image", *static_build))


class Confined(Larder):
    """Sees only `root`, and no environment variables but `variables`."""

    def __init__(self, root, arguments, variables, user):
        super().__init__(root.parent, {}, {})
        self.root, self.arguments, self.variables, self.user = root, arguments, variables, user
        # A link, because the path through `root` can be too long for the control socket.
        self.state.unlink(missing_ok=True)
        self.state.symlink_to(root / variables["LARDER_STATE"].lstrip("/"))

    def command(self):
        self.s3_port, self.http_port = free_port(), free_port()
        ports = {"LARDER_S3": f"127.0.0.1:{self.s3_port}", "LARDER_HTTP": f"127.0.0.1:{self.http_port}"}
        variables = {**self.variables, **ports, "AWS_EC2_METADATA_DISABLED": "true"}
        enter = ["unshare", "--mount", "sh", "-c", RUNTIME, self.root, f"--userspec={self.user}", self.root]
        return ["env", "-i", "PATH=/usr/sbin:/usr/bin", *map("=".join, variables.items()), *enter, *self.arguments]

    def path(self, name):
        """A path as the server sees it, with its mounts."""
        return pathlib.Path(f"/proc/{self.process.pid}/root{name}")


@pytest.fixture
def confined(origin, bucket):
    """Starts a Larder in `root`, with the bucket as the writable mount `lake`."""
    made = []

    def start(root, arguments, variables, user="0:0", endpoint=origin.url):
        arguments = [*arguments, "--mount", f"lake=s3://{bucket}", "--writable", "lake"]
        variables = {**variables, **origin.environment(), "AWS_ENDPOINT_URL": endpoint}
        made.append(Confined(root, arguments, variables, user))
        made[-1].start()
        return made[-1]

    yield start
    stop_all(made)
