# SPDX-License-Identifier: Apache-2.0
"""A large file on the mount is uploaded while it is written. The store gets it whole at `close`,
or not at all, and keeps no unfinished upload."""

import concurrent.futures
import ctypes
import json
import mmap
import os
import random
import subprocess
import sys
import time
import zipfile
import zlib

import pytest
from support.harness import FULL, Proxy, rounds, until
from support.servers import Lake
from support.stores import mount

MIB = 1 << 20
PART = 16 * MIB
# Parts 2 and 3 are sent early; the first and the last wait for the close.
DATA = random.Random(0).randbytes(3 * PART + 12_345)
PUNCH_HOLE = 3
LIBC = ctypes.CDLL(None, use_errno=True)


class StreamedLake(Lake):
    """A bucket that is mounted through the store proxy."""

    def __init__(self, server, larder_on, directory):
        super().__init__(server, larder_on)
        self.proxy = Proxy(server.url, directory / "requests.log")
        self.fuse, self.root = directory / "mnt", directory / "mnt/lake"

    def mount(self, settings=""):
        config = mount(f"s3://{self.bucket}", writable=True) + settings
        environment = {"AWS_ENDPOINT_URL": self.proxy.url}
        self.larder = self.larder_on(self.server, {}, config=config, fuse=self.fuse, environment=environment)
        self.larder.start()
        return self

    def uploads(self):
        return self.server.uploads(self.bucket)

    def requests(self, method, containing=""):
        lines = map(json.loads, self.proxy.log.read_text().split("\n")[:-1])
        return [it for it in lines if it["method"] == method and containing in it["path"]]

    def sent_parts(self):
        """Leaves out the parts of a copy, which stores the time if the machine has made the writer slow."""
        return [it for it in self.requests("PUT", "partNumber=") if it["request_bytes"]]

    def parts(self):
        """The numbers of the parts that the store has accepted, with repetitions."""
        sent = [it["path"] for it in self.sent_parts() if it["status"] == 200]
        paths = [it for it in sent if ".larder" not in it]
        return sorted(int(it.split("partNumber=")[1].split("&")[0]) for it in paths)

    def begin(self, name="file", mode="w+b"):
        """Writes `DATA`, and returns the open file once its early parts are in the store."""
        before = len(self.parts())
        file = open(self.root / name, mode, 0)  # noqa: SIM115
        file.write(DATA)
        until(lambda: len(self.parts()) == before + 2)
        return file

    def begin_in_child(self):
        """Like `begin`, in a process that patches the second part and closes on a line of input."""
        script = (f"import sys; f = open(sys.argv[1], 'wb', 0); f.write(b'a' * {3 * PART}); input();"
                  f"f.seek({PART}); f.write(b'b'); f.close()")
        child = subprocess.Popen([sys.executable, "-c", script, self.root / "file"], stdin=subprocess.PIPE)
        until(lambda: self.parts() == [2, 3])
        return child

    def sent_bytes(self):
        return sum(it["request_bytes"] for it in self.requests("PUT"))

    def count_uploads_with_parts(self):
        return len({it["path"].split("uploadId=")[1] for it in self.sent_parts()})

    def check(self, **expected):
        """The store has exactly these files, and no upload stays behind."""
        assert digests(self.stored()) == digests(expected)
        until(lambda: not self.uploads())

    def read_through_larder(self, name="file"):
        """Returns the digest of the file, and the bytes that were fetched from the store for it."""
        before = self.proxy.bytes()
        content = self.larder.s3.get_object(Bucket="lake", Key=name)["Body"].read()
        return digests({name: content}), self.proxy.bytes() - before


def digests(files):
    return {name: (len(content), zlib.crc32(content)) for name, content in files.items()}


@pytest.fixture
def unmounted(server, larder_on, tmp_path):
    made = StreamedLake(server, larder_on, tmp_path)
    yield made
    made.proxy.stop()
    made.empty()


@pytest.fixture
def lake(unmounted):
    return unmounted.mount()


def test_parts_are_sent_before_the_close_and_the_object_appears_at_it(lake):
    lake.put("model.json", b"previous")
    with lake.begin("model.json") as file:
        assert lake.parts() == [2, 3]
        assert lake.stored() == {"model.json": b"previous"}
        os.pwrite(file.fileno(), b"header", 0)
        os.fstat(file.fileno())
    lake.check(**{"model.json": b"header" + DATA[6:]})
    assert lake.parts() == [1, 2, 3, 4]
    assert lake.read_through_larder("model.json")[1] == 0
    metadata = {key.lower(): it for key, it in lake.head("model.json")["Metadata"].items()}
    status = (lake.root / "model.json").stat()
    assert int(metadata["mtime"].replace(".", "")) == status.st_mtime_ns
    assert int(metadata["mode"], 8) == status.st_mode


@pytest.mark.parametrize("ending", ["close", "rename", "denied copy"])
def test_a_slowly_written_file_has_the_time_of_its_last_write(lake, ending):
    with lake.begin("file" if ending != "rename" else ".tmpAb12Cd", "xb") as file:
        time.sleep(3)
        file.write(b"end")
        written = os.fstat(file.fileno()).st_mtime_ns
        if ending == "rename":
            os.rename(file.name, lake.root / "file")
        elif ending == "denied copy":
            match = {"method": "PUT", "path_contains": "/file", "without_headers": ["content-md5", "x-amz-checksum-", "x-amz-trailer"]}
            lake.proxy.faults({"match": match, "action": {"status": {"code": 403}}})
    lake.check(file=DATA + b"end")
    metadata = {key.lower(): it for key, it in lake.head("file")["Metadata"].items()}
    assert int(metadata["mtime"].replace(".", "")) == (lake.root / "file").stat().st_mtime_ns
    assert ((lake.root / "file").stat().st_mtime_ns == written) == (ending != "denied copy")
    assert lake.sent_bytes() < len(DATA) + MIB and lake.read_through_larder()[1] == 0


def test_parts_that_change_are_sent_again(lake):
    with lake.begin() as file, mmap.mmap(file.fileno(), 0) as mapped:
        os.pwrite(file.fileno(), b"ab", 2 * PART - 1)
        mapped[2 * PART + 5000] = 7
    expected = bytearray(DATA)
    expected[2 * PART - 1:2 * PART + 1], expected[2 * PART + 5000] = b"ab", 7
    lake.check(file=expected)
    assert lake.count_uploads_with_parts() == 1
    assert lake.read_through_larder() == (digests({"file": expected}), 0)


def test_an_upload_that_the_store_has_dropped_is_replaced(lake):
    with lake.begin():
        lake.server.s3.abort_multipart_upload(Bucket=lake.bucket, **lake.uploads()[0])
    lake.check(file=DATA)


def test_a_removed_file_leaves_nothing(lake):
    with lake.begin() as file:
        os.unlink(file.name)
        lake.check()
        assert os.pread(file.fileno(), 10, PART) == DATA[PART:PART + 10]
    lake.check()


def test_an_adopted_file_is_uploaded_whole(lake):
    with lake.begin_in_child() as writer:
        lake.larder.crash()
        lake.larder.start()
        lake.check()
        writer.communicate(b"\n")
    assert writer.returncode == 0
    lake.check(file=b"a" * PART + b"b" + b"a" * (2 * PART - 1))


@FULL
def test_a_crash_without_adoption_leaves_no_upload(lake):
    with lake.begin_in_child() as writer:
        lake.larder.kill()
        writer.communicate(b"\n")
    assert writer.returncode != 0
    lake.larder.start()
    lake.check()


@FULL
def test_a_killed_rewrite_leaves_the_previous_object(lake):
    lake.put("file", b"previous")
    with lake.begin_in_child() as writer:
        writer.kill()
        writer.wait()
    lake.check(file=b"previous")


@FULL
def test_an_exclusive_create_loses_to_another_writer(lake):
    file = lake.begin(mode="xb")
    lake.put("file", b"first")
    with pytest.raises(FileExistsError):
        file.close()
    lake.check(file=b"first")


@FULL
@pytest.mark.parametrize("more", [b"", b"more"])
def test_name_mode_and_time_may_change_while_the_file_is_open(lake, more):
    with lake.begin() as file:
        os.rename(file.name, lake.root / "renamed.json")
        os.fchmod(file.fileno(), 0o600)
        file.write(more)
        os.utime(file.fileno(), (5, 5))
    lake.check(**{"renamed.json": DATA + more})
    head = lake.head("renamed.json")
    assert {key.lower(): it for key, it in head["Metadata"].items()} == {"mode": "0100600", "mtime": "5.000000000"}
    assert head["ContentType"] == "application/json"


@FULL
@pytest.mark.parametrize("length", [5, 2 * PART + 5, 3 * PART + 5, 4 * PART + 5])
def test_truncation(lake, length):
    with lake.begin() as file:
        file.truncate(length)
    lake.check(file=DATA[:length].ljust(length, b"\0"))


@FULL
def test_fsync_completes_the_upload_and_writing_goes_on(lake):
    with lake.begin(mode="ab") as file:
        os.fsync(file.fileno())
        lake.check(file=DATA)
        file.write(DATA)
        until(lambda: {5, 6} <= set(lake.parts()))
        assert lake.head("file")["ContentLength"] == len(DATA)
    lake.check(file=2 * DATA)


@FULL
@pytest.mark.parametrize("match", [
    {"method": "POST", "path_contains": "uploads", "times": 1},
    {"method": "PUT", "path_contains": "partNumber=2", "times": 3},
    {"method": "PUT", "path_contains": "partNumber"},
    {"method": "POST", "path_contains": "uploadId", "times": 1},
])
def test_the_file_arrives_although_its_parts_fail(lake, match):
    lake.proxy.faults({"match": match, "action": {"status": {"code": 500}}})
    (lake.root / "file").write_bytes(DATA)
    assert lake.proxy.stats()["faults"]
    lake.check(file=DATA)


@FULL
def test_an_abort_outlasts_an_outage(lake):
    with lake.begin() as file:
        lake.proxy.faults({"match": {"method": "DELETE", "path_contains": "uploadId", "times": 5}, "action": "drop"})
        os.unlink(file.name)
    lake.check()


@FULL
def test_the_abort_after_a_crash_outlasts_an_outage(lake):
    with lake.begin_in_child() as writer:
        lake.larder.kill()
        writer.communicate(b"\n")
    lake.proxy.faults({"match": {"method": "DELETE", "path_contains": "uploadId", "times": 5}, "action": "drop"})
    lake.larder.start()
    lake.check()


def test_a_completed_upload_that_another_write_hides_is_sent_again(lake):
    if lake.server.name == "radosgw":
        pytest.skip("radosgw does not return the ETag of a completed upload")
    with lake.begin():
        lake.proxy.faults({"match": {"method": "HEAD", "path_contains": "/file", "times": 1}, "action": "other_version"})
    lake.check(file=DATA)
    assert "-" not in lake.head("file")["ETag"], "the last write was a single PUT"


def test_a_refused_upload_is_removed_without_touching_the_store(lake):
    refused = {"status": {"code": 403}}
    with open(lake.root / "file", "wb") as file:
        lake.proxy.faults(*({"match": {"method": it, "path_contains": "/file"}, "action": refused} for it in ("POST", "PUT")))
        file.write(DATA)
        with pytest.raises(PermissionError):
            os.fsync(file.fileno())
        lake.put("file", b"theirs")
        os.unlink(file.name)
    lake.check(file=b"theirs")


@FULL
def test_a_removed_mount_gets_no_object(lake):
    other = lake.server.bucket()
    lake.larder.cli("mount", "add", "other", f"s3://{other}", "--set", "writable=true")
    lake.root, lake.bucket = lake.fuse / "other", other
    file = lake.begin()
    lake.larder.cli("mount", "remove", "other", "--force")
    with pytest.raises(OSError):
        file.close()
    lake.check()


@FULL
def test_parts_carry_checksums_and_the_object_the_headers_of_the_mount(unmounted):
    lake = unmounted.mount('[mount.write_headers]\ncache-control = "no-store"\n')
    unchecked = {"method": "PUT", "without_headers": ["content-md5", "x-amz-checksum-", "x-amz-trailer"]}
    lake.proxy.faults({"match": unchecked, "action": {"status": {"code": 400}}})
    lake.begin("file.json").close()
    lake.check(**{"file.json": DATA})
    head = lake.head("file.json")
    assert (head["CacheControl"], head["ContentType"]) == ("no-store", "application/json")
    assert lake.parts() == [1, 2, 3, 4]


@FULL
def test_a_zip_file_with_patched_headers_is_sent_early(lake):
    with open(lake.root / "file", "w+b") as file:
        with zipfile.ZipFile(file, "w") as archive:
            for name in "abcd":
                archive.writestr(name, DATA[:20 * MIB])
        until(lambda: set(lake.parts()) == {2, 3, 4, 5})
        file.seek(0)
        expected = file.read()
    lake.check(file=expected)
    assert lake.count_uploads_with_parts() == 1


@FULL
@pytest.mark.parametrize("writer", ["mount", "cp", "put"])
def test_slow_streams_get_more_connections(lake, writer, tmp_path):
    source = tmp_path / "source"
    with open(source, "wb") as file:
        file.truncate(24 * PART)
    lake.proxy.faults({"match": {"method": "PUT"}, "action": {"slow_request": {"bytes_per_s": 2_000_000}}})
    with concurrent.futures.ThreadPoolExecutor() as pool:
        if writer == "mount":
            copy = pool.submit(lambda: (lake.root / "file").write_bytes(source.read_bytes()))
        else:
            local = f"file://{source}" if writer == "cp" else source
            copy = pool.submit(lake.larder.cli, writer, local, "/lake/file")
        until(lambda: copy.done() or lake.proxy.stats()["in_flight"] > 8)
        was_running = not copy.done()
        copy.result()
    assert was_running
    assert lake.head("file")["ContentLength"] == 24 * PART


def random_change(choose, length):
    """Returns a function that applies one random change to a descriptor."""
    near = max(0, choose.randrange(5) * PART + choose.randint(-5000, 5000))
    offset = choose.choice([near, choose.randrange(4 * PART), length])
    size = choose.choice([1, 5000, MIB, PART, PART + MIB])
    content = DATA[choose.randrange(PART):][:size]

    def through_mapping(descriptor):
        if offset + 5000 <= length:
            with mmap.mmap(descriptor, length) as mapped:
                mapped[offset:offset + len(content[:5000])] = content[:5000]

    def punch_hole(descriptor):
        assert LIBC.fallocate(descriptor, PUNCH_HOLE, ctypes.c_long(offset), ctypes.c_long(size)) == 0

    changes = {
        lambda descriptor: os.pwrite(descriptor, content, offset): 12,
        lambda descriptor: os.ftruncate(descriptor, offset): 1,
        lambda descriptor: os.posix_fallocate(descriptor, offset, size): 1,
        through_mapping: 2,
        punch_hole: 1,
    }
    return choose.choices(list(changes), list(changes.values()))[0]


@pytest.mark.parametrize("seed", range(rounds(1, 4)))
def test_random_changes_give_the_same_file_as_on_a_local_disk(lake, seed, tmp_path):
    choose, model = random.Random(seed), tmp_path / "model"
    # Slow requests let the changes race with the parts that are in flight.
    lake.proxy.faults({"match": {"method": "PUT"}, "action": {"slow_request": {"bytes_per_s": 50_000_000}}})
    with open(model, "w+b", 0) as local, open(lake.root / "file", "w+b", 0) as first, \
            open(lake.root / "file", "r+b", 0) as second:
        for file in (local, first):
            file.write(DATA)
        for _ in range(rounds(12, 30)):
            change = random_change(choose, model.stat().st_size)
            change(local.fileno())
            change(choose.choice([first, second]).fileno())
            if choose.random() < 0.04:
                os.fsync(first.fileno())
                lake.check(file=model.read_bytes())
    lake.check(file=model.read_bytes())
    assert lake.read_through_larder()[0] == digests({"file": model.read_bytes()})


def test_appends_and_edits_send_what_has_changed(lake):
    lake.put("file", expected := bytearray(DATA + DATA[:7 * MIB]))
    with open(lake.root / "file", "ab", 0) as file:
        file.write(b"one"), os.fsync(file.fileno()), file.write(b"two")
    assert lake.sent_bytes() < MIB
    with open(lake.root / "file", "r+b", 0) as file:
        os.pwrite(file.fileno(), b"edit", PART + 1)
    expected[PART + 1:PART + 5] = b"edit"
    assert lake.sent_bytes() < PART + MIB
    lake.check(file=expected + b"onetwo")
    assert lake.read_through_larder()[0] == digests({"file": expected + b"onetwo"})


@FULL
def test_appends_keep_a_file_cached(lake):
    (lake.root / "file").write_bytes(DATA)
    for _ in range(3):
        with open(lake.root / "file", "ab") as file:
            file.write(b"line")
    assert lake.read_through_larder()[0] == digests({"file": DATA + 3 * b"line"}) and lake.proxy.bytes() < MIB


@FULL
def test_a_part_that_the_store_does_not_copy_is_sent(lake):
    lake.put("file", DATA)
    lake.proxy.faults({"match": {"method": "PUT", "path_contains": "file?partNumber=1", "times": 1}, "action": {"status": {"code": 501}}})
    with open(lake.root / "file", "ab") as file:
        file.write(b"line")
    lake.check(file=DATA + b"line")
    assert lake.sent_bytes() > PART and len(lake.requests("POST", "file?uploadId")) == 1


@FULL
def test_no_part_is_copied_from_the_file_of_another_writer(lake):
    with open(lake.root / "file", "wb", 0) as file:
        file.write(DATA), os.fsync(file.fileno())
        lake.put("file", bytes(len(DATA))), file.write(b"end")
    lake.check(file=DATA + b"end")


def test_a_file_that_is_renamed_while_it_is_open_is_sent_once(lake):
    """As safetensors saves a model."""
    lake.put("model.json", b"previous")
    with lake.begin(".tmpAb12Cd", "xb") as file:
        os.rename(file.name, lake.root / "model.json")
        lake.check(**{"model.json": DATA})
    assert lake.head("model.json")["ContentType"] == "application/json"
    assert lake.sent_bytes() < len(DATA) + MIB
