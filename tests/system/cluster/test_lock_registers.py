# SPDX-License-Identifier: Apache-2.0
"""A lock keeps one holder when its register is deleted or denied, and when mounts differ."""

import contextlib
import errno
import fcntl
import os
from concurrent.futures import ThreadPoolExecutor, wait

import pytest
from support.clouds import Google
from support.harness import FULL, WAIT_S
from support.relay import Relay, error
from support.stores import mount, serving

REGISTERS = ".snapshots-of-larder/locks/"


@pytest.fixture
def cluster(make_cluster, origin, bucket):
    """Has no nodes yet."""
    for key in ["top", "team/job", "team/other"]:
        origin.s3.put_object(Bucket=bucket, Key=key, Body=b"x")
    return make_cluster(0, mounted=True, writable=["lake"])


def add(cluster, uri=None):
    """Starts a node, and returns its directory `lake`."""
    node = cluster.add(uri and {"lake": uri})
    cluster.agree()
    return node.fuse / "lake"


@contextlib.contextmanager
def locked(path):
    with open(path) as file:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        yield
        fcntl.flock(file, fcntl.LOCK_UN)


def is_free(path):
    with contextlib.suppress(BlockingIOError), locked(path):
        return True
    return False


def fails_with(number):
    return pytest.raises(OSError, match=os.strerror(number))


def test_a_lock_outlives_the_deletion_of_its_register(cluster, origin, bucket, stored):
    one, two = add(cluster), add(cluster)
    with locked(one / "top"):
        for key in stored(REGISTERS):
            origin.s3.delete_object(Bucket=bucket, Key=key)
        assert not is_free(two / "top")
        (one / "result").write_text("saved under the lock")
    assert is_free(two / "top")


def test_a_lock_holds_while_an_outer_mount_is_added(cluster, bucket):
    one, two = (add(cluster, f"s3://{bucket}/team") for _ in range(2))
    with locked(one / "job"):
        cluster.nodes[0].cli("mount", "add", "all", f"s3://{bucket}", "--writable", "--shared")
        assert not is_free(two / "job") and not is_free(two.parent / "all/team/job")
        assert is_free(two.parent / "all/top")
    assert is_free(two / "job")


def test_a_lock_holds_while_the_mount_of_its_register_is_removed(cluster, bucket):
    one, two = (add(cluster, f"s3://{bucket}/team") for _ in range(2))
    cluster.nodes[0].cli("mount", "add", "all", f"s3://{bucket}", "--writable", "--shared")
    with ThreadPoolExecutor() as pool:
        with locked(one / "job"):
            cluster.nodes[0].cli("mount", "remove", "all")
            rival = pool.submit(is_free, two / "job")
            assert is_free(two / "other")
            with fails_with(errno.EBUSY):
                (two / "job").rename(two / "new")
            assert not wait([rival], timeout=0.5).done
            (one / "result").write_text("saved under the lock")
        assert rival.result(WAIT_S)


def test_nodes_with_different_mounts_of_a_bucket_share_locks(cluster, bucket):
    whole, team = add(cluster), add(cluster, f"s3://{bucket}/team")
    with locked(whole / "top"), locked(team / "job"), locked(whole / "team/other"):
        assert not is_free(whole / "team/job") and not is_free(team / "other")
        for old, new in [("team/job", "team/new"), ("top", "team/top")]:
            with fails_with(errno.EBUSY):
                (whole / old).rename(whole / new)


@FULL
def test_a_new_node_finds_the_inner_register_of_a_node_that_is_away(cluster, bucket):
    team, whole = add(cluster, f"s3://{bucket}/team"), add(cluster)
    holder, other = cluster.nodes
    with ThreadPoolExecutor() as pool, locked(team / "job"):
        # A register that is new would wait for the holder anyway.
        assert is_free(whole / "top")
        other.stop(), holder.crash(), other.start()
        rival = pool.submit(is_free, whole / "team/job")
        wait([rival], timeout=2)
        holder.start()
        assert not rival.result(WAIT_S)


@pytest.fixture
def relay(origin):
    with Relay(origin) as running:
        yield running


def add_behind(cluster, relay):
    cluster.options["environment"] = {"AWS_ENDPOINT_URL": relay.url}
    return add(cluster)


def test_a_node_that_is_denied_the_register_takes_no_lock_for_granted(relay, cluster):
    one, two = add(cluster), add_behind(cluster, relay)
    with locked(one / "team/job"):
        relay.intercept = lambda it: REGISTERS in it.key and error(403, "AccessDenied")
        with fails_with(errno.ENOLCK):
            is_free(two / "team/job")
        doctor = cluster.nodes[1].cli("doctor", check=False)
        assert "locks on mount lake fail" in " ".join((doctor.stdout + doctor.stderr).split())
        with fails_with(errno.EBUSY):
            (two / "team/job").rename(two / "team/new")
        (two / "team/other").rename(two / "team/new")
        relay.intercept = lambda _: None
        assert not is_free(two / "team/job")


@pytest.mark.parametrize("denied", [["PUT"], ["GET", "PUT"]], ids=" ".join)
def test_a_node_that_may_write_only_one_directory_shares_its_locks(relay, cluster, denied):
    admin, member = add(cluster), add_behind(cluster, relay)
    relay.intercept = lambda it: it.command in denied and it.key.startswith(REGISTERS) and error(403, "AccessDenied")
    with locked(admin / "top"), locked(member / "team/job"), locked(admin / "team/other"):
        assert not is_free(admin / "team/job") and not is_free(member / "team/other")
    assert sorted(os.listdir(admin / "team")) == ["job", "other"]


def test_under_a_retention_policy_locks_fail_on_every_node(make_cluster):
    def retaining(request):
        google.refusals = dict.fromkeys(list(google.objects), (403, "retentionPolicyNotMet", "It is retained."))
        return google(request)

    (google := Google()).store("job", b"x")
    with serving(retaining) as url:
        cluster = make_cluster(0, mounted=True)
        cluster.more = mount("gs://bucket", endpoint=url, anonymous=True, shared=True, writable=True)
        nodes = [cluster.add({}) for _ in range(2)]
        cluster.agree()
        for node in nodes:
            with fails_with(errno.ENOLCK):
                is_free(node.fuse / "lake/job")
            node.wait_for_log("locks on mount lake fail: a retention policy")
