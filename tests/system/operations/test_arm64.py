# SPDX-License-Identifier: Apache-2.0
"""The static binary for arm64: cross-compiled with the `quick` profile, and run by QEMU."""

import os

import pytest
from support.harness import BINARIES, FULL, until
from support.named_keys import get
from support.releases import NATIVE, VERSION, dist, image_in, is_static, output, unpack, untar
from support.stores import mount

pytestmark = [FULL, pytest.mark.skipif(NATIVE != "amd64", reason="only x86-64 emulates arm64")]

# The QEMU of Debian 12 cannot map the 64 GiB of the metadata store.
QEMU = "qemu-execve-aarch64"
# The oldest processor and the newest take different paths through checksums and cryptography.
PROCESSORS = ["cortex-a53", "max"]


@pytest.fixture(scope="module")
def built(tmp_path_factory):
    given = os.environ.get("LARDER_TEST_DIST_ARM64_BINARY")
    source = ["--binary", given] if given else ["--profile", "quick"]
    return dist(tmp_path_factory.mktemp("dist"), "--arch", "arm64", "--only", "tarball,image", *source)


@pytest.fixture(scope="module")
def binary(built):
    return untar(built, "arm64", built)


def test_the_tarball_the_image_and_the_packages_hold_the_binary(built, binary, tmp_path):
    assert is_static(binary) and (binary.parents[1] / "share/man/man1/larder-top.1.gz").exists()
    root, _ = unpack(image_in(built, "arm64"), tmp_path, "arm64")
    assert (root / "usr/bin/larder").read_bytes() == binary.read_bytes()
    dist(tmp_path, "--only", "packages", "--binary", binary)
    output("dpkg-deb", "--extract", tmp_path / f"larder_{VERSION}_arm64.deb", tmp_path / "deb")
    assert output(QEMU, tmp_path / "deb/usr/bin/larder", "--version").split()[:2] == ["larder", VERSION]
    assert "/usr/bin/larder\n" in output("rpm", "-qpl", tmp_path / f"larder-{VERSION}-1.aarch64.rpm")


@pytest.mark.parametrize("processor", PROCESSORS)
def test_it_serves_and_its_cache_is_valid_on_x86_64(processor, binary, make_larder, origin, bucket, proxy):
    origin.s3.put_object(Bucket=bucket, Key="a", Body=(body := os.urandom((3 << 20) + 1)))
    config = mount(f"s3://{bucket}", freshness="immutable")
    larder = make_larder({}, config=config, prefix=[QEMU, "-cpu", processor], binary=binary)
    larder.start()
    assert get(larder.s3, "a") == body
    proxy.reset()
    assert larder.s3.get_object(Bucket="lake", Key="a", Range="bytes=4095-70000")["Body"].read() == body[4095:70001]
    larder.stop()
    larder.prefix, larder.binary = [], BINARIES / "larder"
    larder.start()
    assert get(larder.s3, "a") == body and proxy.bytes() < 4096


def test_it_reads_and_writes_through_the_mount(binary, make_larder, origin, bucket, stored, tmp_path):
    origin.s3.put_object(Bucket=bucket, Key="a", Body=(body := os.urandom(3 << 20)))
    larder = make_larder({"lake": f"s3://{bucket}"}, writable=["lake"], fuse=tmp_path / "mnt", prefix=[QEMU], binary=binary)
    larder.start()
    assert (larder.fuse / "lake/a").read_bytes() == body
    (larder.fuse / "lake/b").write_bytes(body[::-1])
    until(lambda: stored("b") == {"b": body[::-1]})
