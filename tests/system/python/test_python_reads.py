# SPDX-License-Identifier: Apache-2.0
"""Batch reads from Python: their results, and how they survive processes, threads and faults."""

import concurrent.futures
import multiprocessing
import os
import pathlib
import pickle
import random
import signal
import socket
import threading

import numpy
import pytest
from support.harness import FULL, ROOT, WAIT_S, free_port, until
from support.named_keys import allow, give
from support.python_nodes import (
    Relay,
    keys_of,
    node_over_directory,
    run_script,
    samples,
    write_files,
)
from support.relay import Relay as StoreRelay
from support.relay import error as refusal

SIZES = [0, 1, 31, 32, 4096, 65_537, 300_000, (2 << 20) - 40, 5 << 20]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with node_over_directory(tmp_path_factory.mktemp("node")) as node:
        node.small = write_files(node.store, samples("small", 40, 50_000))
        node.sized = write_files(node.store, {f"é +%/{size}": os.urandom(size) for size in SIZES})
        node.start()
        yield node


@pytest.fixture
def lake(package, node):
    with package.Client(state=node.state) as client:
        yield client


def upload(origin, bucket, files):
    for key, content in files.items():
        origin.s3.put_object(Bucket=bucket, Key=key, Body=content)
    return {f"/lake/{key}": content for key, content in files.items()}


def reads_all(client, files):
    return [bytes(it) for it in client.read_many(files)] == list(files.values())


def test_ranges_are_those_of_a_slice(lake, node):
    numbers, entries, expected = random.Random(1), [], []
    for _ in range(150):
        path, content = numbers.choice(list(node.sized.items()))
        offset = numbers.choice([0, len(content), numbers.randrange(len(content) + 9)])
        length = numbers.choice([0, 1, numbers.randrange(400_000)])
        entry, part = numbers.choice(
            [
                (path, content),
                (pathlib.PurePath(path[1:]), content),
                (
                    (f"larder:/{path}", numpy.int64(offset), length),
                    content[offset : offset + length],
                ),
                ((path, offset, None), content[offset:]),
                ((path, -length - 1, None), content[-length - 1 :]),
            ]
        )
        entries.append(entry)
        expected.append(part)
    for _ in ["cold", "warm"]:
        views = lake.read_many(iter(entries))
        assert all(type(view) is memoryview for view in views)
        assert [at for at, view in enumerate(views) if bytes(view) != expected[at]] == []
    assert lake.read_many([]) == []


def test_a_buffer_is_reused_only_when_nothing_views_it(lake, node):
    first, *others = node.small
    kept = [numpy.frombuffer(lake.read(first), numpy.uint8), lake.read(first)[10:]]
    buffers = {id(lake.read(path).obj) for path in others}
    assert len(buffers) == len(lake._buffers._buffers) - len(kept) == 1
    assert [bytes(it) for it in kept] == [node.small[first], node.small[first][10:]]


def test_a_batch_beyond_the_limits_is_split(lake, node):
    path, content = min(node.small.items())
    views = lake.read_many((path, at, 1) for at in range(10_050))
    assert b"".join(views) == content[:10_050]
    # These are more than 4 MiB of JSON.
    long = "/pond/" + "\x01" * 1000
    *errors, last = lake.read_many([long] * 750 + [path], errors="return")
    assert last == content and {type(it) for it in errors} == {FileNotFoundError}


def test_a_failed_entry_is_a_builtin_exception(package, node):
    access_key, secret_key = give(
        node, "ana", [allow("s3:*", "lake/small/*"), allow("s3:ListBucket")]
    ).values()
    lake = package.Client(node.url, access_key=access_key, secret_key=secret_key)
    paths = ["/lake/small/none", min(node.sized), min(node.small)]
    missing, denied, content = lake.read_many(paths, errors="return")
    assert content == node.small[paths[2]]
    for error, kind, path in zip([missing, denied], [FileNotFoundError, PermissionError], paths):
        copy = pickle.loads(pickle.dumps(error))
        assert (type(copy), copy.filename, str(copy)) == (kind, path, str(error))
    with pytest.raises(FileNotFoundError, match="small/none"):
        lake.read_many(paths)
    assert reads_all(lake, node.small)
    with pytest.warns(RuntimeWarning, match="AccessDenied"):
        lake.prefetch(paths)


def test_bad_arguments_are_refused(lake):
    for entries, kind in [
        ("/lake/a", TypeError),
        ([b"/lake/a"], TypeError),
        ([None], TypeError),
        ([("/lake/a", 0.5, 1)], TypeError),
        ([("/lake/a", 0)], ValueError),
        ([("/lake/a", 0, -1)], ValueError),
        ([("/lake/a", 1 << 70, 1)], ValueError),
        (["/lake/\udc80"], ValueError),
        (["/lake/" + "a" * (5 << 20)], ValueError),
    ]:
        with pytest.raises(kind):
            lake.read_many(entries)
    with pytest.raises(ValueError, match="errors must be"):
        lake.read_many([], errors="ignore")


def test_prefetched_files_are_fetched_once(package, larder, proxy, origin, bucket):
    files = upload(origin, bucket, samples("a", 10, 1000))
    lake = package.Client(state=larder.state)
    proxy.reset()
    lake.prefetch(files)
    until(lambda: proxy.requests() >= len(files))
    assert reads_all(lake, files) and proxy.requests() == len(files)


def test_threads_and_forked_children_share_a_client(lake, node):
    stop = threading.Event()

    def keep_reading():
        while not stop.is_set():
            assert reads_all(lake, node.small)

    with concurrent.futures.ThreadPoolExecutor() as pool:
        readers = [pool.submit(keep_reading) for _ in range(3)]
        try:
            for _ in range(8):
                child = multiprocessing.get_context("fork").Process(
                    target=lambda: os._exit(0 if reads_all(lake, node.small) else 1), daemon=True
                )
                child.start()
                child.join(WAIT_S)
                assert child.exitcode == 0
        finally:
            stop.set()
        for reader in readers:
            reader.result()


def test_a_child_never_uses_the_connection_of_its_parent(package, node):
    with Relay(node) as relay:
        lake = package.Client(relay.url, **keys_of(node))
        assert reads_all(lake, node.small)
        child = multiprocessing.get_context("fork").Process(
            target=reads_all, args=(lake, node.small)
        )
        child.start()
        child.join(WAIT_S)
        assert child.exitcode == 0 and len(relay.connections) == 2
        assert reads_all(lake, node.small) and len(relay.connections) == 2


def test_a_client_is_sent_to_spawned_processes(package_path, node):
    script = """if True:
        import larder, multiprocessing
        client = larder.Client()
        client.read("/lake/small/0000")
        dataset = larder.Dataset("/lake/small", client=client, transform=len)
        for method in ["spawn", "forkserver"]:
            with multiprocessing.get_context(method).Pool(1) as pool:
                print(*pool.map(dataset.__getitem__, [1, 2]))
    """
    printed = run_script(package_path, "-c", script, LARDER_STATE=node.state)
    assert printed == "50001 50002\n" * 2


def test_an_interrupted_reply_does_not_reach_the_next_call(package, node):
    with Relay(node, limit=200_000, stalls=True) as relay:
        lake, main = package.Client(relay.url, **keys_of(node)), threading.get_ident()
        interrupt = lambda: relay.stalled.wait(WAIT_S) and signal.pthread_kill(main, signal.SIGINT)
        previous = signal.signal(signal.SIGINT, signal.default_int_handler)
        with pytest.raises(KeyboardInterrupt):
            threading.Thread(target=interrupt).start()
            lake.read_many(node.small)
        signal.signal(signal.SIGINT, previous)
        relay.limit, relay.stalls = None, False
        assert reads_all(lake, dict(reversed(node.small.items())))


def test_a_batch_that_is_cut_off_resumes(package, node):
    with Relay(node, limit=400_000) as relay:
        assert reads_all(package.Client(relay.url, **keys_of(node)), node.small)
        assert len(relay.connections) > 4 and relay.sent.count(min(node.small).encode()) == 1
        with pytest.raises((ConnectionError, TimeoutError), match=str(5 << 20)):
            package.Client(relay.url, **keys_of(node), timeout=0.3).read(
                max(node.sized, key=lambda it: len(node.sized[it]))
            )


@pytest.mark.parametrize("limit", [3, 12, 20, 60])
def test_a_reply_that_is_cut_in_its_head_is_requested_again(package, node, limit):
    with Relay(node) as relay, concurrent.futures.ThreadPoolExecutor() as pool:
        lake = package.Client(relay.url, **keys_of(node))
        assert reads_all(lake, node.small)
        lake.close()
        relay.limit = limit
        reading = pool.submit(reads_all, lake, node.small)
        until(lambda: len(relay.connections) > 2 or reading.done())
        relay.limit = None
        assert reading.result()


def test_a_port_that_nobody_serves_is_left_before_the_timeout(package, node):
    """A keeper holds the port of a dead node. The call would otherwise outlast the test."""
    with socket.create_server(("127.0.0.1", 0)) as held:
        endpoints = [f"127.0.0.1:{held.getsockname()[1]}", node.url]
        assert reads_all(package.Client(endpoints, **keys_of(node), timeout=3600), node.small)


def test_an_outage_of_the_store_is_waited_out(package, minio, larder_on):
    minio.s3.put_object(Bucket=(bucket := minio.bucket()), Key="a", Body=b"a")
    with StoreRelay(minio) as store:
        (larder := larder_on(store, {"lake": f"s3://{bucket}"})).start()
        # More than the attempts of three requests to the node.
        faults = [refusal(500, "InternalError")] * 16
        store.intercept = lambda it: it.key == "a" and faults and faults.pop()
        assert package.Client(state=larder.state).read("/lake/a") == b"a" and not faults


def test_a_silent_node_is_left_for_another_or_times_out(package, node):
    with Relay(node, limit=200_000, stalls=True) as relay:
        endpoints = [f"127.0.0.1:{free_port()}", relay.url, node.url]
        lake = package.Client(endpoints, **keys_of(node), timeout=3)
        assert reads_all(lake, node.small) and reads_all(lake, node.small)
        assert len(relay.connections) == 1
        relay.limit = 0
        with pytest.raises(TimeoutError, match=relay.url):
            package.Client(relay.url, **keys_of(node), timeout=0.2).read_many(node.small)


def test_a_throttled_key_gets_everything(package, node):
    access_key, secret_key = give(
        node, "slow", [allow("s3:*")], "--requests-per-second", "25"
    ).values()
    assert reads_all(
        package.Client(node.url, access_key=access_key, secret_key=secret_key), node.small
    )


def test_a_restart_of_a_lone_node_is_ridden_out(package, tmp_path):
    with node_over_directory(tmp_path) as node, concurrent.futures.ThreadPoolExecutor() as pool:
        files = write_files(node.store, samples("a", 5, 1000))
        node.start()
        lake, impatient = (package.Client(state=node.state, timeout=it) for it in (60, 0.2))
        assert reads_all(lake, files)
        node.kill()
        waiting = pool.submit(reads_all, lake, files)
        # The store could be read, but that would hide the outage.
        with pytest.raises(ConnectionError, match="/lake/a/0000"):
            impatient.read_many(files)
        node.start()  # on other ports
        assert waiting.result()


def test_a_batch_continues_on_another_node_when_its_node_is_killed(
    package, make_cluster, origin, bucket
):
    files = upload(origin, bucket, samples("a", 24, 100_000))
    first, second = make_cluster(2).nodes
    with (
        Relay(first, limit=500_000, stalls=True) as relay,
        concurrent.futures.ThreadPoolExecutor() as pool,
    ):
        reading = pool.submit(
            reads_all, package.Client([relay.url, second.url], state=first.state), files
        )
        assert relay.stalled.wait(WAIT_S)
        first.kill()
        relay.__exit__()
        assert reading.result()
    assert reads_all(package.Client([first.url, second.url], state=first.state), files)


@FULL
def test_a_store_that_is_down_fails_its_entries(package, larder, proxy, origin, bucket):
    for key in "ab":
        origin.s3.put_object(Bucket=bucket, Key=key, Body=key.encode())
    lake = package.Client(state=larder.state, timeout=20)
    lake.read("/lake/a")
    proxy.faults({"match": {}, "action": "drop"})
    cold, warm = lake.read_many(["/lake/b", "/lake/a"], errors="return")
    assert type(cold) is ConnectionError and cold.filename == "/lake/b" and warm == b"a"


@FULL
def test_a_node_of_an_older_release_is_named_and_skipped(package, node, tmp_path):
    if not (binary := ROOT / ".tools" / "larder-93d1f48").exists():
        pytest.skip("./check --full builds the older release")
    config = f'[s3]\ncredentials_files = ["{node.state}/credentials"]\n'
    with node_over_directory(tmp_path, binary=binary, config=config) as older:
        older.start()
        with pytest.raises(ConnectionError, match="older release.*upgrade"):
            package.Client(state=older.state).read("/lake/a")
        assert reads_all(package.Client([older.url, node.url], **keys_of(node)), node.small)
