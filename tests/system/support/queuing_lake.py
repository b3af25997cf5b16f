# SPDX-License-Identifier: Apache-2.0
"""A mount with write-back, whose queue a test can hold back by making the store refuse a file."""

import json
import os
import pathlib
import shutil
import time

import pytest

from support.harness import ROOT, until
from support.proxied_lake import ProxiedLake, error_of

HELD = "held/file"


class QueuingLake(ProxiedLake):
    def start(self, directory="lake"):
        self.larder.config = f'fuse.write_back = ["{directory}"]'
        self.larder.start()
        (self.root / "held").mkdir()
        # The store is probed in the background, and closes wait until it has passed.
        until(self.has_write_back)
        sync(self.root)
        return self

    def has_write_back(self):
        self.refuse(403, "held/probe")
        path = self.root / "held/probe"
        error = error_of(path.write_text, "probe")
        self.proxy.faults()
        error_of(sync, path)
        path.unlink(missing_ok=True)
        return error is None

    def hold(self):
        """Queues a file that the store refuses."""
        self.refuse(403, HELD)
        self.write(HELD, "held")

    def write(self, name, text, mode="w"):
        with open(self.root / name, mode) as file:
            file.write(text)

    def texts(self):
        return {name: data.decode() for name, data in self.stored().items() if name != HELD}

    def changes(self):
        """The keys that requests have changed so far, in order."""
        lines = map(json.loads, self.proxy.log.read_text().splitlines())
        changes = [it for it in lines if it["method"] in ("PUT", "DELETE") and it["status"] < 300]
        paths = [it["path"] for it in changes if "uploadId" not in it["path"]]
        return [it.partition("?")[0].removeprefix(f"/{self.bucket}/") for it in paths]

    def release(self):
        self.proxy.faults()
        self.larder.cli("flush")

    def restart(self, how):
        getattr(self.larder, how)()
        self.larder.start()


def pretend_reboot(larder):
    this_boot = pathlib.Path("/proc/sys/kernel/random/boot_id").read_bytes().strip()
    for record in [*larder.state.glob("staging/*.json"), *larder.state.glob("staging/*.name")]:
        record.write_bytes(record.read_bytes().replace(this_boot, b"an earlier boot"))


def unpack_queue(lake, example, has_rebooted):
    shutil.unpack_archive(ROOT / f"tests/system/formats/{example}.tar.gz", lake.larder.state)
    system = pathlib.Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    for path in [*lake.larder.state.glob("staging/*.json"), *lake.larder.state.glob("staging/*.name")]:
        # The example was written for another bucket.
        record = json.loads(path.read_text()) | {"location": None}
        # Its removals must not be older than the objects that the test has made.
        if "time" in record:
            record["time"] = int(time.time() + 2) * 1000
        path.write_text(json.dumps(record | {"system": "an earlier boot" if has_rebooted else system}))


def sync(path):
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


@pytest.fixture
def unmounted(minio, larder_on, tmp_path):
    made = QueuingLake(minio, larder_on, tmp_path)
    yield made
    # A stop takes a second longer, and would wait for a call that hangs.
    if made.larder.process:
        made.larder.kill()
    made.proxy.stop()
    made.empty()
