# SPDX-License-Identifier: Apache-2.0
"""Three nodes on MinIO, used over S3 and on the mount while they are killed, frozen and cut off.

`LARDER_TEST_HISTORIES=100` records that many histories of half a minute each. With
`LARDER_TEST_HISTORY_NODES=5`, the nodes register their interests instead of telling all.
"""

import collections
import concurrent.futures
import functools
import multiprocessing
import os
import random
import signal
import time

import pytest
from histories import ABSENT, Event, Fault, History
from history_clients import Clients
from machines import Machines
from nodes import others, until
from servers import Minio
from stores import mount

FRESHNESS_S = {"lake": 60, "quick": 2}
CALM_S, FAULTY_S = 8, 22
HISTORIES = int(os.environ.get("LARDER_TEST_HISTORIES", "1"))
NODES = int(os.environ.get("LARDER_TEST_HISTORY_NODES", "3"))


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """The machines, the store and the nodes."""
    mounts = mount("s3://lake", shared=True, writable=True)
    mounts += mount("s3://quick", "quick", shared=True, writable=True, freshness=f"{FRESHNESS_S['quick']}s")
    with Machines(NODES) as machines:
        store = Minio(tmp_path_factory.mktemp("minio"), machines.bridge_address)
        try:
            for bucket in FRESHNESS_S:
                store.s3.create_bucket(Bucket=bucket)
            environment = {"AWS_ENDPOINT_URL": store.url, **store.environment()}
            with machines.cluster(tmp_path_factory.mktemp("nodes"), mounts, environment, has_fuse=True) as nodes:
                yield machines, store, nodes
        finally:
            store.stop()


def inject(kind, pair, machines, nodes, seconds):
    one, other = pair
    if kind == "crash":
        nodes[one].crash()
        nodes[one].start()
    elif kind == "freeze":
        nodes[one].process.send_signal(signal.SIGSTOP)
        time.sleep(seconds)
        nodes[one].process.send_signal(signal.SIGCONT)
    else:
        machines.cut(one, other)
        time.sleep(seconds)
        machines.heal()


def disturb(history, machines, nodes, choices):
    time.sleep(CALM_S)
    end = time.monotonic() + FAULTY_S
    while time.monotonic() < end:
        for kind in choices.sample(["crash", "freeze", "partition"], 3):
            pair = choices.sample(range(len(nodes)), 2)
            history.faults.append(fault := Fault(kind, pair if kind == "partition" else pair[:1], time.monotonic()))
            inject(kind, pair, machines, nodes, choices.uniform(0.2, 3))
            fault.end = time.monotonic()
            time.sleep(choices.uniform(0.5, 3))


def run_clients(clients, choices, stop, pipe):
    it = clients()
    roles = [
        [it.put, it.put, it.delete, it.replace, it.rewrite, it.rewrite, it.rename, it.unlink],
        [it.get, it.head, it.list],
        [it.stat, it.stat, it.read, it.read, it.list_directory],
        [it.stat, it.read, it.hold],
    ]
    work = [(node, role) for node in range(len(it.nodes)) for role in roles] + [(None, [it.write_outside])]
    with concurrent.futures.ThreadPoolExecutor(len(work)) as pool:
        for client in [pool.submit(it.run, *client, choices.random(), stop) for client in work]:
            client.result()
    pipe.send(it.history.events)


def record_history(site, seed):
    """The clients get a process of their own. Starting a node closes the descriptors that it inherits,
    and closing a file on the mount of a crashed node waits for that very node."""
    machines, store, nodes = site
    history, choices, processes = History(FRESHNESS_S), random.Random(seed), multiprocessing.get_context("fork")
    clients = functools.partial(Clients, history, nodes, store.s3, f"history-{seed}")
    stop, (events, pipe) = processes.Event(), processes.Pipe(duplex=False)
    with pipe:
        process = processes.Process(target=run_clients, args=(clients, random.Random(choices.random()), stop, pipe))
        process.start()
    try:
        disturb(history, machines, nodes, choices)
        stop.set()
        history.events = events.recv()
    finally:
        process.kill()
    return history


@pytest.mark.parametrize("seed", range(HISTORIES))
def test_no_fault_makes_a_client_see_what_the_rules_forbid(site, seed):
    until(lambda: all(others(node) == ["ok"] * (NODES - 1) for node in site[2]))
    history = record_history(site, seed)
    found = collections.defaultdict(list)
    for reason, event in history.violations():
        found[reason, event.name].append(event)
    reports = [f"{len(events)} times {history.describe(reason, events[0])}" for (reason, _), events in found.items()]
    assert not reports, "\n".join(reports)
    done = collections.Counter(event.name for event in history.events if event.error is None)
    print(sum(done.values()), "requests,", len(history.faults), "faults")
    assert len(done) == 13, done


@pytest.mark.parametrize(("rule", "events"), [
    (None, [(0, 1, 2, {"wrote": 1}), (0, 3, 9, {"wrote": 2}), (0, 4, 5, {"saw": 2}), (1, 6, 7, {"saw": 1})]),
    ("rule 3", [(0, 1, 2, {"wrote": 1}), (0, 3, 9, {"wrote": 2}), (1, 4, 5, {"saw": 2}), (1, 6, 7, {"saw": 1})]),
    ("rule 1, 2", [(0, 1, 2, {"wrote": ABSENT}), (0, 3, 4, {"wrote": 2}), (1, 5, 6, {"saw": ABSENT})]),
    ("rule 1, a", [(1, 1, 2, {"saw": 1}), (0, 3, 4, {"wrote": 1})]),
    (None, [(0, 1, 2, {"wrote": 1}), (None, 3, 4, {"wrote": 2}), (0, 5, 6, {"saw": 1})]),
    ("rule 1, 2", [(0, 1, 2, {"wrote": 1}), (None, 3, 4, {"wrote": 2}), (0, 7, 8, {"saw": 1})]),
    ("rule 6", [(0, 1, 2, {"wrote": 1}), (None, 3, 4, {"wrote": 2}), (0, 5, 6, {"saw": 1, "is_precondition": True})]),
    ("412", [(0, 1, 2, {"wrote": 1}), (1, 3, 4, {"error": "412"})]),
])
def test_the_checker_tells_right_histories_from_wrong_ones(rule, events):
    history = History(FRESHNESS_S)
    history.events = [Event(node, "", "quick/a", begin, end, **fields) for node, begin, end, fields in events]
    assert [reason[:len(rule or "")] for reason, _ in history.violations()] == ([rule] if rule else [])
