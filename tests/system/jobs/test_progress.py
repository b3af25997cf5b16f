# SPDX-License-Identifier: Apache-2.0
"""Progress counts the bytes of a single file while they move, and never exceeds the total."""

import contextlib
import json
import os
import pty
import re
import subprocess
import termios

import pytest
from support.harness import BINARIES, FULL, WAIT_S, Proxy, clean_environment, until
from support.nodes import Cluster
from support.stores import mount

MIB = 1 << 20
LENGTH = 16 * MIB


@pytest.fixture
def slow(minio, tmp_path):
    """A bucket with the object `d/big`, and a slow link to it."""
    proxy, bucket = Proxy(minio.url, tmp_path / "requests.log"), minio.bucket()
    minio.s3.put_object(Bucket=bucket, Key="d/big", Body=os.urandom(LENGTH))
    proxy.delay(bytes_per_s=2 * MIB)
    yield proxy, bucket
    proxy.stop()


@pytest.fixture
def node(larder_on, minio, slow, tmp_path):
    (tmp_path / "disk").mkdir()
    config = mount(f"s3://{slow[1]}", endpoint=slow[0].url, writable=True)
    made = larder_on(minio, {"disk": f"file://{tmp_path}/disk"}, writable=["disk"], config=config, fuse=tmp_path / "mnt")
    made.start()
    return made


def follow_job(node, proxy, *command):
    """Expects a count between nothing and everything, then lets the job finish at full speed."""
    job, counts = node.cli(*command, "--detach").stdout.strip(), []
    with subprocess.Popen(
        ["curl", "-sN", "--unix-socket", node.state / "larder.sock", f"http://larder/v1/jobs/follow?id={job}"],
        stdout=subprocess.PIPE,
    ) as following:
        for line in following.stdout:
            tally = json.loads(line)["tally"]
            counts.append(tally["bytes"] + tally["same_bytes"] + tally["moving_bytes"])
            if 0 < counts[-1] < LENGTH:
                proxy.delay(bytes_per_s=0)
    assert any(0 < it < LENGTH for it in counts) and counts == sorted(counts) and counts[-1] == LENGTH, counts


@pytest.mark.parametrize("command", [["load", "/lake/d"], ["sync", "/lake/d", "/disk/d"], pytest.param(["verify", "/lake/d", "--allow-unchecked"], marks=FULL)], ids=lambda it: it[0])
def test_a_job_counts_the_bytes_of_its_one_file(node, slow, command):
    follow_job(node, slow[0], *command)


@FULL
def test_a_load_counts_the_bytes_that_another_node_fetches(larder_on, minio, slow, tmp_path):
    proxy, bucket = slow
    (key := tmp_path / "key").write_text("a secret of the cluster that is long enough\n")
    options = {"environment": {"AWS_ENDPOINT_URL": proxy.url}}
    cluster = Cluster(lambda mounts, **more: larder_on(minio, mounts, **options, **more), key, {"lake": f"s3://{bucket}"})
    nodes = [cluster.add(), cluster.add()]
    cluster.agree()
    for node in nodes * 2:
        proxy.delay(bytes_per_s=2 * MIB)
        follow_job(node, proxy, "load", "/lake/d")
        node.cli("free", "/lake/d/big")


@pytest.mark.parametrize("verb", ["cp", "put"])
def test_the_bar_of_a_single_file_moves(node, slow, tmp_path, verb):
    (tmp_path / "local").write_bytes(os.urandom(LENGTH))
    paths = ["/lake/d/big", "/disk/big"] if verb == "cp" else [tmp_path / "local", "/lake/new"]
    screen, terminal = pty.openpty()
    termios.tcsetwinsize(terminal, (24, 120))
    command = [BINARIES / "larder", "--state", node.state, verb, *paths]
    running = subprocess.Popen(command, stderr=terminal, env={**clean_environment(), "TERM": "xterm"})
    os.close(terminal)
    shown = []
    with contextlib.suppress(OSError), open(screen, "rb", buffering=0) as output:
        while drawn := output.read(4096):
            shown += [float(it) for it in re.findall(rb"([\d.]+) MiB/16.00 MiB", drawn)]
            if len(set(shown)) > 2:
                slow[0].delay(bytes_per_s=0)
    assert running.wait(WAIT_S) == 0
    assert len(set(shown)) > 2 and shown == sorted(shown), shown


def test_a_pending_upload_counts_what_was_sent(node, slow):
    def is_partly_sent():
        files = json.loads(node.cli("--json", "status").stdout)["waiting"]["files"]["oldest"]
        seen.update(it["sent_bytes"] for it in files if "sent_bytes" in it)
        return len({it for it in seen if MIB < it < LENGTH}) > 2

    seen = set()
    with subprocess.Popen(["dd", "if=/dev/urandom", f"of={node.fuse}/lake/new", "bs=1M", "count=16", "status=none"]):
        until(is_partly_sent)
        slow[0].delay(bytes_per_s=0)
    assert max(seen) <= LENGTH
