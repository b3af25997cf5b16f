# SPDX-License-Identifier: Apache-2.0
"""One node renames or removes what programs on another have open."""

import contextlib
import errno
import itertools
import json
import os
import shutil
import subprocess
import sys
import time
from io import FileIO

import pytest
from support.harness import FULL, KERNEL, call, contents, until
from support.idle import until_idle
from support.nodes import wait_for_registration


@pytest.fixture
def cluster(make_cluster):
    return make_cluster(2, mounted=True, writable=["lake"])


@pytest.fixture
def cluster_of_lakes(make_cluster):
    """The cluster to which `lakes` adds its nodes."""
    return make_cluster(0, mounted=True, writable=["lake"])


@pytest.fixture(params=["bucket", "directory", "two names"])
def lakes(request, cluster_of_lakes, tmp_path):
    cluster = cluster_of_lakes
    if request.param == "two names":
        cluster.mounts["alias"] = cluster.mounts["lake"]
        cluster.options["writable"] = list(cluster.mounts)
        node = cluster.add()
        return [node.fuse / name for name in cluster.mounts]
    if request.param == "directory":
        (tmp_path / "files").mkdir()
        cluster.mounts["lake"] = f"file://{tmp_path}/files"
    lakes = [cluster.add().fuse / "lake" for _ in range(2)]
    cluster.agree()
    return lakes


def tree(top):
    return {str(it.relative_to(top)): it.is_dir() or it.read_bytes() for it in top.rglob("*")}


def test_open_files_follow_a_rename_as_on_a_disk(lakes, tmp_path):
    def rotate(one, two, mode, early):
        one.mkdir(parents=True), (one / "f").write_bytes(b"0")
        with FileIO(two / "f", mode) as writer:
            writer.write(early)
            for old, new in ("f", "f.1"), ("f.1", "f.2"):
                (one / old).rename(one / new), writer.write(b"b")
                with FileIO(two / "f", "a") as reopened:
                    reopened.write(b"new")
            assert os.path.samestat(os.fstat(writer.fileno()), (two / "f.2").stat())
        return tree(one), tree(two)

    for at, case in enumerate(itertools.product(["a", "r+", "w"], [b"", b"a"])):
        disk = tmp_path / f"disk/{at}"
        assert rotate(*(it / str(at) for it in lakes), *case) == rotate(disk, disk, *case), case


def test_a_working_directory_follows_its_rename(lakes):
    one, two = lakes
    (one / "run/sub").mkdir(parents=True), (one / "run/sub/log").write_bytes(b"0")
    job = subprocess.Popen(["sh", "-c", "read _; printf x > late"], cwd=two / "run/sub", stdin=subprocess.PIPE)
    with job, FileIO(two / "run/sub/log", "a") as log, FileIO(two / "run/new", "w") as new:
        log.write(b"1"), new.write(b"unsaved")
        (one / "run").rename(one / "done"), (one / "run").mkdir()
        (two / "run/next").write_bytes(b"next")
    moved = {"done": True, "done/new": b"unsaved", "done/sub": True, "done/sub/log": b"01", "done/sub/late": b"x"}
    assert tree(one) == tree(two) == moved | {"run": True, "run/next": b"next"}


@pytest.mark.parametrize("removal", ["rm -r d", "mv d e; rm -r e"])
def test_a_removed_directory_takes_no_new_entry(lakes, removal):
    one, two = lakes
    (one / "d/sub").mkdir(parents=True), (one / "f").write_bytes(b"0")
    held = os.open(two / "d/sub", os.O_RDONLY)
    subprocess.run(["sh", "-ec", removal], cwd=one, check=True)
    for create in (
        lambda: os.open("new", os.O_CREAT | os.O_WRONLY, dir_fd=held),
        lambda: os.mkdir("new", dir_fd=held),
        lambda: os.symlink("f", "new", dir_fd=held),
        lambda: os.link(two / "f", "new", dst_dir_fd=held),
        lambda: os.rename(two / "f", "new", dst_dir_fd=held),
    ):
        with pytest.raises(FileNotFoundError):
            create()
    assert (os.fstat(held).st_nlink, tree(one)) == (0, {"f": b"0"})
    os.close(held)


def test_a_removed_directory_is_gone_at_once_and_can_be_made_again(lakes):
    one, two = lakes
    for _ in range(5):
        assert not (two / "d").exists()
        os.makedirs(two / "d/sub")
        with os.scandir(two / "d/sub"):
            shutil.rmtree(one / "d")


@pytest.mark.skipif(KERNEL < (6, 18), reason="needs Linux 6.18")
def test_a_file_takes_the_name_of_a_removed_directory_at_once(lakes):
    one, two = lakes
    (one / "d").mkdir(), (two / "d").stat(), (one / "d").rmdir()
    (two / "d").write_bytes(b"0")
    assert tree(one) == {"d": b"0"}


@pytest.mark.parametrize("lakes", ["directory"], indirect=True)
def test_a_directory_stays_if_it_has_an_unsaved_file_that_this_node_cannot_list(lakes):
    one, two = lakes
    (one / "d").mkdir()
    with FileIO(two / "d/unsaved", "x") as file:
        file.write(b"data")
        with pytest.raises(OSError, match="not empty"):
            (one / "d").rmdir()
    assert (one / "d/unsaved").read_bytes() == b"data"


def test_a_late_removal_does_not_restore_the_parent(cluster_of_lakes, lakes):
    one, two = lakes
    (one / "d/sub").mkdir(parents=True)
    held = os.open(two / "d", os.O_RDONLY)
    is_bucket = cluster_of_lakes.mounts["lake"].startswith("s3:")
    with os.scandir(two / "d/sub"), FileIO(two / "d/unsaved", "x") if is_bucket else contextlib.nullcontext():
        shutil.rmtree(one / "d")
        for change in os.utime, os.rmdir:
            with pytest.raises(FileNotFoundError):
                change("sub", dir_fd=held)
        # In a bucket, the other node has seen and removed it.
        with contextlib.suppress(FileNotFoundError):
            os.unlink("unsaved", dir_fd=held)
        os.close(held)
    until_idle(*cluster_of_lakes.nodes)
    assert tree(one) == {}


def test_a_directory_without_a_marker_stays_usable_when_a_client_empties_it(cluster, stored):
    one, two = cluster.nodes
    one.s3.put_object(Bucket="lake", Key="spool/f")
    held = os.open(two.fuse / "lake/spool", os.O_RDONLY)
    one.s3.delete_object(Bucket="lake", Key="spool/"), os.fstat(held)
    one.s3.delete_object(Bucket="lake", Key="spool/f")
    os.close(os.open("g", os.O_CREAT | os.O_WRONLY, dir_fd=held)), os.close(held)
    assert stored("spool") == {"spool/g": b""}


def test_a_directory_cannot_move_into_one_that_another_node_has_moved_into_it(cluster):
    one, two = (it.fuse / "lake" for it in cluster.nodes)
    (one / "a/x").mkdir(parents=True), (one / "b").mkdir()
    inner = os.open(two / "a", os.O_RDONLY)
    (one / "a").rename(one / "b/a")
    with pytest.raises(OSError, match=os.strerror(errno.EINVAL)):
        os.rename(two / "b", "b", dst_dir_fd=inner)
    with pytest.raises(OSError, match=os.strerror(errno.ENOTEMPTY)):
        os.rename("x", two / "b", src_dir_fd=inner)
    os.close(inner)


@pytest.mark.parametrize(
    ("change", "method", "path"),
    [("mv from/f to/", "PUT", "/to/f"), ("rm running/f", "DELETE", "/running/f")],
    ids=["rename", "removal in the old parent"],
)
def test_a_moved_directory_is_found_during_a_slow_change(cluster, proxy, change, method, path):
    one, two = (it.fuse / "lake" for it in cluster.nodes)
    subprocess.run(["mkdir", "-p", "running/job", "done", "from", "to"], cwd=one, check=True)
    for name in "running/job/result", "running/f", "from/f":
        (one / name).write_bytes(b"x")
    held = os.open(two / "running/job", os.O_RDONLY)
    (one / "running/job").rename(one / "done/job")
    proxy.faults({"match": {"method": method, "path_contains": path}, "action": {"delay": {"ms": 1_000}}})
    with subprocess.Popen(change.split(), cwd=two) as slow:
        until(lambda: json.loads(call(f"{proxy.control}/faults"))[0]["fired"])
        assert (two / "done/job/result").read_bytes() == b"x"
    assert slow.returncode == 0 and os.path.samestat(os.fstat(held), (two / "done/job").stat())
    os.close(held)


def test_both_names_answer_during_a_slow_removal(cluster, proxy):
    one, two = (it.fuse / "lake" for it in cluster.nodes)
    (one / "d").mkdir(), (one / "d/f").write_bytes(b"0")
    proxy.faults({"match": {"method": "DELETE", "path_contains": "/d/f"}, "action": {"delay": {"ms": 12_000}}})
    with FileIO(two / "d/f", "a") as log, subprocess.Popen(["mv", "d", "e"], cwd=one) as move:
        until(lambda: not (two / "d").exists())
        assert ((two / "e/f").read_bytes(), move.poll()) == (b"0", None)
        log.write(b"1")
    assert tree(one) == {"e": True, "e/f": b"01"}


@pytest.mark.parametrize("use", [lambda it: os.truncate(it, 0), lambda it: os.link(it, f"{it}2")], ids=["truncate", "link"])
@pytest.mark.parametrize("mode", ["r", "a+"])
def test_a_cached_old_name_does_not_lead_to_the_renamed_file(cluster, origin, bucket, mode, use):
    one, two = (it.fuse / "lake" for it in cluster.nodes)
    origin.s3.put_object(Bucket=bucket, Key="f", Body=b"0")
    time.sleep(1.5)  # No name is cached in the second after a node has joined.
    with FileIO(two / "f", mode) as held:
        (one / "f").rename(one / "g")
        with FileIO(one / "g", "a") as writer:
            writer.write(b"1")
        assert (two / "g").read_bytes() == os.pread(held.fileno(), 9, 0) == b"01"
        with pytest.raises(FileNotFoundError):
            use(two / "f")
        (two / "f").write_bytes(b"new"), (two / "g").rename(two / "h")
        with FileIO(one / "h", "a") as writer:
            writer.write(b"2")
        assert os.pread(held.fileno(), 9, 0) == b"012"
    assert tree(one) == {"f": b"new", "h": b"012"}


@pytest.mark.parametrize("name", ["d/f", "d"])
def test_a_reader_continues_in_a_copy_with_another_version(cluster, origin, bucket, name):
    one, two = (it.fuse / "lake" for it in cluster.nodes)
    body, upload = os.urandom(24 << 20), {"Bucket": bucket, "Key": "d/f"}
    upload["UploadId"] = origin.s3.create_multipart_upload(**upload)["UploadId"]
    part = {"ETag": origin.s3.upload_part(**upload, PartNumber=1, Body=body)["ETag"], "PartNumber": 1}
    origin.s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
    with FileIO(two / "d/f") as reader:
        (one / name).rename(one / "moved")
        assert os.pread(reader.fileno(), 99, 20 << 20) == body[20 << 20 :][:99]


@pytest.mark.parametrize("rotated", ["file", "directory"])
def test_each_line_is_stored_once_while_its_log_is_renamed(cluster, stored, rotated):
    one, two = (it.fuse / "lake" for it in cluster.nodes)
    (one / "d0").mkdir()
    script = "for at in $(seq 20); do echo $0.$at >> log; done"
    shells = [subprocess.Popen(["sh", "-ec", script, str(at)], cwd=it / "d0") for at, it in enumerate([one, two, two])]
    for at in itertools.takewhile(lambda _: any(it.poll() is None for it in shells), itertools.count()):
        time.sleep(0.2)
        old, new = ("d0/log", f"d0/log.{at}") if rotated == "file" else (f"d{at}", f"d{at + 1}")
        if (one / old).exists():
            (one / old).rename(one / new)
    assert {it: it.read_text() for node in cluster.nodes for it in node.state.glob("**/kept/*/*")} == {}
    lines = b"".join(stored("d").values()).decode().split()
    assert sorted(lines) == sorted(f"{shell}.{at + 1}" for shell in range(3) for at in range(20))
    assert len(os.listdir(one)) == 1


@pytest.mark.parametrize("mode", ["ab", "wb"])
def test_a_save_fails_if_its_node_has_missed_the_rename(cluster, stored, mode):
    one, two = (it.fuse / "lake" for it in cluster.nodes)
    program = "import os, sys; f = open(*sys.argv[1:], 0); f.write(b'0'); os.fsync(f); f.write(b'1'); input('\\n'); f.close()"
    pipes = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
    with subprocess.Popen([sys.executable, "-c", program, two / "f", mode], text=True, **pipes) as writer:
        writer.stdout.readline()
        cluster.nodes[1].crash(), (one / "f").rename(one / "f.1"), cluster.nodes[1].start()
        assert os.strerror(errno.ESTALE) in writer.communicate("\n")[1]
    assert stored("f") == {"f.1": b"0"}
    until(lambda: b"01" in contents(cluster.nodes[1].state, "**/kept/*/*"))


@FULL
def test_an_idle_writer_follows_a_rename_in_a_large_cluster(make_cluster, stored):
    cluster = make_cluster(0, mounted=True)
    cluster.more = 'writable = true\nfreshness = "1s"'
    one, two, *_ = [cluster.add().fuse / "lake" for _ in range(6)]
    wait_for_registration(cluster.nodes)
    (one / "d").mkdir(), (one / "d/f").write_bytes(b"0")
    with FileIO(two / "d/f", "a") as writer:
        time.sleep(75)  # The interest that the open has registered ends after a minute.
        (one / "d/f").rename(one / "d/f.1"), writer.write(b"1")
    assert stored("d/f") == {"d/f.1": b"01"}
