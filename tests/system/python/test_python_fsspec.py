# SPDX-License-Identifier: Apache-2.0
"""`larder://` for fsspec, checked against the store itself and against a local directory."""

import errno
import gzip
import io
import multiprocessing
import os
import pickle
import random
import subprocess
import sys
import tracemalloc

import fsspec
import pytest
from support.fsspec_lake import running_lake
from support.harness import FULL, Proxy, clean_environment, free_port, rounds
from support.named_keys import allow, deny, give

MIB = 1 << 20
PART = 5 * MIB
LARGE = random.Random(1).randbytes(2 * PART + 17)
ODD_NAMES = ["a b", "100%", "%20", "a+b", "a#b", "a?b=c", "ü日本", "a[1]", "a1", "*", "a&<b>", "a@b", "a\rb"]


@pytest.fixture(scope="module")
def cloud(package, minio, tmp_path_factory):
    with running_lake(minio, tmp_path_factory.mktemp("fsspec")) as running:
        yield running


@pytest.fixture
def fs(cloud):
    yield cloud.filesystem()
    cloud.proxy.faults()
    assert cloud.uploads() == []


@pytest.fixture
def root(cloud):
    return cloud.directory()


@pytest.fixture
def requests(fs, monkeypatch):
    """The requests that the file system sends."""
    sent, attempt = [], fs._transport._attempt

    def record(endpoint, request, *rest):
        sent.append(request)
        return attempt(endpoint, request, *rest)

    # Not on the class: the prefetch thread of an earlier test may still be sending.
    monkeypatch.setattr(fs._transport, "_attempt", record)
    return sent


def with_key(cloud, name, statements):
    pair = give(cloud.larder, name, statements)
    keys = {"access_key": pair["AccessKeyId"], "secret_key": pair["SecretAccessKey"]}
    return cloud.filesystem(endpoint=cloud.larder.url, **keys)


def number_of(call, *arguments, **options):
    with pytest.raises(OSError) as raised:
        call(*arguments, **options)
    return raised.value.errno


def test_reads_match_a_local_file(cloud, fs, root):
    body, numbers = LARGE[:700_000], random.Random(2)
    cloud.put(f"{root}/a", body)
    model = io.BytesIO(body)
    with fs.open(f"{root}/a", block_size=50_000) as file:
        for _ in range(150):
            offset, size = numbers.randrange(len(body) + 1000), numbers.choice([0, 1, 300, 90_000, -1])
            assert file.seek(offset) == model.seek(offset)
            for call in numbers.choices(["read", "readline"], k=2):
                assert getattr(file, call)(size) == getattr(model, call)(size)
            assert file.tell() == model.tell()
    bounds = [None, 0, 5, -5, 700_000, 900_000, -900_000]
    starts, ends = zip(*((start, end) for start in bounds for end in bounds), strict=True)
    assert fs.cat_ranges([f"{root}/a"] * len(starts), starts, ends) == list(
        map(body.__getitem__, map(slice, starts, ends)))
    fs.touch(f"{root}/empty")
    assert fs.open(f"{root}/empty").read() == fs.cat(f"{root}/empty") == b""


@pytest.mark.parametrize("change", ["replace", "remove"])
def test_an_open_file_never_reads_another_version(fs, root, change):
    fs.pipe(f"{root}/a", b"1" * MIB)
    file = fs.open(f"{root}/a", block_size=1000)
    assert file.read(10) == b"1" * 10
    pickled = pickle.dumps(file)
    fs.pipe(f"{root}/a", b"2" * MIB) if change == "replace" else fs.rm(f"{root}/a")
    assert number_of(file.read) == number_of(pickle.loads(pickled).read) == errno.ESTALE


def test_many_files_take_one_request(fs, root, requests, tmp_path):
    files = {f"{root}/{at % 3}/{at}": os.urandom(at) for at in range(30)}
    fs.pipe({**files, f"{root}/large": LARGE[: 2 * MIB]})
    requests.clear()
    assert fs.cat(list(files)) == files and len(requests) == 1
    requests.clear()
    assert fs.cat(f"{root}/*/*") == files
    assert len(requests) == 4, "two that rule out a literal name, a listing and a batch"
    requests.clear()
    fs.get(root, tmp_path / "tree", recursive=True)
    assert len(requests) == 3, "a listing, a batch and the large file"
    assert all((tmp_path / "tree" / name[len(root) + 1:]).read_bytes() == files[name] for name in files)
    fs.get([f"{root}/large", f"{root}/1/1"], tmp_path / "flat")
    assert (tmp_path / "flat/large").read_bytes() == (tmp_path / "tree/large").read_bytes() == LARGE[: 2 * MIB]
    names = [f"{root}/1/1", f"{root}/missing"]
    assert list(fs.cat(names, on_error="omit")) == names[:1]
    assert isinstance(fs.cat(names, on_error="return")[names[1]], FileNotFoundError)
    assert number_of(fs.cat, names) == number_of(fs.get, names, tmp_path / "flat") == errno.ENOENT
    assert not (tmp_path / "flat/missing").exists()


def test_a_download_resumes_at_the_same_version(cloud, fs, root, tmp_path):
    name, target, larder = f"{root}/a", tmp_path / "a", cloud.larder
    fs.pipe(name, LARGE[: 3 * MIB])
    network = Proxy(larder.url, tmp_path / "requests.log")
    cut = {"match": {"method": "GET", "times": 1}, "action": {"cut_after": {"bytes": 2 * MIB + 1}}}

    class ReplaceAtStart(fsspec.Callback):
        def set_size(self, size):
            fs.pipe(name, LARGE[1 : 3 * MIB + 1])

    try:
        remote = cloud.filesystem(endpoint=network.url, access_key=larder.access, secret_key=larder.secret)
        network.faults(cut)
        remote.get_file(name, target)
        assert target.read_bytes() == LARGE[: 3 * MIB] and network.requests() == 2
        network.faults(cut)
        assert number_of(remote.get_file, name, target, ReplaceAtStart()) == errno.ESTALE
        assert not target.exists()
    finally:
        network.stop()


@pytest.mark.parametrize("is_large", [False, True])
def test_listings_match_a_local_directory(fs, root, requests, tmp_path, monkeypatch, is_large):
    if is_large:
        monkeypatch.setattr("larder._fsspec_tree._SPECULATIVE_KEYS_MAX", 2)
    for name in ["a.txt", "a/b/c/d.txt", "a/b/e", "a-b/f.txt", "ab"]:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(name)
    (tmp_path / "a/empty").mkdir()
    fs.put(tmp_path, root, recursive=True)

    def walk(system, top, **options):
        return sorted((it, sorted(dirs), sorted(files)) for it, dirs, files in system.walk(top, **options))

    calls = [walk, lambda it, top: walk(it, top, maxdepth=2, topdown=False), lambda it, top: it.du(top)]
    calls += [lambda it, top: sorted(it.ls(f"{top}/a", detail=False))]
    calls += [lambda it, top, n=n: it.find(top, n, withdirs=True) for n in (None, 1, 2, 3)]
    calls += [lambda it, top, p=p: it.glob(f"{top}/{p}") for p in ("a*", "*/*", "**/*.txt", "a/?/", "a[b.]*")]
    for call in calls:
        requests.clear()
        expected = repr(call(fsspec.filesystem("file"), str(tmp_path))).replace(str(tmp_path), root)
        assert repr(call(fs, root)) == expected
        assert is_large or len(requests) == 1
    assert fs.ls(f"{root}/ab") == [fs.info(f"{root}/ab")]


def test_listings_are_not_cached(cloud, fs, root):
    fs.touch(f"{root}/a")
    assert fs.ls(root, detail=False) == [f"{root}/a"]
    cloud.put(f"{root}/b", b"")
    assert fs.ls(root, detail=False) == fs.glob(f"{root}/*") == [f"{root}/a", f"{root}/b"]


@pytest.mark.parametrize("mount", ["lake", "disk"])
def test_directories_behave_as_on_a_disk(cloud, fs, mount):
    root = cloud.directory(mount)
    fs.pipe(f"{root}/d/file", b"1")
    assert number_of(fs.mkdir, f"{root}/d") == number_of(fs.makedirs, f"{root}/d/file", True) == errno.EEXIST
    assert number_of(fs.mkdir, f"{root}/x/y", create_parents=False) == errno.ENOENT
    assert number_of(fs.mkdir, f"{root}/d/file/y") == number_of(fs.rmdir, f"{root}/d/file") == errno.ENOTDIR
    assert number_of(fs.rmdir, f"{root}/d") == errno.ENOTEMPTY
    for call in (fs.open, fs.cat, fs.touch, fs.rm):
        assert number_of(call, f"{root}/d") == errno.EISDIR
    assert number_of(fs.rm, f"{root}/*") == errno.EISDIR
    for call in (fs.open, fs.cat, fs.ls, fs.info, fs.rm, fs.rmdir):
        assert number_of(call, f"{root}/x") == number_of(call, "nowhere/x") == errno.ENOENT
    fs.rm(f"{root}/d/file")
    assert fs.ls(f"{root}/d") == []
    fs.makedirs(f"{root}/d/e/f")
    fs.mv(f"{root}/d", f"{root}/moved")
    assert fs.find(root, withdirs=True) == [root + it for it in ("", "/moved", "/moved/e", "/moved/e/f")]
    fs.rmdir(f"{root}/moved/e/f")
    assert fs.ls(f"{root}/moved/e") == []
    fs.rm(root, recursive=True)
    assert not fs.exists(root) and cloud.stored(root) == {} and list(cloud.disk.glob("test-*")) == []


def test_odd_names_are_taken_literally(cloud, fs, root, tmp_path):
    for name in ODD_NAMES:
        with fsspec.open(f"larder://{root}/d/{name}", "wb", **cloud.options) as file:
            file.write(name.encode())
    expected = {name: name.encode() for name in ODD_NAMES}
    assert cloud.stored(f"{root}/d") == {"": b"", **expected}
    assert fs.ls(f"{root}/d", detail=False) == sorted(f"{root}/d/{name}" for name in ODD_NAMES)
    assert {name: fs.cat(f"{root}/d/{name}") for name in ODD_NAMES} == expected
    fs.mv(f"{root}/d", f"{root}/[e]")
    fs.get(f"{root}/[e]", tmp_path / "e", recursive=True)
    assert {it.name: it.read_bytes() for it in (tmp_path / "e").iterdir()} == expected
    fs.rm([f"{root}/[e]/a[1]", f"{root}/[e]/*"])
    assert set(expected) - set(cloud.stored(f"{root}/[e]")) == {"a[1]", "*"}
    fs.rm(root, recursive=True)
    assert cloud.stored(root) == {}


@FULL
def test_keys_that_are_no_paths_are_hidden_but_removed(package, larder_on, origin, tmp_path, caplog):
    bucket = origin.bucket()
    for key in ["d/ok", "d//x", "d/both", "d/both/y", "d/../../escaped"]:
        origin.s3.put_object(Bucket=bucket, Key=key, Body=key.encode())
    larder = larder_on(origin, {"lake": f"s3://{bucket}"}, writable=["lake"])
    larder.start()
    fsspec.process_entries()
    fs = fsspec.filesystem("larder", state=larder.state)
    assert fs.find("lake/d") == ["lake/d/both/y", "lake/d/ok"] and "not valid paths" in caplog.text
    assert fs.cat("lake/d//x") == b"d//x"
    with pytest.raises(OSError, match="3 keys"):
        fs.get("lake/d", tmp_path / "a/b/d", recursive=True)
    assert {it.name for it in (tmp_path / "a").rglob("*") if it.is_file()} == {"ok", "y"}
    fs.rm("lake/d", recursive=True)
    assert origin.s3.list_objects_v2(Bucket=bucket)["KeyCount"] == 0


def test_snapshots_and_read_only_mounts(cloud, fs, root):
    key = root.removeprefix("lake/")
    fs.pipe(f"{root}/a", b"old")
    cloud.larder.cli("snapshot", "create", "lake", "v1", f"{key}/", "--keep")
    fs.pipe(f"{root}/a", b"new")
    with fsspec.open(f"larder://lake@v1/{key}/a", **cloud.options) as file:
        assert file.read() == b"old"
    assert fs.ls("larder://", detail=False) == ["alias", "disk", "frozen", "lake", "lake@v1"]
    assert fs.glob(f"lake@*/{key}/*") == fs.find("/lake@v1") == [f"lake@v1/{key}/a"]
    for name in (f"lake@v1/{key}", f"frozen/{key}"):
        for change in (fs.touch, fs.rm, lambda it: fs.mkdir(it + "d"), lambda it: fs.cp(f"{root}/a", it)):
            with pytest.raises(PermissionError, match="read-only"):
                change(f"{name}/a")
    fs.cp(f"lake@v1/{key}/a", f"{root}/restored")
    assert cloud.stored(root) == {"a": b"new", "restored": b"old"}


def test_an_outage_is_not_a_missing_file(cloud):
    down = cloud.filesystem(endpoint=f"http://127.0.0.1:{free_port()}", access_key="a", secret_key="b", timeout=0.1)
    for call in (down.exists, down.isfile, down.isdir, down.find, lambda it: list(down.walk(it))):
        with pytest.raises(ConnectionError):
            call("lake/a")


def test_a_large_file_appears_at_close(cloud, fs, root):
    with fs.open(f"{root}/a.json", "wb", block_size=PART) as file:
        file.write(LARGE[:3])
        file.write(memoryview(LARGE)[3:])
        file.flush()
        assert file.tell() == len(LARGE) and len(cloud.uploads()) == 1 and cloud.stored(root) == {}
    with fs.open(f"{root}/a.json", "ab") as file:
        file.write(b"more")
    assert cloud.stored(root) == {"a.json": LARGE + b"more"}
    stored = cloud.s3.head_object(Bucket=cloud.bucket, Key=f"{root[5:]}/a.json")
    assert stored["ContentType"] == "application/json" and stored["ETag"].endswith('-2"')


@FULL
def test_a_writer_has_bounded_memory(cloud, fs, root):
    cloud.proxy.faults({"match": {"method": "PUT"}, "action": {"delay": {"ms": 500}}})
    tracemalloc.start()
    with fs.open(f"{root}/a", "wb") as file:
        for _ in range(40):
            file.write(LARGE)
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert 64 * MIB < peak < 180 * MIB, "several parts at once, but not all"
    assert fs.size(f"{root}/a") == 40 * len(LARGE) and fs.tail(f"{root}/a", 1000) == LARGE[-1000:]
    fs.rm(f"{root}/a")


OPENERS = {
    "binary": lambda fs, name: fs.open(name, "wb"),
    "text": lambda fs, name: fs.open(name, "w"),
    "compressed": lambda fs, name: fs.open(name, "wb", compression="gzip"),
    "compressed text": lambda fs, name: fs.open(name, "w", compression="gzip"),
    "buffered": lambda fs, name: io.BufferedWriter(fs.open(name, "wb")),
    "fsspec.open": lambda fs, name: fsspec.open(f"larder://{name}", "w", compression="gzip", **fs.storage_options),
}


@pytest.mark.parametrize("kind", OPENERS)
def test_only_a_finished_file_is_published(cloud, fs, root, kind):
    def write(file, text):
        file.write(text if isinstance(file, io.TextIOBase) else text.encode())

    with OPENERS[kind](fs, f"{root}/a") as file:
        write(file, "whole")
    before = cloud.stored(root)
    assert before["a"] == b"whole" or gzip.decompress(before["a"]) == b"whole"
    with pytest.raises(KeyboardInterrupt), OPENERS[kind](fs, f"{root}/a") as file:
        write(file, "part")
        raise KeyboardInterrupt
    file = OPENERS[kind](fs, f"{root}/a")
    file = file.open() if isinstance(file, fsspec.core.OpenFile) else file
    write(file, "part")
    with pytest.warns(RuntimeWarning, match="never closed"):
        del file
    assert cloud.stored(root) == before


def test_an_exception_handler_can_save(cloud, fs, root):
    earlier = fs.open(f"{root}/earlier", "w")

    class SaveOnError:
        def __enter__(self):
            pass

        def __exit__(self, *_):
            with fs.open(f"{root}/exit", "w") as file:
                file.write("2")

    try:
        with SaveOnError():
            raise KeyboardInterrupt
    except KeyboardInterrupt:
        earlier.write("1")
        earlier.close()
    assert cloud.stored(root) == {"earlier": b"1", "exit": b"2"}


@pytest.mark.parametrize("end", ["exception", "collected", "transaction", "refused part"])
def test_an_unfinished_upload_leaves_nothing(cloud, fs, root, end):
    def begin():
        file = fs.open(f"{root}/a", "wb", block_size=PART)
        file.write(LARGE[: PART + 1])
        assert len(cloud.uploads()) == 1
        return file

    if end == "exception":
        with pytest.raises(ZeroDivisionError), begin():
            raise ZeroDivisionError
    elif end == "collected":
        files = [begin()]
        with pytest.warns(RuntimeWarning, match="never closed"):
            files.clear()
    elif end == "transaction":
        with pytest.raises(ZeroDivisionError), fs.transaction:
            begin().close()
            fs.pipe(f"{root}/b", b"1")
            raise ZeroDivisionError
    else:
        refused = {"status": {"code": 403, "body": "<Error><Code>AccessDenied</Code></Error>"}}
        cloud.proxy.faults({"match": {"method": "PUT", "path_contains": "partNumber=1"}, "action": refused})
        assert number_of(begin().close) == errno.EACCES
    assert cloud.stored(root) == {} and cloud.uploads() == []


def test_a_transaction_publishes_at_its_end(cloud, fs, root):
    files = {"small": b"1", "large": LARGE[: 2 * MIB]}
    with fs.transaction:
        fs.pipe({f"{root}/{name}": body for name, body in files.items()})
        assert cloud.stored(root) == {}
    assert cloud.stored(root) == files


@pytest.mark.parametrize("size", [1, PART + 1])
def test_one_of_two_exclusive_writers_wins(cloud, fs, root, size):
    first, second = (fs.open(f"{root}/a", "xb", block_size=PART) for _ in range(2))
    first.write(b"first")
    second.write(LARGE[:size])
    first.close()
    assert number_of(second.close) == errno.EEXIST and cloud.stored(root) == {"a": b"first"}


@pytest.mark.parametrize("mount", ["lake", "disk"])
def test_an_append_loses_no_other_write(cloud, fs, mount):
    name = f"{cloud.directory(mount)}/log"
    with fs.open(name, "a", encoding="utf-8") as file:
        file.write("ü\n")
    first, second = fs.open(name, "a"), fs.open(name, "a")
    first.write("first\n")
    second.write("second\n")
    first.close()
    assert number_of(second.close) == errno.ESTALE
    assert fs.read_text(name, encoding="utf-8") == "ü\nfirst\n"
    fs.rm(fs._parent(name), recursive=True)


def test_a_large_copy_goes_in_parts_on_the_server(cloud, fs, root, requests, monkeypatch):
    monkeypatch.setattr("larder._fsspec_changes.COPY_SIZE_MAX", PART)
    monkeypatch.setattr("larder._fsspec_upload._COPY_PART_SIZE", 2 * PART)
    cloud.s3.put_object(Bucket=cloud.bucket, Key=f"{root[5:]}/a", Body=LARGE, Metadata={"by": "me"})
    fs.mv(f"{root}/a", f"{root}/b")
    assert cloud.stored(root) == {"b": LARGE} and sum(len(it.body) for it in requests) < 1000
    stored = cloud.s3.head_object(Bucket=cloud.bucket, Key=f"{root[5:]}/b")
    assert stored["Metadata"] == {"by": "me"} and stored["ETag"].endswith('-2"')


@pytest.mark.parametrize("mount", ["lake", "disk"])
def test_a_move_removes_only_what_it_copied(cloud, fs, monkeypatch, mount):
    root = cloud.directory(mount)
    fs.pipe({f"{root}/d/a": b"a", f"{root}/d/b": b"b"})
    objects = sys.modules["larder._fsspec_objects"]
    copy = objects.copy

    def copy_and_interfere(transport, source, target):
        copy(transport, source, target)
        if target.endswith("/a"):
            fs.pipe({f"{root}/d/a": b"changed", f"{root}/d/new": b"new"})

    monkeypatch.setattr(objects, "copy", copy_and_interfere)
    assert number_of(fs.mv, f"{root}/d", f"{root}/e") == errno.ESTALE
    expected = {"d/a": b"changed", "d/new": b"new", "e/a": b"a", "e/b": b"b"}
    assert fs.cat(root, recursive=True) == {f"{root}/{name}": it for name, it in expected.items()}
    fs.rm(root, recursive=True)


def test_a_move_sees_a_change_made_at_the_store(cloud, fs, root):
    fs.pipe(f"{root}/a", b"old")
    assert fs.cat(f"{root}/a") == b"old"
    cloud.put(f"{root}/a", b"newer")
    fs.mv(f"{root}/a", f"{root}/b")
    assert cloud.stored(root) == {"b": b"newer"}


def test_a_move_that_would_lose_a_file_is_refused(cloud, fs, root):
    files = {"d/a": b"1", "e/a": b"2"}
    fs.pipe({f"{root}/{name}": body for name, body in files.items()})
    first, second = f"{root}/d/a", f"{root}/e/a"
    fs.mv(first, f"larder://{first}")
    fs.mv(first, f"{root}/d/")
    fs.mv(f"{root}/d", root)
    for source, target in [(f"{root}/d", f"{root}/d/sub"), ([first, second], [second, first]),
                           ([first, second], f"{root}/f"), (first, first.replace("lake", "alias"))]:
        assert number_of(fs.mv, source, target) == errno.EINVAL
    assert number_of(fs.mv, first, "frozen/x") == errno.EACCES
    assert number_of(fs.mv, f"{root}/missing", f"{root}/x") == errno.ENOENT
    assert cloud.stored(root) == files


def test_a_removal_reports_what_it_left(cloud, fs, root):
    names = [f"{root}/{at}" for at in range(rounds(5, 1100))] + [f"{root}/kept/a", f"{root}/kept/b"]
    fs.pipe(dict.fromkeys([*names, f"{root}2/a"], b"1"))
    limited = with_key(cloud, "cleaner", [allow("*"), deny("s3:DeleteObject", f"{root}/kept/*")])
    with pytest.raises(PermissionError, match="failed to remove 2 of") as raised:
        limited.rm(root, recursive=True)
    assert sorted(pickle.loads(pickle.dumps(raised.value)).failures) == names[-2:]
    assert list(cloud.stored(root)) == ["kept/a", "kept/b"] and fs.exists(f"{root}2/a")
    with pytest.raises(ValueError, match="root"):
        fs.rm("larder://", recursive=True)


def test_a_key_that_may_not_list_reads_and_writes(cloud, root):
    limited = with_key(cloud, "blind", [allow(["s3:GetObject", "s3:PutObject"], f"{root}/*")])
    with fsspec.open(f"larder://{root}/d/a", "wb", **limited.storage_options) as file:
        file.write(b"1")
    assert limited.cat(f"{root}/d/a") == limited.open(f"{root}/d/a").read() == b"1"
    assert number_of(limited.ls, root) == number_of(limited.exists, "lake/other") == errno.EACCES


CHILDREN = """
import multiprocessing, os, sys, threading, fsspec

def work(fs, reader, name):
    fs.pipe(name, reader.read(3))

def save_late(fs, name):
    threading.main_thread().join()
    fs.pipe_file(name, bytes(6 << 20), block_size=5 << 20)

if __name__ == "__main__":
    root, *methods = sys.argv[1:]
    fs = fsspec.filesystem("larder")
    fs.pipe(f"{root}/source", bytes(1 << 20) + b"end")
    reader = fs.open(f"{root}/source")
    reader.seek(1 << 20)
    writer, forgotten = (fs.open(f"{root}/{it}", "wb", block_size=5 << 20) for it in ("kept", "lost"))
    writer.write(bytes(6 << 20))
    forgotten.write(bytes(6 << 20))
    for method in methods:
        child = multiprocessing.get_context(method).Process(target=work, args=(fs, reader, f"{root}/{method}"))
        child.start()
        child.join()
    if os.fork() == 0:
        sys.exit()
    os.wait()
    writer.close()
    threading.Thread(target=save_late, args=(fs, f"{root}/late")).start()
"""


def test_child_processes_and_the_exit(cloud, fs, root, package_path, tmp_path):
    """A child must not abort its parent's upload, and the exit must abort and name a forgotten one."""
    (tmp_path / "children.py").write_text(CHILDREN)
    methods = multiprocessing.get_all_start_methods()
    environment = {**clean_environment(), "PYTHONPATH": package_path, "LARDER_STATE": cloud.larder.state}
    command = [sys.executable, tmp_path / "children.py", root, *methods]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    assert done.stderr.count("RuntimeWarning:") == 1 and f"/{root}/lost was never closed" in done.stderr
    stored = cloud.stored(root)
    del stored["source"]
    assert stored == {**dict.fromkeys(methods, b"end"), **dict.fromkeys(["kept", "late"], bytes(6 * MIB))}


@pytest.mark.parametrize("cache", ["simplecache", "filecache", "blockcache"])
def test_chained_urls(cloud, fs, root, tmp_path, cache):
    fs.pipe(f"{root}/a", LARGE[:MIB])
    options = {"larder": cloud.options, cache: {"cache_storage": str(tmp_path)}}
    with fsspec.open(f"{cache}::larder://{root}/a", **options) as file:
        assert file.read() == LARGE[:MIB]
    mapper = fs.get_mapper(root)
    mapper["d/b"] = b"1"
    del mapper["a"]
    assert dict(mapper) == {"d/b": b"1"} and mapper.get("d") is None
