# SPDX-License-Identifier: Apache-2.0
"""`link` on an object store is an atomic create, by which table formats commit."""

import concurrent.futures
import contextlib
import errno
import http.client
import json
import os
import subprocess
import sys
import threading

import pytest
from support.harness import FULL, ROOT, WAIT_S, Proxy, call, clean_environment, rounds
from support.named_keys import allow, give
from support.nodes import until
from support.stores import serving
from support.table_site import Site


@pytest.fixture
def site(minio, larder_on, tmp_path):
    made = Site(minio, larder_on, tmp_path)
    yield made
    made.proxy.stop()


def refusal(call, *arguments):
    with pytest.raises(OSError) as caught:
        call(*arguments)
    return errno.errorcode[caught.value.errno]


def test_a_link_is_a_copy_under_a_name_that_nobody_has_taken(site):
    lake = site.node().fuse / "lake"
    content = os.urandom(3 << 20)
    (lake / "temporary").write_bytes(content)
    (lake / "temporary").chmod(0o640)
    os.link(lake / "temporary", lake / "1.json")
    assert site.content("1.json") == content and site.head("1.json")["ContentType"] == "application/json"
    first, second = (lake / "temporary").stat(), (lake / "1.json").stat()
    assert (first.st_mode, first.st_mtime_ns) == (second.st_mode, second.st_mtime_ns)
    os.listdir(lake)
    site.put("same", content)
    assert refusal(os.link, lake / "temporary", lake / "same") == "EEXIST", "equal content is not our own link"
    os.listdir(lake)
    site.put("directory/file", b"theirs")
    assert refusal(os.link, lake / "temporary", lake / "directory") == "EEXIST"
    (lake / "temporary").write_text("changed")
    assert (lake / "1.json").read_bytes() == content
    (lake / "symbolic").symlink_to("1.json")
    os.link(lake / "symbolic", lake / "twin", follow_symlinks=False)
    assert os.readlink(lake / "twin") == "1.json"


@pytest.mark.parametrize("name", ["minio", *(pytest.param(it, marks=FULL) for it in ["gateway", "seaweedfs", "garage"])])
@pytest.mark.parametrize("size", [0, *(pytest.param(it, marks=FULL) for it in [2 << 20, 65 << 20])])
def test_one_of_two_machines_wins(request, larder_on, tmp_path, name, size):
    site = Site(request.getfixturevalue(name), larder_on, tmp_path)
    site.proxy.stop()
    lakes = [site.node(it, endpoint=site.server.url).fuse / "lake" for it in "ab"]
    for at, lake in enumerate(lakes):
        (lake / f"from-{at}").write_bytes(bytes([at]) * (size + 1))

    def link(at, target):
        try:
            os.link(lakes[at] / f"from-{at}", lakes[at] / target)
        except OSError as error:
            return errno.errorcode[error.errno]
        return "won"

    with concurrent.futures.ThreadPoolExecutor(2) as pool:
        for target in map(str, range(2 if size else 10)):
            outcomes = list(pool.map(link, [0, 1], [target] * 2))
            if name == "garage" or (name != "minio" and "EPERM" in outcomes):
                assert outcomes == ["EPERM"] * 2 and not site.keys(target)
            else:
                assert sorted(outcomes) == ["EEXIST", "won"]
                assert site.content(target) == bytes([outcomes.index("won")]) * (size + 1)


def test_writes_to_an_open_file_reach_its_link(site):
    larder = site.node()
    lake = larder.fuse / "lake"
    # In a process of its own, because a server that inherited the descriptor could not start.
    script = """if True:
        import os, sys
        with open("temporary", "xb", buffering=0) as file:
            file.write(b"one")
            os.link("temporary", "kept")
            os.link("temporary", "replaced")
            os.unlink("temporary")
            print(flush=True)
            sys.stdin.read()
            file.write(b" two")"""
    with subprocess.Popen([sys.executable, "-Ic", script], cwd=lake, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as writer:
        writer.stdout.readline()
        assert site.stored() == {"kept": b"one", "replaced": b"one"}
        site.put("replaced", b"theirs")
        larder.crash()
        larder.start()
    assert writer.returncode == 0
    assert site.stored() == {"kept": b"one two", "replaced": b"theirs"}
    assert (lake / "kept").read_bytes() == b"one two"


def test_a_file_that_has_only_its_link_left_can_be_written(either):
    lake = either.fuse / "lake"
    with open(lake / "temporary", "xb", buffering=0) as file:
        file.write(b"one")
        os.link(lake / "temporary", lake / "kept")
        assert refusal(os.link, lake / "temporary", lake / "kept") == "EEXIST"
        os.unlink(lake / "temporary")
        file.write(b" two")
    assert either.s3.get_object(Bucket="lake", Key="kept")["Body"].read() == (lake / "kept").read_bytes() == b"one two"


def test_two_machines_never_share_a_staging_name(site):
    one, other = (site.node(it).fuse / "lake" for it in "ab")
    os.listdir(other)
    with open(one / "1.json#1", "x") as file:
        assert refusal(open, other / "1.json#1", "x") == "EEXIST"
        file.write("mine")
        file.flush()
        os.rename(one / "1.json#1", one / "1.json")
        assert site.stored() == {"1.json": b"mine"}, "the data is renamed, not the placeholder"
    assert site.stored() == {"1.json": b"mine"}


@contextlib.contextmanager
def forwarding(server, after_put=lambda _: None, before=lambda _: None):
    """A proxy that lets `after_put(path)` replace the status of a PUT that the store has applied,
    and `before(request)` return a status instead of the store."""
    def answer(request):
        if status := before(request):
            return status, {}, b""
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", server.port, timeout=WAIT_S)) as connection:
            connection.request(request.command, request.path, request.body, dict(request.headers))
            reply = connection.getresponse()
            headers = {name.lower(): value for name, value in reply.getheaders() if name != "Transfer-Encoding"}
            body = reply.read()
        status = request.command == "PUT" and reply.status == 200 and after_put(request.path)
        return (status, {}, b"") if status else (reply.status, headers, body)

    with serving(answer) as url:
        yield url


def test_a_link_whose_response_is_lost_succeeds(site):
    applied, killed = threading.Event(), threading.Event()

    def after_put(path):
        if path.endswith("/killed"):
            applied.set()
            killed.wait(WAIT_S)
        return path.endswith("/lost") and 500

    with forwarding(site.server, after_put) as url:
        larder = site.node(endpoint=url)
        lake = larder.fuse / "lake"
        (lake / "source").write_text("mine")
        os.link(lake / "source", lake / "lost")
        with subprocess.Popen(["ln", lake / "source", lake / "killed"]) as program:
            assert applied.wait(WAIT_S)
            larder.crash()
            killed.set()
            larder.start()
        assert program.returncode == 0
    assert site.stored() == dict.fromkeys(["source", "lost", "killed"], b"mine")


def test_writes_follow_a_renamed_link(site):
    lake = site.node().fuse / "lake"
    (lake / "d").mkdir()
    with open(lake / "temporary", "xb", buffering=0) as file:
        for name in ["a", "d/b", "dd"]:
            os.link(lake / "temporary", lake / name)
        os.unlink(lake / "temporary")
        os.rename(lake / "a", lake / "renamed")
        file.write(b"one")
        os.fsync(file.fileno())
        assert site.content("renamed") == b"one"
        os.rename(lake / "d", lake / "moved")
        file.write(b" two")
    assert [site.content(it) for it in ["renamed", "moved/b", "dd"]] == [b"one two"] * 3
    assert not site.keys("a") and not site.keys("d/")


def test_a_write_that_its_link_refuses_fails(site):
    denied = []
    with forwarding(site.server, before=lambda it: it.command == "PUT" and it.path in denied and 403) as url:
        lake = site.node(endpoint=url).fuse / "lake"
        with open(lake / "temporary", "xb", buffering=0) as file:
            os.link(lake / "temporary", lake / "a")
            os.unlink(lake / "temporary")
            denied.append(f"/{site.bucket}/a")
            file.write(b"data")
            assert refusal(os.fsync, file.fileno()) == "EACCES"
            denied.clear()
    assert site.stored() == {"a": b"data"}


def test_writes_never_reach_another_file_with_the_name_of_a_link(site):
    def replace(request):
        if request.command == "PUT" and request.path.endswith("/raced") and request.body:
            site.put("raced", b"theirs")

    with forwarding(site.server, before=replace) as url:
        lake = site.node(endpoint=url).fuse / "lake"
        with open(lake / "temporary", "xb", buffering=0) as file:
            for name in ["lock", "raced"]:
                os.link(lake / "temporary", lake / name)
            site.put("lock", b"")
            file.write(b"mine")
    assert site.stored() == {"temporary": b"mine", "lock": b"", "raced": b"theirs"}


def test_a_link_fails_if_a_directory_cannot_be_ruled_out(site):
    is_failing = threading.Event()
    with forwarding(site.server, before=lambda it: is_failing.is_set() and "prefix=taken%2F" in it.path and 400) as url:
        lake = site.node(endpoint=url).fuse / "lake"
        (lake / "source").write_text("mine")
        os.listdir(lake)
        site.put("taken/file", b"theirs")
        is_failing.set()
        refusal(os.link, lake / "source", lake / "taken")
    assert site.keys() == ["source", "taken/file"]


def test_a_staging_name_is_reserved_despite_errors(site):
    refused, lost = [500], [500]

    def once(statuses, path, name):
        return name in path and statuses and statuses.pop()

    with forwarding(site.server, lambda path: once(lost, path, "/lost"),
                    lambda it: it.command == "PUT" and once(refused, it.path, "/refused")) as url:
        lake = site.node(endpoint=url).fuse / "lake"
        with open(lake / "refused.json#1", "x"), open(lake / "lost.json#1", "x"):
            assert site.keys() == ["lost.json#1", "refused.json#1"] and not refused + lost


def test_no_placeholder_for_ordinary_names_or_after_a_kill(site):
    lake = site.node().fuse / "lake"
    for name in ["Track #1", "issue#12", "Vol.2#1", "Mr. X #1", "page.html#20240101"]:
        with open(lake / name, "x"):
            assert not site.keys(name)
    script = "import sys; file = open('1.json#1', 'xb', buffering=0); file.write(b'part'); print(flush=True); sys.stdin.read()"
    with subprocess.Popen([sys.executable, "-Ic", script], cwd=lake, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as writer:
        writer.stdout.readline()
        assert site.content("1.json#1") == b""
        writer.kill()
        writer.wait()
    until(lambda: not site.keys("1.json#1"))


def test_a_link_needs_to_read_its_source_and_write_its_target(site):
    for key in ["drop/stored", "read/stored", "own/stored"]:
        site.put(key, b"x")
    larder = site.node(settings='[fuse]\nkey = "red"\n')
    give(larder, "red", [allow("s3:ListBucket", "lake"), allow("s3:*", "lake/own/*"),
                         allow("s3:PutObject", "lake/drop/*"), allow("s3:GetObject", "lake/read/*")])
    lake = larder.fuse / "lake"
    with open(lake / "drop/open", "wb"):
        for source, target in [("drop/stored", "own/a"), ("drop/open", "own/b"), ("own/stored", "read/c")]:
            assert refusal(os.link, lake / source, lake / target) == "EACCES"
    os.link(lake / "read/stored", lake / "drop/d")
    assert site.keys() == ["drop/d", "drop/open", "drop/stored", "own/stored", "read/stored"]


def test_programs_that_link(site):
    script = """mkdir tree; echo a >tree/a; ln tree/a tree/b; tar -cf tree.tar tree; cd mnt/lake
        tar -xf ../../tree.tar; rsync -aH ../../tree/ synced; cp -al tree linked
        rsync -a --link-dest=../synced ../../tree/ next; ln -f tree/a next/b; cat {tree,synced,linked,next}/{a,b}
        git init -q --template= one; cp tree/a one; git -C one add a
        git -C one -c user.name=n -c user.email=n@example.org commit -qm first
        git clone -q --template= one two; git -C two fsck; cat two/a"""
    site.node()
    output = subprocess.check_output(["bash", "-ec", script], cwd=site.directory, env=clean_environment())
    assert output == b"a\n" * 9


def list_file_as_prefix(site, writer):
    """MinIO does that while it removes an object."""
    for key in "file", "directory/file":
        writer.s3.put_object(Bucket="lake", Key=key, Body=b"x")
    prefixes = "".join(f"<CommonPrefixes><Prefix>{it}/</Prefix></CommonPrefixes>" for it in ("directory", "file"))
    body = f"<ListBucketResult><IsTruncated>false</IsTruncated>{prefixes}</ListBucketResult>"
    site.proxy.faults({"match": {"path_contains": "delimiter="}, "action": {"status": {"code": 200, "body": body}}})


@pytest.mark.parametrize("is_cluster", [False, pytest.param(True, marks=FULL)])
def test_an_object_that_the_store_lists_as_a_prefix_is_no_directory(site, is_cluster):
    nodes = site.cluster() if is_cluster else [site.node()]
    assert os.listdir(nodes[-1].fuse / "lake") == []
    list_file_as_prefix(site, nodes[0])
    assert os.listdir(nodes[-1].fuse / "lake") == ["directory"]
    assert nodes[-1].s3.list_objects_v2(Bucket="lake", Delimiter="/")["CommonPrefixes"] == [{"Prefix": "directory/"}]


@FULL
def test_an_object_that_is_removed_while_listed_as_a_prefix_is_no_directory(site, tmp_path):
    slow = Proxy(site.proxy.url, tmp_path / "slow.log")
    with contextlib.ExitStack() as stack, concurrent.futures.ThreadPoolExecutor() as pool:
        stack.callback(slow.stop)
        node = site.node(endpoint=slow.url)
        list_file_as_prefix(site, node)
        slow.faults({"match": {"path_contains": "delimiter=", "times": 1}, "action": {"stall_after": {"bytes": 1, "ms": 1000}}})
        listing = pool.submit(node.s3.list_objects_v2, Bucket="lake", Delimiter="/")
        until(lambda: json.loads(call(f"{slow.control}/faults"))[0]["fired"])
        node.s3.delete_object(Bucket="lake", Key="file")
        assert listing.result()["CommonPrefixes"] == [{"Prefix": "directory/"}]


@pytest.mark.parametrize(("kind", "is_cluster"), [
    ("delta", False), *(pytest.param(*it, marks=FULL) for it in [("delta", True), ("lance", False), ("lance", True)]),
])
def test_concurrent_writers_lose_no_commit(site, kind, is_cluster):
    python = ROOT / ".tools/torch/bin/python" if kind == "lance" else sys.executable
    nodes = site.cluster() if is_cluster else [site.node(it) for it in "ab"]

    def append(node, first, count):
        command = [python, ROOT / "tests/system/programs/commit_by_link.py", kind, node.fuse / "lake/t", str(first), str(count)]
        return json.loads(subprocess.check_output(command, env=clean_environment(), timeout=8 * WAIT_S))

    append(nodes[0], 0, 1)
    writers, commits = nodes * rounds(1, 2), rounds(5, 8)
    with concurrent.futures.ThreadPoolExecutor(len(writers)) as pool:
        firsts = range(1, 1 + len(writers) * commits, commits)
        list(pool.map(append, writers, firsts, [commits] * len(writers)))
    assert append(site.node("reader"), 0, 0) == list(range(1 + len(writers) * commits))
    assert "#" not in "".join(site.keys()), "no staging file is left"
