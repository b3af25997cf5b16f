# SPDX-License-Identifier: Apache-2.0
"""The kernel reads cached files of a writable mount directly, and their readers see later writers."""

import contextlib
import ctypes
import errno
import io
import mmap
import os
import random
import subprocess

import pytest
from support.harness import contents, until
from support.servers import Lake

ON_ANY_DISK = pytest.mark.parametrize("node", ["one disk", "own cache disk"], indirect=True)
OLD = random.Random(1).randbytes(1 << 20)


@pytest.fixture
def lake(minio, larder_on):
    return Lake(minio, larder_on)


@pytest.fixture
def node(request, lake, tmp_path):
    """Has the file `f` under two mounts, of which `twin` is read-only."""
    node = lake.start(f'[[mount]]\nname = "twin"\nuri = "s3://{lake.bucket}"\n', fuse=tmp_path / "mnt")
    if 'passthrough="on"' not in node.log.read_text():
        pytest.skip("needs passthrough")
    if getattr(request, "param", None) == "own cache disk":
        # No hard link crosses a bind mount.
        node.stop()
        subprocess.run(["mount", "--bind", node.cache, node.cache], check=True)
        request.addfinalizer(lambda: subprocess.run(["umount", "--lazy", node.cache], check=True))
        node.start()
    node.s3.put_object(Bucket="lake", Key="f", Body=OLD)
    return node


@contextlib.contextmanager
def read_directly(node, name="lake/f"):
    def count():
        return node.metric("larder_face_requests_total", face="fuse", operation="passthrough")

    def is_direct():
        stack.close()
        # A file that is not in memory is read through Larder.
        contents(node.cache, "pages/*/*")
        before = count()
        files[:] = [stack.enter_context((node.fuse / name).open("rb", 0))]
        return count() > before

    with contextlib.ExitStack() as stack:
        files = []
        until(is_direct)
        yield files[0]


@contextlib.contextmanager
def mapped_and_closed(file, protection):
    """Python's own mappings keep a descriptor open."""
    libc = ctypes.CDLL(None)
    libc.mmap.restype = ctypes.c_void_p
    address = libc.mmap(None, ctypes.c_size_t(4096), protection, mmap.MAP_SHARED, file.fileno(), ctypes.c_long(0))
    file.close()
    try:
        yield (ctypes.c_char * 3).from_address(address)
    finally:
        libc.munmap(ctypes.c_void_p(address), ctypes.c_size_t(4096))


def whole(file):
    return os.pread(file.fileno(), 2 * len(OLD), 0)


@ON_ANY_DISK
@pytest.mark.parametrize("restarts", [False, True])
def test_a_direct_reader_sees_each_write_and_other_clients_only_the_close(node, lake, restarts):
    def restart():
        if restarts:
            node.cli("restart")

    path = node.fuse / "lake/f"
    with read_directly(node) as reader, mmap.mmap(reader.fileno(), 4096, prot=mmap.PROT_READ) as mapping:
        restart()
        with open(path, "r+b", 0) as writer:
            restart()
            writer.write(b"new"), os.pwrite(writer.fileno(), b"end", len(OLD))
            assert whole(reader) == path.read_bytes() == b"new" + OLD[3:] + b"end" and mapping[:3] == b"new"
            assert node.s3.get_object(Bucket="lake", Key="f")["Body"].read() == (node.fuse / "twin/f").read_bytes() == OLD
        assert lake.stored() == {"f": b"new" + OLD[3:] + b"end"}
        path.write_bytes(b"short")
        assert whole(reader) == b"short"
    until(lambda: not [it for it in (node.state / "staging").iterdir() if it.is_file()])
    assert path.read_bytes() == lake.stored()["f"] == b"short" and not list(node.cache.glob("pages/*/staged-*"))


@pytest.mark.parametrize("node", ["own cache disk"], indirect=True)
@pytest.mark.parametrize("is_cache_lost", [False, True])
def test_an_edit_that_a_crash_interrupts_is_kept_in_the_state_directory_or_reported(node, lake, is_cache_lost):
    with contextlib.suppress(OSError), read_directly(node), open(node.fuse / "lake/f", "r+b", 0) as writer:
        writer.write(b"new")
        node.kill()
    (staged,) = node.cache.glob("pages/*/staged-*")
    if is_cache_lost:
        staged.unlink()
    node.start()
    kept = [it.read_bytes() for it in node.state.glob("staging/kept/*/f") if not it.is_symlink()]
    assert kept == ([] if is_cache_lost else [b"new" + OLD[3:]]) and not staged.exists()
    assert ("lost with its cache disk" in node.log.read_text()) == is_cache_lost
    assert (node.fuse / "lake/f").read_bytes() == lake.stored()["f"] == OLD


@pytest.mark.parametrize("is_same_file", [True, False])
def test_a_file_whose_content_has_come_back_can_be_written(node, is_same_file):
    path = node.fuse / "lake/f"
    with read_directly(node) as first:
        if is_same_file:
            node.s3.delete_object(Bucket="lake", Key="f")
            node.s3.put_object(Bucket="lake", Key="f", Body=OLD)
        else:
            path.with_name("g").write_bytes(OLD), path.with_name("g").rename(path)
        with open(path, "rb") as second, open(path, "ab", 0) as writer:
            writer.write(b"end")
            assert (whole(first), whole(second)) == (OLD + b"end" * is_same_file, OLD + b"end")


@ON_ANY_DISK
def test_writes_to_a_mapping_are_saved(node, lake):
    with read_directly(node) as reader, open(node.fuse / "lake/f", "r+b", 0) as writer:
        with mmap.mmap(writer.fileno(), 0) as mapping:
            mapping[:3] = b"one"
            os.fsync(writer.fileno())
            assert lake.stored()["f"] == whole(reader) == b"one" + OLD[3:]
        with mapped_and_closed(writer, mmap.PROT_READ | mmap.PROT_WRITE) as mapping:
            for content in b"any", b"two":
                mapping.raw = content
                reader.close()
                assert (node.fuse / "lake/f").read_bytes()[:3] == content
        until(lambda: lake.stored()["f"] == b"two" + OLD[3:])


@pytest.mark.parametrize("is_filled_first", [True, False])
def test_a_rewrite_through_a_mapping_is_uploaded_once_it_is_filled(node, lake, is_filled_first):
    with read_directly(node), open(node.fuse / "lake/f", "w+b", 0) as writer:
        writer.truncate(3)
        with mapped_and_closed(io.FileIO(os.dup(writer.fileno())), mmap.PROT_READ | mmap.PROT_WRITE) as mapping:
            if is_filled_first:
                mapping.raw = b"new"
            writer.close()
            assert lake.stored()["f"] == (b"new" if is_filled_first else OLD)
            node.cli("restart")
            assert lake.stored()["f"] == (b"new" if is_filled_first else OLD)
            mapping.raw = b"end"
        until(lambda: lake.stored()["f"] == b"end")


def test_a_mapping_whose_file_was_closed_sees_a_later_writer(node):
    with read_directly(node) as reader, mapped_and_closed(reader, mmap.PROT_READ) as mapping:
        for content in b"one", b"two":
            with open(node.fuse / "lake/f", "r+b", 0) as writer:
                writer.write(content)
            assert mapping.raw == content


def test_a_writer_is_refused_if_a_mapping_would_miss_its_writes(node):
    with read_directly(node) as reader, mapped_and_closed(reader, mmap.PROT_READ):
        node.cli("free", "/lake/f")
        with pytest.raises(OSError, match="Text file busy"):
            (node.fuse / "lake/f").write_bytes(b"new")
    (node.fuse / "lake/f").write_bytes(b"new")


def test_a_writer_that_is_killed_or_writes_nothing_replaces_nothing(node, lake):
    before = lake.head("f")["Metadata"]
    with read_directly(node):
        open(node.fuse / "lake/f", "r+b").close()
        subprocess.run(["sh", "-c", 'exec >"$0"; printf x; kill -9 $$', node.fuse / "lake/f"], check=False)
        assert (node.fuse / "lake/f").read_bytes() == OLD
    assert (lake.stored(), lake.head("f")["Metadata"]) == ({"f": OLD}, before)


def test_a_file_that_another_mount_reads_directly_is_never_changed(node):
    path = node.fuse / "lake/f"
    with read_directly(node) as own, read_directly(node, "twin/f") as other:
        with pytest.raises(OSError) as refused:
            path.write_bytes(b"new")
        assert refused.value.errno == errno.ETXTBSY
        own.close()
        with open(path, "rb", 0) as later:
            path.write_bytes(b"new")
            assert (whole(later), whole(other)) == (b"new", OLD)
