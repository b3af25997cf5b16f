# SPDX-License-Identifier: Apache-2.0
"""Random histories of `sync`, `cp`, `mv`, `rm`, snapshots and restores, between directories and two
S3 servers, compared with a model of the manual and with rsync. `differential/` has the parts.

LARDER_TEST_HISTORIES  how many histories run (200)
LARDER_TEST_SEED       the seed of the first (1), from which the others count up; or a list: 7,31
LARDER_TEST_SERVERS    two of minio, radosgw and garage (minio,radosgw)

To repeat a failure, set its seed, one history and the same servers. A run of one history, or of a
list, also reduces each failure to a few files. With `-s`, failures appear while the test runs.
"""

import collections
import os
import pathlib
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.differential.driver import Driver
from support.differential.history import History
from support.differential.places import Places
from support.differential.world import BUCKETS, Layout
from support.harness import Larder, stop_all

HISTORIES = int(os.environ.get("LARDER_TEST_HISTORIES", "200"))
NAMED_SEEDS = [int(it) for it in os.environ.get("LARDER_TEST_SEED", "1").split(",")]
SEEDS = NAMED_SEEDS if len(NAMED_SEEDS) > 1 else range(NAMED_SEEDS[0], NAMED_SEEDS[0] + HISTORIES)
SERVERS = os.environ.get("LARDER_TEST_SERVERS", "minio,radosgw").split(",")
# Whether a server can hold both `a` and `a/b`.
IS_FLAT = {"minio": False, "radosgw": True, "garage": True}
# Histories that run at a time. Each lane has its own mounts: a mount makes one snapshot at a time.
LANES = 6
PRINTED_MAX, PROGRESS_INTERVAL = 200, 1000


class Tally:
    def __init__(self):
        self.lock, self.counts, self.failures = threading.Lock(), collections.Counter(), []
        self.histories = 0

    def add(self, history, failure):
        with self.lock:
            self.histories += 1
            self.counts += history.counts
            self.counts["histories with a server"] += any(it in BUCKETS for it in history.stores)
            if failure:
                self.failures.append(failure)
                if len(self.failures) <= PRINTED_MAX:
                    print(f"\n{failure.report}", flush=True)
            if self.histories % PROGRESS_INTERVAL == 0:
                print(f"{self.histories} histories, {len(self.failures)} failed", flush=True)

    def summary(self):
        seeds = collections.defaultdict(list)
        for failure in self.failures:
            seeds[failure.rule].append(failure.seed)
        return "\n".join([
            f"{self.histories} histories from seed {SEEDS[0]} on {' and '.join(SERVERS)}",
            f"{len(self.failures):8} failed",
            *(f"{count:8} {name}" for name, count in sorted(self.counts.items())),
            *(f"{len(it):8} FAILED, {rule}: seeds {sorted(it)[:20]}" for rule, it in seeds.items()),
        ])


@pytest.fixture
def scratch():
    """In memory where possible: Larder syncs every file that it writes."""
    parent = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None
    with tempfile.TemporaryDirectory(prefix="larder-", dir=parent) as directory:
        yield pathlib.Path(directory).resolve()


@pytest.fixture
def lanes(request, scratch):
    """The layout, places and driver of each lane, with one Larder for all."""
    assert len(SERVERS) == 2 and set(SERVERS) <= set(IS_FLAT), f"name two of {list(IS_FLAT)}"
    servers = [request.getfixturevalue(it) for it in SERVERS]
    flat = frozenset(store for store, name in zip(BUCKETS, SERVERS) if IS_FLAT[name])
    (scratch / "credentials").write_text("".join(
        f"[{store}]\naws_access_key_id = {it.access}\naws_secret_access_key = {it.secret}\n"
        for store, it in zip(BUCKETS, servers)
    ))
    larder, made = Larder(scratch, {}, {}, config="", capacity="256MiB"), []
    for lane in range(LANES):
        root = f"{scratch}/lane{lane}/"
        places = Places(root, servers)
        larder.config += mounts(lane, root, places, scratch / "credentials")
        made.append((Layout(root, flat), places, Driver(larder, root, lane)))
    try:
        larder.start()
        yield made
    finally:
        stop_all([larder])


def mounts(lane, root, places, credentials):
    table = '[[mount]]\nname = "{}"\nuri = "{}"\nwritable = true\n'
    config = table.format(f"disk{lane}", f"file://{root}disk")
    for store, bucket in places.buckets.items():
        for name, host in {store: "127.0.0.1", f"{store}-alias": "localhost"}.items():
            config += table.format(f"{name}{lane}", f"s3://{bucket.name}")
            config += f'endpoint = "http://{host}:{bucket.server.port}"\naddressing = "path"\n'
            config += f'credentials_file = "{credentials}"\nprofile = "{store}"\n'
    return config


@pytest.mark.timeout(240 + len(SEEDS))
def test_random_histories_agree_with_the_model_and_rsync(lanes):
    tally, seeds = Tally(), collections.deque(SEEDS)

    def work(lane):
        while True:
            try:
                history = History(seeds.popleft(), *lane)
            except IndexError:
                return
            tally.add(history, history.run(may_reduce=len(SEEDS) == len(NAMED_SEEDS)))

    with ThreadPoolExecutor(LANES) as pool:
        try:
            list(pool.map(work, lanes))
        finally:
            seeds.clear()
            print(f"\n{tally.summary()}")
    if tally.failures:
        pytest.fail("the output has the trees and commands of each failure", pytrace=False)
    if len(SEEDS) >= 200:
        # The model must not get by with allowing everything.
        for verb in ("sync", "cp", "mv", "rm", "snapshot", "restore"):
            assert tally.counts[f"{verb}: must succeed, exit 0"] > 0, verb
        assert tally.counts["compared with rsync"] > len(SEEDS) / 4
