# SPDX-License-Identifier: Apache-2.0
# ruff: noqa: F811
"""What holds when three nodes move data between two stores."""

import filecmp
import hashlib
import os
import re
import subprocess
import time

import pytest
from support.harness import FULL
from support.nodes import until
from support.two_stores import jobs, make_nodes, new, node, old  # noqa: F401

DENIED = {"status": {"code": 403, "body": "<Error><Code>AccessDenied</Code></Error>"}}
LATE = {"delay": {"ms": 2_000}}


def tally(node, field):
    return sum(job["tally"][field] for job in jobs(node))


def begin(node, *command):
    """Begins a job; answers what waits for its end."""
    job = node.cli(*command, "--detach").stdout.strip()
    return lambda: node.cli("jobs", job, "--follow", check=False)


def held(side, count=1):
    """Waits until so many requests have hung at the proxy for a while."""
    hangs = lambda: side.proxy.stats()["in_flight"] == count
    until(lambda: hangs() and not time.sleep(0.3) and hangs())


def kill_each(nodes, new, count):
    """Copies while each node is killed in turn; answers how many files were sent twice."""
    nodes[0].cli("sync", "--detach", "/old/d", "/new/d")
    for at, victim in enumerate(nodes):
        until(lambda at=at: new.proxy.requests() > count * (at + 1) // 5, 120, progress=new.proxy.requests)
        assert jobs(victim)[0]["state"] == "running"
        victim.kill()
        time.sleep(at)
        victim.start()
    until(lambda: all(jobs(it)[0]["state"] == "done" for it in nodes), 120, progress=new.proxy.requests, interval=0.5)
    assert tally(nodes[0], "failed_files") == 0
    return len(new.asked("PUT")) - count


@FULL
def test_each_node_is_killed_in_turn(make_nodes, old, new):
    old.fill(3_000)
    new.proxy.delay(delay_ms=300)
    assert kill_each(make_nodes(3), new, 3_000) <= 3 * 128, "what was under way"
    assert new.tags() == old.tags()


@FULL
@pytest.mark.timeout(1200)
def test_of_a_hundred_thousand_files_few_are_copied_twice(make_nodes, new, tmp_path):
    tags = {}
    for at in range(100_000):
        key = f"d/{at // 500:03}/{at:06}"
        (tmp_path / "old" / key).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "old" / key).write_text(key)
        tags[key] = f'"{hashlib.md5(key.encode()).hexdigest()}"'
    twice = kill_each(make_nodes(3, old=f"file://{tmp_path}/old"), new, len(tags))
    print(f"{twice} files were sent twice")
    assert twice <= 2_000 and new.tags() == tags
    subprocess.run(["rm", "-r", new.server.directory / "data" / new.bucket / "d"], check=True)


@FULL
@pytest.mark.timeout(1200)
def test_five_gigabytes_go_on_at_their_last_part(make_nodes, new, tmp_path):
    (tmp_path / "old").mkdir()
    with open(tmp_path / "old" / "large", "wb") as file:
        for at in range(0, 5 << 30, 7 << 20):
            file.seek(at)
            file.write(b"%d" % at)
    nodes = make_nodes(3, old=f"file://{tmp_path}/old")
    nodes[0].cli("sync", "--detach", "/old", "/new")
    until(lambda: new.proxy.requests() > 150, 120, progress=new.proxy.requests)
    nodes.sort(key=lambda it: it.metric("larder_store_requests_total", operation="write"))
    nodes[2].kill()
    until(lambda: jobs(nodes[0])[0]["state"] == "done", 120, progress=new.proxy.requests, interval=0.5)
    copy = new.server.directory / "data" / new.bucket / "large"
    assert filecmp.cmp(copy, tmp_path / "old" / "large", shallow=False)
    assert len(new.asked("PUT", status=200)) == 320, "only the parts that the kill has interrupted are sent again"


@pytest.mark.parametrize("broken", ["source", "destination", "copy", "vanished"])
def test_nothing_is_removed_after_an_error(node, old, new, broken):
    old.fill(6)
    node.cli("sync", "/old/d", "/new/d")
    new.put("d/extra", b"1")
    before = new.tags()
    if broken == "copy":
        old.put("d/more", b"1")
        new.hurt("PUT", "", DENIED)
    elif broken == "vanished":
        # Its files were counted, and then it shows none.
        old.put("d/more", b"1")
        new.hurt("PUT", "", LATE)
    else:
        (old if broken == "source" else new).hurt("GET", "list-type", DENIED)
    end = begin(node, "sync", "--delete", "/old/d", "/new/d")
    if broken == "vanished":
        held(new)
        old.server.empty(old.bucket)
    assert end().returncode != 0
    assert len(before.keys() - new.tags().keys()) <= (broken == "vanished")


def test_a_file_that_changes_is_copied_as_one_version_or_reported(node, old, new):
    old.fill(2)
    old.hurt("GET", "/d/0", LATE, times=2)
    end = begin(node, "sync", "/old/d", "/new/d")
    held(old, 2)
    old.put("d/00000", b"the next version")
    old.s3.delete_object(Bucket=old.bucket, Key="d/00001")
    told = end()
    assert told.returncode == 0 and "skipped 1 file that vanished" in told.stderr
    assert new.all() == {"d/00000": b"the next version"}


def test_what_others_write_meanwhile_stays(node, old, new):
    old.fill(2)
    new.put("d/00000", b"older")
    old.hurt("GET", "/d/0", LATE, times=2)
    end = begin(node, "sync", "/old/d", "/new/d")
    held(old, 2)
    theirs = {"d/00000": b"theirs", "d/00001": b"theirs too"}
    for key, body in theirs.items():
        new.put(key, body)
    told = end()
    assert told.returncode == 1 and told.stderr.count("was written during the job") == 2
    assert new.all() == theirs


@pytest.mark.parametrize("key", ["d/00000", "d/extra"])
def test_what_others_write_before_it_is_listed_stays(node, old, new, key):
    old.fill(4)
    node.cli("sync", "/old/d", "/new/d")
    new.hurt("GET", "list-type", LATE)
    end = begin(node, "sync", "--delete", "/old/d", "/new/d")
    time.sleep(1.1)  # Some stores list whole seconds.
    new.put(key, b"theirs")
    assert end().returncode == 1 and new.all()[key] == b"theirs"


@FULL
@pytest.mark.parametrize("method", ["PUT", "DELETE"])
def test_the_store_judges_what_is_written_in_the_last_moment(node, old, new, method):
    old.put("d/a" if method == "PUT" else "d/b", b"ours")
    new.put("d/a", b"older")
    new.hurt(method, "/d/a", LATE)
    end = begin(node, "sync", "--delete", "--max-delete", "100%", "/old/d", "/new/d")
    held(new)
    new.put("d/a", b"theirs")
    assert end().returncode == 1 and new.all()["d/a"] == b"theirs"


def test_failures_are_reported_and_tried_again(node, old, new, tmp_path):
    bodies = old.fill(30)
    new.hurt("PUT", "/d/0001", DENIED)
    told = node.cli("sync", "--report", tmp_path / "report", "/old/d", "/new/d", check=False)
    lines = (tmp_path / "report").read_text().splitlines()
    failed = [line for line in lines if re.fullmatch(r"! /new/d/0001\d\t.*AccessDenied.*", line)]
    assert (told.returncode, len(lines), len(failed)) == (1, 30, 10)
    # What passes is no failure.
    new.hurt("PUT", "", {"status": {"code": 500}}, times=5)
    reads = len(old.asked("GET"))
    node.cli("jobs", jobs(node)[0]["id"], "--retry-failed")
    assert new.all() == bodies and all("/d/0001" in it for it in old.asked("GET")[reads:])
    assert node.cli("jobs", jobs(node)[1]["id"], "--retry-failed", check=False).returncode == 2


def test_all_nodes_work_within_one_budget(make_nodes, new, tmp_path):
    (tmp_path / "old").mkdir()
    for at in range(3_000):
        (tmp_path / "old" / str(at)).write_text("x")
    limited = new.mount("max_requests_per_second = 30")
    nodes = make_nodes(3, old=f"file://{tmp_path}/old", new=limited)
    job = nodes[0].cli("sync", "--detach", "/old", "/new").stdout.strip()
    until(lambda: all(it.metric("larder_store_requests_total", operation="write") > 5 for it in nodes))
    began, before = time.monotonic(), new.proxy.requests()
    time.sleep(3)
    assert new.proxy.requests() - before <= 30 * (time.monotonic() - began) + 20
    assert re.search(r"running .* files/s, .* left", nodes[2].cli("jobs").stdout)
    nodes[1].cli("jobs", "stop", job)


def test_a_schedule_outlives_the_node_that_keeps_it(make_nodes, old, new):
    bodies = old.fill(3)
    nodes = make_nodes(3, '[[sync]]\nfrom = "/old/d"\nto = "/new/d"\nevery = "1s"\ndelete = true\n')
    for victim in nodes:
        until(lambda: new.tags() == old.tags())
        victim.kill()
        old.s3.delete_object(Bucket=old.bucket, Key=bodies.popitem()[0])
        old.put("d/more", os.urandom(10))
        until(lambda: new.tags() == old.tags())
        victim.start()
