# SPDX-License-Identifier: Apache-2.0
"""`cargo xtask dist` with a small C program in place of Larder, so that nothing has to be built.
skopeo, umoci, dpkg and rpm read what it writes."""

import json
import os
import shutil
import subprocess
import tarfile

import pytest
from support.harness import FULL, ROOT
from support.releases import FOREIGN, MACHINES, NATIVE, VERSION, dist, image_in, output, unpack

REFERENCE = f"localhost/larder:{VERSION}"
# Those that a Rust program links.
LIBRARIES = ["-Wl,--no-as-needed", "-lgcc_s", "-lm"]
PROGRAM = """
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
int main(int count, char **words) {
    char command[4096];
    if (strcmp(words[1], "man")) return puts("larder " VERSION) < 0;
    snprintf(command, sizeof command, "install -D -m 644 /dev/null '%s/larder.1'", words[2]);
    return system(command);
}
"""


def compiled(path, *flags, arch=NATIVE):
    compiler = f"{MACHINES[arch]}-linux-gnu-gcc"
    output(compiler, "-xc", "-", f'-DVERSION="{VERSION}"', "-o", path, *flags, input=PROGRAM)
    return path


@pytest.fixture(scope="module")
def program(tmp_path_factory):
    return compiled(tmp_path_factory.mktemp("program") / "larder", "-static")


@pytest.fixture(scope="module")
def built(program, tmp_path_factory):
    return dist(tmp_path_factory.mktemp("dist"), "--only", "tarball,image", "--binary", program)


def test_the_image_is_what_the_containerfile_describes(built, tmp_path):
    root, process = unpack(image_in(built), tmp_path)
    assert process["args"] == ["/usr/bin/larder", "up"]
    assert (process["user"]["uid"], process["user"]["gid"]) == (65532, 65532)
    assert {"LARDER_STATE=/var/lib/larder", "LARDER_S3=0.0.0.0:9710"} < set(process["env"])
    assert {str(it.relative_to(root)) for it in root.rglob("*") if it.stat().st_uid} == {"var/lib/larder"}
    assert [it.name for it in root.rglob("*") if it.is_file() and it.stat().st_mode & 0o111] == ["larder"]
    assert output("chroot", "--userspec=65532:65532", root, "/usr/bin/larder", "--version") == f"larder {VERSION}\n"
    output("diff", "-r", "--exclude=var", root, built / "image/files")
    subjects = output("openssl", "storeutl", "-noout", "-text", "-certs", root / "etc/ssl/certs/ca-certificates.crt")
    assert "Amazon Root CA 1" in subjects and "ISRG Root X1" in subjects


@pytest.mark.parametrize("transport", ["oci-archive", "docker-archive"])
def test_both_archive_formats_find_the_image_by_name(transport, built, tmp_path):
    source = f"{transport}:{image_in(built)}:{REFERENCE}"
    output("skopeo", "copy", source, f"dir:{tmp_path}")  # which verifies every digest
    image = json.loads(output("skopeo", "inspect", "--config", source))
    assert (image["os"], image["architecture"]) == ("linux", NATIVE)
    assert list(image["config"]["ExposedPorts"]) == ["9710/tcp", "9711/tcp", "9712/tcp"]
    assert list(image["config"]["Volumes"]) == ["/var/lib/larder"]
    labels = image["config"]["Labels"]
    assert labels["org.opencontainers.image.version"] == VERSION
    assert labels["org.opencontainers.image.description"] == "Cache and data access layer for object stores"


def test_the_same_binary_gives_the_same_bytes(built, program, tmp_path):
    os.chmod(copy := shutil.copy(program, tmp_path / "another name"), 0o700)
    (stale := tmp_path / "o u t/image/files/stale").parent.mkdir(parents=True)
    stale.touch()
    again = dist(tmp_path / "o u t", "--only=image,tarball", f"--binary={copy}", umask=0o077,
                 env={**os.environ, "TZ": "Asia/Tokyo"})
    for archive in (image_in(built), *built.glob("*.tar.gz")):
        assert archive.read_bytes() == (again / archive.name).read_bytes()


def test_timestamps_come_from_source_date_epoch(program, tmp_path):
    dist(tmp_path, "--only", "tarball,image", "--binary", program, env={**os.environ, "SOURCE_DATE_EPOCH": "86400"})
    root, _ = unpack(image_in(tmp_path), tmp_path)
    assert {it.stat().st_mtime for it in root.rglob("*")} == {86400}
    with tarfile.open(*tmp_path.glob("*.tar.gz")) as archive:
        assert {it.mtime for it in archive} == {86400}


def test_cargo_gets_no_variable_that_would_cause_a_rebuild(tmp_path):
    (tmp_path / "cargo").write_text('#!/bin/sh\n[ "$1" != --version ] || exec echo cargo 9.0.0\nenv; exit 1\n')
    (tmp_path / "cargo").chmod(0o755)
    environment = {**os.environ, "PATH": f"{tmp_path}:{os.environ['PATH']}", "CARGO_PKG_NAME": "xtask"}
    environment.pop("SOURCE_DATE_EPOCH", None)
    command = [ROOT / "packaging/dist.sh", "--only", "image", "--out", tmp_path]
    seen = subprocess.run(command, env=environment, capture_output=True, text=True).stdout
    names = {line.partition("=")[0] for line in seen.splitlines()}
    assert "RUSTFLAGS" in names and not names & {"SOURCE_DATE_EPOCH", "CARGO_PKG_NAME"}


def test_an_image_of_a_dynamic_binary_has_its_libraries(tmp_path):
    out = dist(tmp_path / "out", "--only", "image", "--binary", compiled(tmp_path / "larder"))
    root, _ = unpack(image_in(out), tmp_path)
    assert output("chroot", root, "/usr/bin/larder", "--version") == f"larder {VERSION}\n"


@pytest.mark.parametrize(("arguments", "code", "message"), [
    (["--only", "deb"], 2, "--only takes packages, tarball or image"),
    (["--arch", "riscv64"], 2, "--arch takes amd64 or arm64"),
    (["--arch"], 2, "--arch needs a value"),
    (["image"], 2, "unknown argument 'image'"),
    (["--binary", "absent"], 1, "is missing or is not a Linux executable"),
    (["--binary", ROOT / "LICENSE"], 1, "is missing or is not a Linux executable"),
    (["--binary", "/bin/true"], 1, "the tarball needs a static binary"),
    (["--binary", "/bin/true", "--arch", FOREIGN], 1, f"is built for {NATIVE}, not for {FOREIGN}"),
    (["--binary", "/bin/true", "--only", "image"], 1, "is not Larder"),
    (["--combine"], 1, "one image for amd64 and one for arm64"),
])
def test_bad_arguments_are_explained(arguments, code, message, tmp_path):
    done = subprocess.run([ROOT / "packaging/dist.sh", "--out", tmp_path, *arguments], capture_output=True, text=True)
    assert done.returncode == code and message in done.stderr, done
    assert not list(tmp_path.iterdir())


def test_an_unsupported_instruction_is_not_skipped(tmp_path):
    (tmp_path / "Containerfile").write_text("FROM scratch\nWORKDIR /data\n")
    command = ["python3", ROOT / "packaging/image.py", "build", tmp_path, NATIVE, REFERENCE, tmp_path / "image.tar"]
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode == 1 and "cannot build `WORKDIR /data`" in done.stderr


@FULL
def test_a_release_holds_both_architectures(tmp_path):
    out = tmp_path / "out"
    for arch, machine in MACHINES.items():
        dist(out, "--only", "packages", "--binary", compiled(tmp_path / "dynamic", *LIBRARIES, arch=arch))
        dist(out, "--only", "tarball,image", "--binary", compiled(tmp_path / "static", "-static", arch=arch))
        package = out / f"larder_{VERSION}_{arch}.deb"
        assert output("dpkg-deb", "--field", package, "Architecture") == f"{arch}\n"
        needed = [it.split()[0] for it in output("dpkg-deb", "--field", package, "Depends").split(",")]
        assert needed == ["libc6", "libgcc-s1", "ca-certificates", "fuse3", "passwd"]
        package = out / f"larder-{VERSION}-1.{machine}.rpm"
        assert output("rpm", "-qp", "--queryformat", "%{ARCH}", package) == machine
        assert "libc.so.6" in output("rpm", "-qp", "--requires", package)
    for _ in range(2):
        dist(out, "--combine")
    checked = output("sha256sum", "--check", "--strict", "SHA256SUMS", cwd=out).splitlines()
    # Three archives, an image and two symbol files for each architecture, and the combined image.
    assert len(checked) == 13 == sum(it.is_file() for it in out.iterdir()) - 1
    for arch, machine in MACHINES.items():
        (place := tmp_path / arch).mkdir()
        root, _ = unpack(out / f"larder-{VERSION}.oci.tar", place, arch)
        assert output(f"qemu-{machine}", root / "usr/bin/larder", "--version") == f"larder {VERSION}\n"
