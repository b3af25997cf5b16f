# SPDX-License-Identifier: Apache-2.0
"""Nodes on MinIO, used over S3 and on the mount while they are killed, frozen and cut off.

Three nodes tell each other of every change. Six register their interests instead, and also rename
directories in which others are saving files. `LARDER_TEST_HISTORIES=100` records that many
histories of each kind, of under a minute each.
"""

import collections
import concurrent.futures
import datetime
import functools
import multiprocessing
import os
import random
import signal
import time

import pytest
from support.harness import FULL
from support.histories import Fault, History
from support.history_clients import Clients
from support.machines import Machines
from support.nodes import others, until, wait_for_registration
from support.servers import Minio
from support.stores import mount

FRESHNESS_S = {"lake": 60, "quick": 2}
CALM_S, FAULTY_S = 8, 22
HISTORIES = int(os.environ.get("LARDER_TEST_HISTORIES", "1"))
SMALL, LARGE = 3, 6
# The directories that are renamed before the other clients start, however slow the machine is.
CALM_MOVES = 6


@pytest.fixture(scope="module", params=[pytest.param(SMALL, id="three_nodes"), pytest.param(LARGE, id="six_nodes", marks=FULL)])
def site(request, tmp_path_factory):
    """The machines, the store and the nodes."""
    mounts = mount("s3://lake", shared=True, writable=True)
    mounts += mount("s3://quick", "quick", shared=True, writable=True, freshness=f"{FRESHNESS_S['quick']}s")
    with Machines(request.param) as machines:
        store = Minio(tmp_path_factory.mktemp("minio"), machines.bridge_address)
        try:
            for bucket in FRESHNESS_S:
                store.s3.create_bucket(Bucket=bucket)
            environment = {"AWS_ENDPOINT_URL": store.url, **store.environment()}
            environment["LARDER_LOG"] = "info,larder_fuse::executor=debug"
            with machines.cluster(tmp_path_factory.mktemp("nodes"), mounts, environment, has_fuse=True) as nodes:
                if len(nodes) == LARGE:
                    wait_for_registration(nodes)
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
        [it.append, it.follow, it.follow, it.follow],
    ]
    work = [(node, role) for node in range(len(it.nodes)) for role in roles] + [(None, [it.write_outside])]
    is_large = len(it.nodes) == LARGE
    # Nodes that are starved of CPU stop registering.
    pauses = [0, 0.02, 0.2, 1] if is_large else [0, 0, 0.002, 0.02]
    for _ in range(CALM_MOVES if is_large else 0):
        it.move_directory(choices)
    pipe.send("ready for faults")
    with concurrent.futures.ThreadPoolExecutor(len(work) + 1) as pool:
        running = [pool.submit(it.run, *client, pauses, choices.random(), stop) for client in work]
        if is_large:
            running.append(pool.submit(it.keep_moving, choices, stop))
        for client in running:
            client.result()
    for old, new in it.moves:
        it.audit(old, new)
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
        events.recv()
        disturb(history, machines, nodes, choices)
        stop.set()
        history.events = events.recv()
    finally:
        process.kill()
    return history


def log_around(event, nodes):
    """What the node of `event` has logged in the seconds after it began, such as the cause of an errno."""
    if event.node is None:
        return ""
    began = time.time() - time.monotonic() + event.begin
    first, last = (datetime.datetime.fromtimestamp(began + it, datetime.UTC).strftime("%FT%T.%f") for it in (0, 3))
    return "".join(f"\n    {line}" for line in nodes[event.node].log.read_text().splitlines() if first <= line < last)


@pytest.mark.starts_early
@pytest.mark.parametrize("seed", range(HISTORIES))
def test_no_fault_makes_a_client_see_what_the_rules_forbid(site, seed):
    nodes = site[2]
    until(lambda: all(others(node) == ["ok"] * (len(nodes) - 1) for node in nodes))
    history = record_history(site, seed)
    found = collections.defaultdict(list)
    for reason, event in history.violations():
        found[reason, event.name].append(event)
    reports = [f"{len(events)} times {history.describe(reason, events[0])}{log_around(events[0], nodes)}"
               for (reason, _), events in found.items()]
    done = collections.Counter(event.name for event in history.events if event.error is None)
    errors = collections.Counter(f"{event.name} {event.key} {event.error}" for event in history.events if event.error)
    print(sum(done.values()), "requests,", len(history.faults), "faults, errors:", dict(errors))
    assert not reports, "\n".join(reports)
    assert len(done) == (19 if len(nodes) == LARGE else 15), done
