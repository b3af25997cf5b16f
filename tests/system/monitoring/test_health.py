# SPDX-License-Identifier: Apache-2.0
"""`status`, `doctor`, the dashboard, the metrics and `/readyz` agree on what is wrong."""

import json
import os
import re
import shutil
import signal
import subprocess

import pytest
from support.forwarding import running, send
from support.harness import FULL, Larder, call, stop_all, until
from support.named_keys import allow, give
from support.nodes import Cluster, report
from support.overviews import api
from support.stores import mount, serving

AS_ROOT = pytest.mark.skipif(os.geteuid() != 0, reason="mounts other file systems")


def errors(node):
    """The names of the checks that fail, which must be the same in every report."""
    doctor = node.cli("--json", "doctor", check=False)
    lines = [json.loads(line) for line in doctor.stdout.splitlines()]
    failed = {it["subject"] for it in lines if it["verdict"] == "fail"}
    assert doctor.returncode == bool(failed)
    status = node.cli("status").stdout
    assert (status.startswith("All is well."), "error:" in status) == (not failed, bool(failed)), status
    assert {it["check"] for it in api(node, "overview")["findings"] if it["is_failure"]} == failed
    gauges = re.findall(r'larder_health_problems{check="(\w+)",severity="error"} [1-9]', call(f"{node.http}/metrics"))
    assert set(gauges) == failed
    public = api(node, "status")
    assert {it["check"] for it in public["problems"] if it["verdict"] == "fail"} == failed
    assert str(node.directory) not in str(public["problems"]) + str(api(node, "overview")["findings"])
    assert node.ready() == public["ready"] == ("fuse" not in failed)
    return failed


@pytest.fixture
def node(tmp_path):
    (tmp_path / "store").mkdir()
    (tmp_path / "store/a").write_text("a")
    (tmp_path / "above").mkdir()
    made = Larder(tmp_path, {}, {}, config=mount(f"file://{tmp_path}/store", writable=True), fuse=tmp_path / "above/mnt")
    made.start()
    yield made
    stop_all([made])


@pytest.mark.parametrize(("command", "is_busy", "cause"), [
    (["fusermount3", "-u"], False, "was unmounted; run"),
    (["fusermount3", "-uz"], True, "was unmounted, but is still in use"),
    pytest.param(["umount", "--force"], True, "was aborted", marks=AS_ROOT),
])
def test_a_lost_mount_is_an_outage_until_a_restart(node, command, is_busy, cause):
    handles = [os.open(node.fuse, os.O_PATH) for _ in range(is_busy)]
    try:
        subprocess.run([*command, node.fuse], check=False, capture_output=True)
        assert not node.ready()
        assert errors(node) == {"fuse"} and cause in node.cli("status", "--verbose").stdout
        node.cli("restart")
        assert errors(node) == set() and (node.fuse / "lake/a").read_text() == "a"
    finally:
        for handle in handles:
            os.close(handle)


@AS_ROOT
@pytest.mark.parametrize("place", ["above/mnt", "above"])
def test_a_covered_mount_is_an_outage_that_no_restart_ends(node, place):
    subprocess.run(["mount", "-t", "tmpfs", "cover", node.directory / place], check=True)
    try:
        assert errors(node) == {"fuse"}
        assert f"`umount {node.directory / place}`" in node.cli("status", "--verbose").stdout
        node.cli("restart", check=False)
        assert node.process.poll() is None and errors(node) == {"fuse"}
    finally:
        subprocess.run(["umount", node.directory / place], check=True)
    assert errors(node) == set() and (node.fuse / "lake/a").read_text() == "a"


def test_what_doctor_finds_is_in_every_report_until_it_is_repaired(node):
    file, store = node.directory / "larder.toml", node.directory / "store"
    file.write_text("[wrong")
    store.rename(node.directory / "elsewhere")
    assert errors(node) == {"config", "mount"}
    file.write_text(node.config)
    assert "reload" not in node.cli("status").stdout
    (node.directory / "elsewhere").rename(store)
    assert errors(node) == set()


def test_a_node_finds_an_invalid_file_by_itself(node):
    (node.directory / "larder.toml").write_text("[wrong")
    until(lambda: node.metric("larder_health_problems", check="config", severity="error"))


@pytest.fixture
def cluster(larder_on, minio, tmp_path):
    (key := tmp_path / "key").write_text("a secret of the cluster that is long enough\n")
    made = Cluster(lambda mounts, **options: larder_on(minio, mounts, **options), key, {"lake": f"s3://{minio.bucket()}"})
    made.more = 'writable = true\nfreshness = "1h"'
    return made


def test_the_dashboard_shows_the_lost_mount_of_another_node(cluster):
    cluster.mounted = True
    first, second = cluster.add(), cluster.add()
    cluster.agree()
    subprocess.run(["fusermount3", "-u", second.fuse], check=True)
    found = [it["what"] for it in api(first, "overview")["findings"]]
    assert found == [f"The FUSE mount is lost on {report(second)[0]['address']}"] and first.ready()


@pytest.fixture
def twins(cluster, tmp_path):
    """A node, an original and its copy, once each has noticed."""
    _, original = cluster.add(), cluster.add()
    cluster.agree()
    shutil.copytree(original.state, tmp_path / "copy/state", ignore=shutil.ignore_patterns("*.sock"))
    cluster.add(disk=tmp_path / "copy")
    for node in cluster.nodes:
        until(lambda node=node: "have the same ID" in node.cli("status", "--verbose").stdout)
    return cluster.nodes


def test_twins_serve_no_old_bytes_and_both_get_key_changes(cluster, twins):
    first, original, copy = twins
    assert errors(original) == {"node"}
    for turn, writer in enumerate(cluster.nodes * 2):
        writer.s3.put_object(Bucket="lake", Key="a", Body=b"%d" % turn)
        assert [cluster.read(node, "a") for node in cluster.nodes] == [b"%d" % turn] * 3
    assert first.cli("free", "/lake/a", check=False).returncode != 0

    give(original, "ana", [allow("*")])
    assert "ana" in copy.cli("keys", "list").stdout
    copy.stop()
    for node in (first, original):
        until(lambda node=node: node.cli("status").stdout.startswith("All is well."))


@FULL
def test_one_twin_does_not_confirm_for_the_other(twins):
    first, _, copy = twins
    give(first, "ana", [allow("*")])
    address = report(copy)[0]["address"]
    copy.process.send_signal(signal.SIGSTOP)
    try:
        done = first.cli("keys", "remove", "ana", check=False)
    finally:
        copy.process.send_signal(signal.SIGCONT)
    assert done.returncode == 1 and address in done.stderr


def test_a_store_that_fails_every_write_is_reported(tmp_path):
    def answer(request):
        if request.command == "GET":
            return 200, {}, b"<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>"
        return (404, {}, b"") if request.command == "HEAD" else (507, {}, b"<Error><Code>StorageFull</Code></Error>")

    keys = {"AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b", "AWS_REGION": "us-east-1"}
    with serving(answer) as url, running(tmp_path, {"lake": "s3://bucket"}, {"AWS_ENDPOINT_URL": url, **keys}) as larder:
        until(lambda: send(larder, "PUT", "/lake/a", body=b"x").status >= 500 and "507" in larder.cli("status").stdout)
