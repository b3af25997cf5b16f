# SPDX-License-Identifier: Apache-2.0
# ruff: noqa: F811
"""Work on whole directories that goes on by itself, whoever began it."""

import json
import os
import signal
import subprocess
import time

from support.harness import BINARIES, WAIT_S, clean_environment
from support.jobs import (
    jobs,
    stored,
    two,  # noqa: F401
)
from support.nodes import until


def fill(origin, bucket, count, length=2_000):
    bodies = {f"d/{at:04}": os.urandom(length) for at in range(count)}
    for key, body in bodies.items():
        origin.s3.put_object(Bucket=bucket, Key=key, Body=body)
    return bodies


def test_a_copy_goes_on_after_a_crash_and_is_not_made_twice(two, origin, proxy):
    bodies = fill(origin, two.buckets["lake"], 300)
    proxy.delay(delay_ms=30)
    # The last file is held back, so that the job can't end before the crash.
    proxy.faults({"match": {"path_contains": "/0299"}, "action": {"delay": {"ms": 600_000}}})
    job = two.cli("cp", "--recursive", "--detach", "/lake/d", "/pond/copy").stdout.strip()
    until(lambda: 10 < jobs(two)[0]["tally"]["files"])
    two.kill()
    proxy.faults()
    assert len(stored(origin, two.buckets["pond"])) < 300
    two.start()
    two.cli("jobs", job, "--follow")
    copied = {f"copy/{key[2:]}": body for key, body in bodies.items()}
    assert stored(origin, two.buckets["pond"]) == copied
    proxy.reset()
    again = two.cli("cp", "--recursive", "/lake/d", "/pond/copy")
    assert "300 others already up to date" in again.stderr
    assert proxy.requests() < 20, "listings tell"


def test_who_watches_may_go_away(two, origin, proxy):
    fill(origin, two.buckets["lake"], 100)
    proxy.delay(delay_ms=50)
    command = [BINARIES / "larder", "--state", two.state, "mv", "--recursive", "/lake/d", "/pond/d"]
    moving = subprocess.Popen(
        command, stderr=subprocess.PIPE, stdout=subprocess.PIPE, env=clean_environment(), text=True
    )
    until(lambda: jobs(two) and jobs(two)[0]["files_found"] == 100)
    moving.send_signal(signal.SIGINT)
    _, told = moving.communicate(timeout=WAIT_S)
    job = jobs(two)[0]["id"]
    assert moving.returncode == 130 and f"larder jobs stop {job}" in told
    two.cli("jobs", job[:4], "--follow")
    assert len(stored(origin, two.buckets["pond"])) == 100
    assert not stored(origin, two.buckets["lake"])


def test_a_job_is_held_up_goes_on_and_ends(two, origin, proxy):
    fill(origin, two.buckets["lake"], 400)
    pond = {"Bucket": two.buckets["pond"]}
    count = lambda: origin.s3.list_objects_v2(**pond)["KeyCount"]
    proxy.delay(delay_ms=700)
    job = two.cli("cp", "--recursive", "--detach", "/lake/d", "/pond/d").stdout.strip()
    until(lambda: jobs(two)[0]["tally"]["files"])
    assert "paused" in two.cli("jobs", "pause", job).stdout

    def is_still():
        before = count()
        time.sleep(3)
        return count() == before

    # The copies that have begun still end.
    until(is_still)
    held = count()
    assert held < 400
    two.cli("jobs", "resume", job)
    until(lambda: count() > held)
    assert "stopped" in two.cli("jobs", "stop", job).stdout
    assert two.cli("jobs", "pause", job, check=False).returncode == 2
    assert two.cli("jobs", "stop", "none", check=False).returncode == 3
    two.cli("jobs", "resume", job)
    proxy.delay(delay_ms=0)
    two.cli("jobs", job, "--follow")
    assert count() == 400


def test_each_file_is_told_and_each_failure_named(two, origin, tmp_path):
    tree = tmp_path / "tree"
    (tree / "in").mkdir(parents=True)
    (tree / "in" / "a").write_bytes(b"1234")
    (tree / "linked").symlink_to("in")
    (tree / "dead").symlink_to("/nowhere")
    put = two.cli("put", "--recursive", str(tree), "/lake/", check=False)
    assert put.returncode == 1 and "dead" in put.stderr
    assert set(stored(origin, two.buckets["lake"])) == {"tree/in/a", "tree/linked/a"}
    (tree / "dead").unlink()
    again = two.cli("put", "--recursive", str(tree), "/lake/")
    assert "2 others already up to date" in again.stderr
    # The same length and an old date: it is another file all the same.
    (tree / "in" / "a").write_bytes(b"5678")
    os.utime(tree / "in" / "a", (1, 1))
    lines = two.cli("--json", "put", "--recursive", str(tree), "/lake/").stdout.splitlines()
    assert {json.loads(line)["path"] for line in lines} == {"/lake/tree/in/a", "/lake/tree/linked/a"}
    assert set(stored(origin, two.buckets["lake"]).values()) == {b"5678"}


def test_two_directories_are_kept_in_step(two, origin, proxy, tmp_path):
    bodies = fill(origin, two.buckets["lake"], 30)
    keys = lambda: set(stored(origin, two.buckets["pond"]))
    assert two.cli("verify", "/lake/d", "/pond/d", check=False).returncode == 1
    two.cli("sync", "/lake/d", "/pond/d")
    assert stored(origin, two.buckets["pond"]) == bodies
    two.cli("verify", "/lake/d", "/pond/d")
    origin.s3.put_object(Bucket=two.buckets["pond"], Key="d/0007", Body=os.urandom(2_000))
    told = two.cli("verify", "/lake/d", "/pond/d", check=False)
    assert told.returncode == 1 and "/lake/d/0007: content differs" in told.stderr
    # Only what the destination alone has goes, and only if somebody says so.
    origin.s3.put_object(Bucket=two.buckets["pond"], Key="d/more", Body=b"1")
    origin.s3.delete_object(Bucket=two.buckets["lake"], Key="d/0000")
    two.cli("sync", "/lake/d", "/pond/d")
    assert keys() == {*bodies, "d/more"}
    two.cli("sync", "--delete", "/lake/d", "/pond/d")
    assert keys() == {*bodies} - {"d/0000"}
    for at in range(1, 20):
        origin.s3.delete_object(Bucket=two.buckets["lake"], Key=f"d/{at:04}")
    refused = two.cli("sync", "--delete", "/lake/d", "/pond/d", check=False)
    assert refused.returncode == 2 and "--max-delete" in refused.stderr
    assert len(keys()) == 29
    assert two.cli("sync", "--delete", "/lake/none", "/pond/d", check=False).returncode != 0
    assert len(keys()) == 29
    # To this machine and back.
    here = tmp_path / "here"
    here.mkdir()
    two.cli("sync", "/pond/d", f"file://{here}")
    assert {f"d/{file.name}" for file in here.iterdir()} == keys()
    (here / "0025").write_bytes(b"changed")
    two.cli("sync", f"file://{here}", "/lake/back")
    back = origin.s3.get_object(Bucket=two.buckets["lake"], Key="back/0025")["Body"].read()
    assert back == b"changed"
    for wrong in (["/lake/d", "/lake/d/e"], ["/lake/d", "/none/x"], [".", "."], ["none", "/lake/x"]):
        told = two.cli("sync", *wrong, check=False)
        assert told.returncode in (2, 3) and told.stderr.startswith("larder: "), wrong


def test_a_load_needs_no_room_in_the_state(larder, origin, bucket):
    fill(origin, bucket, 1)
    (larder.state / "jobs").write_text("in the way")
    assert "1 file," in larder.cli("load", "/lake/d").stderr
    larder.wait_for_log("failed to persist job;")
