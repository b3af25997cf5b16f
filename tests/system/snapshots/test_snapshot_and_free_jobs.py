# SPDX-License-Identifier: Apache-2.0
"""Creating a snapshot and `free` are jobs: listed, followed, stopped and resumed like the others."""

import json
import subprocess
import threading
import urllib.parse

import pytest
from support.harness import BINARIES, ROOT, until
from support.jobs import jobs
from support.snapshots import PLACE, lines
from support.stores import serving

FILES = {f"d/{at:02}": bytes([at]) * 1_000 for at in range(20)}


@pytest.fixture(autouse=True)
def files(origin, bucket):
    for key, body in FILES.items():
        origin.s3.put_object(Bucket=bucket, Key=key, Body=body)


@pytest.fixture
def larder_without_writes(make_larder, bucket):
    (larder := make_larder({"lake": f"s3://{bucket}"})).start()
    return larder


def slow_down(proxy, method, part, milliseconds):
    proxy.faults({"match": {"method": method, "path_contains": part}, "action": {"delay": {"ms": milliseconds}}})


def spawn(larder, *words):
    command = [BINARIES / "larder", "--state", larder.state, *words]
    return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


def rewind(larder, job, change=lambda record: None):
    """Restarts the node with the job on disk as a crash just before its end would leave it."""
    larder.stop()
    path = larder.state / f"jobs/{job}.json"
    record = json.loads(path.read_text())
    record["order"]["course"] = "running"
    record["ranges"][0].update(is_done=False, end="")
    change(record)
    path.write_text(json.dumps(record))
    (larder.state / "job-tombstones").unlink()
    larder.start()


def test_a_snapshot_is_completed_after_sigkill(writable, proxy, stored):
    slow_down(proxy, "HEAD", "d/19", 60_000)
    with spawn(writable, "snapshot", "create", "lake", "v", "d", "--keep") as creating:
        until(lambda: [it["tally"]["files"] for it in jobs(writable)] == [19])
        writable.kill()
        assert creating.wait() != 0
    assert stored(f"{PLACE}/busy/") and not stored(f"{PLACE}/manifests/")
    proxy.faults()
    writable.start()
    [job] = jobs(writable)
    assert job["work"] == {"snapshot": {"path": "/lake/d/", "name": "v", "keep": True}}
    [last] = lines(writable, "jobs", job["id"], "--follow")
    assert (last["outcome"], last["tally"]["files"], last["bytes_found"]) == ("done", 20, 20_000)
    assert len(stored(f"{PLACE}/kept/")) == 20 and not stored(f"{PLACE}/busy/")
    writable.cli("rm", "-r", "/lake/d/")
    assert {key: writable.s3.get_object(Bucket="lake--v", Key=key)["Body"].read() for key in FILES} == FILES


def test_a_job_recognizes_only_its_own_manifest(writable):
    [created] = lines(writable, "snapshot", "create", "lake", "v", "--no-keep")
    [job] = jobs(writable)
    rewind(writable, job["id"])
    assert lines(writable, "jobs", job["id"], "--follow")[0]["tally"]["files"] == 20
    assert lines(writable, "snapshot", "list", "lake") == [created]
    rewind(writable, job["id"], lambda record: record["ranges"][0].update(attempt_began=1))
    followed = writable.cli("jobs", job["id"], "--follow", check=False)
    assert followed.returncode != 0 and "choose another name" in followed.stderr


def test_a_stopped_snapshot_releases_its_lease_and_can_be_resumed(writable, proxy, stored):
    slow_down(proxy, "HEAD", "d/19", 60_000)
    with spawn(writable, "snapshot", "create", "lake", "v", "--keep") as creating:
        until(lambda: [it["tally"]["files"] for it in jobs(writable)] == [19])
        job = jobs(writable)[0]["id"]
        assert "snapshot create lake v /lake/ --keep" in writable.cli("jobs", "stop", job).stdout
        assert creating.wait() == 1 and f"larder jobs resume {job}" in creating.stderr.read()
    until(lambda: not stored(f"{PLACE}/busy/"))
    assert not lines(writable, "snapshot", "list", "lake")
    proxy.faults()
    writable.cli("jobs", "resume", job)
    writable.cli("jobs", job, "--follow")
    assert [it["files"] for it in lines(writable, "snapshot", "list", "lake")] == [20]


def test_a_detached_snapshot_pauses_and_reports_what_changed(writable, origin, bucket, proxy):
    slow_down(proxy, "HEAD", "d/19", 6_000)
    job = writable.cli("snapshot", "create", "lake", "v", "--detach", "--no-keep").stdout.strip()
    until(lambda: jobs(writable)[0]["tally"]["files"] == 19)
    writable.cli("jobs", "pause", job)
    origin.s3.put_object(Bucket=bucket, Key="d/00", Body=b"changed")
    until(lambda: jobs(writable)[0]["tally"]["files"] == 20)
    assert not lines(writable, "snapshot", "list", "lake")
    writable.cli("jobs", "resume", job)
    followed = writable.cli("jobs", job, "--follow", check=False)
    assert followed.returncode == 1 and "/lake/d/00: changed while the snapshot" in followed.stderr
    assert lines(writable, "snapshot", "show", "lake@v")[0]["changed"] == ["d/00"]
    assert "can't be retried" in writable.cli("jobs", job, "--retry-failed", check=False).stderr


def test_what_is_refused_at_once_leaves_no_job(writable, larder_without_writes):
    writable.cli("snapshot", "create", "lake", "v", "--no-keep")
    for flags in ([], ["--detach"]):
        assert "choose another name" in writable.cli("snapshot", "create", "lake", "v", *flags, check=False).stderr
        assert larder_without_writes.cli("snapshot", "create", "lake", "w", *flags, check=False).returncode != 0
        assert writable.cli("free", "-r", "/sea/", *flags, check=False).returncode != 0
    assert len(jobs(writable)) == 1 and not jobs(larder_without_writes)


def test_free_is_listed_repeated_after_a_crash_and_purged(writable):
    writable.cli("load", "/lake/d/")
    assert lines(writable, "free", "/lake/d/00")[0]["files"] == 1
    job = writable.cli("free", "-r", "/lake/d/", "--detach").stdout.strip()
    [last] = lines(writable, "jobs", job, "--follow")
    assert (last["work"], last["tally"]["files"]) == ({"free": {"path": "/lake/d/", "recursive": True}}, 19)
    writable.cli("load", "/lake/d/")
    rewind(writable, job)
    assert lines(writable, "jobs", job, "--follow")[0]["tally"]["files"] == 20
    writable.cli("jobs", writable.cli("free", "-r", "/lake/none/", "--detach").stdout.strip(), "--follow")
    writable.cli("purge", "/lake/d")
    assert [it["work"]["free"]["path"] for it in jobs(writable)] == ["/lake/none/"]


def test_peers_list_these_jobs_and_a_missed_node_fails_a_free(make_cluster):
    first, second = make_cluster(2, writable=["lake"]).nodes
    first.cli("snapshot", "create", "lake", "v", "--no-keep")
    until(lambda: [it["outcome"] for it in jobs(second)] == ["done"])
    second.kill()
    missed = json.loads(first.cli("--json", "free", "-r", "/lake/d/", check=False).stdout)["untold"]
    last = jobs(first)[-1]
    assert len(missed) == 1 and (last["outcome"], [it["path"] for it in last["tally"]["faults"]]) == ("failed", missed)
    assert "0/0 files" in first.cli("jobs", last["id"]).stdout


def test_stored_jobs_of_both_kinds_resume(make_larder, bucket, tmp_path):
    subprocess.run(["tar", "-xf", ROOT / "tests/system/formats/jobs-2.tar.gz", "-C", tmp_path], check=True)
    larder = make_larder({"lake": f"s3://{bucket}"}, writable=["lake"])
    larder.state = tmp_path / "state"
    larder.start()
    packed = {next(iter(it["work"])): it["id"] for it in jobs(larder) if it["state"] == "paused"}
    larder.cli("load", "/lake/d/")
    for kind in ("free", "snapshot"):
        larder.cli("jobs", "resume", packed[kind])
        assert lines(larder, "jobs", packed[kind], "--follow")[0]["tally"]["files"] == 20
    assert [it["name"] for it in lines(larder, "snapshot", "list", "lake")] == ["v"]


@pytest.mark.parametrize("order, state", [("stop", "stopped"), ("pause", "paused")])
def test_an_acknowledged_change_survives_sigkill(writable, proxy, order, state):
    slow_down(proxy, "GET", "d/19", 60_000)
    job = writable.cli("load", "/lake/d/", "--detach").stdout.strip()
    writable.cli("jobs", order, job)
    writable.kill()
    writable.start()
    assert [it["state"] for it in jobs(writable)] == [state]


def test_a_late_stop_is_refused_and_a_late_crash_releases_the_lease(writable, origin, bucket, proxy, stored):
    slow_down(proxy, "PUT", "manifests/v", 3_000)
    job = writable.cli("snapshot", "create", "lake", "v", "--keep", "--detach").stdout.strip()
    path = writable.state / f"jobs/{job}.json"
    until(lambda: "attempt_began" in path.read_text())
    for order in ("stop", "pause"):
        assert "too late" in writable.cli("jobs", order, job, check=False).stderr
    record = path.read_text()
    [marker] = stored(f"{PLACE}/busy/")
    until(lambda: jobs(writable)[0]["state"] == "done")
    assert [it["name"] for it in lines(writable, "snapshot", "list", "lake")] == ["v"]
    writable.stop()
    path.write_text(record)
    (writable.state / "job-tombstones").unlink()
    origin.s3.put_object(Bucket=bucket, Key=f"{PLACE}/busy/{marker.rpartition('/')[2]}")
    writable.start()
    until(lambda: jobs(writable)[0]["state"] == "done")
    assert not stored(f"{PLACE}/busy/")


def test_findings_survive_a_crash_after_the_manifest(make_larder, tmp_path):
    (top := tmp_path / "top").mkdir()
    (top / "file").write_text("1")
    (top / "dangling").symlink_to("nowhere")
    (larder := make_larder({"lake": f"file://{top}"}, writable=["lake"])).start()
    assert "unreadable" in larder.cli("snapshot", "create", "lake", "v", "--no-keep", check=False).stdout
    [job] = jobs(larder)
    rewind(larder, job["id"])
    until(lambda: jobs(larder)[0]["state"] == "done")
    assert jobs(larder)[0]["tally"]["faults"] == job["tally"]["faults"]


def test_freeing_one_file_is_a_job_only_if_detached(writable):
    writable.cli("free", "/lake/d/00")
    assert not jobs(writable)
    job = writable.cli("free", "/lake/d/00", "--detach").stdout.strip()
    assert [it["id"] for it in jobs(writable)] == [job]
    # This is how the previous release asks, and it can't parse a `free`.
    command = ["curl", "-sS", "--unix-socket", writable.state / "larder.sock", "http://larder/v1/jobs"]
    assert json.loads(subprocess.check_output(command)) == []


def test_a_mistake_alerts_only_if_no_command_reported_it(writable, proxy):
    assert "no files" in writable.cli("snapshot", "create", "lake", "e", "typo", "--no-keep", check=False).stderr
    slow_down(proxy, "HEAD", "d/19", 60_000)
    holder = writable.cli("snapshot", "create", "lake", "v", "--keep", "--detach").stdout.strip()
    until(lambda: jobs(writable)[-1]["tally"]["files"] == 19)
    writable.cli("jobs", "pause", holder)
    assert f"larder jobs resume {holder}" in writable.cli("snapshot", "create", "lake", "w", "--keep", check=False).stderr
    writable.cli("snapshot", "create", "lake", "e", "unseen", "--detach", "--no-keep")
    until(lambda: "unseen" in writable.cli("status", check=False).stdout)
    assert writable.metric("larder_jobs_failed") == 1


def test_a_waiting_command_is_told_of_a_shutdown(writable, proxy):
    slow_down(proxy, "HEAD", "d/19", 60_000)
    with spawn(writable, "snapshot", "create", "lake", "v", "--no-keep") as creating:
        until(lambda: [it["tally"]["files"] for it in jobs(writable)] == [19])
        writable.stop()
        assert creating.wait() != 0 and "resumes on the next start" in creating.stderr.read()


class NameNode:
    """Has one file, and native snapshots. It holds listings of those until `released`, and refuses writes."""

    def __init__(self, exists):
        self.exists, self.changes = exists, []
        self.asked, self.released = threading.Event(), threading.Event()

    def __call__(self, request):
        url = urllib.parse.urlsplit(request.path)
        path, op = url.path.removeprefix("/webhdfs/v1").rstrip("/"), dict(urllib.parse.parse_qsl(url.query))["op"]
        denied = 403, {}, {"RemoteException": {"exception": "AccessControlException", "message": "refused"}}
        if op.endswith("SNAPSHOT"):
            self.asked.set()
            if self.exists == (op == "CREATESNAPSHOT"):
                return denied
            self.exists = not self.exists
            self.changes.append(op.removesuffix("SNAPSHOT"))
            return 200, {}, {}
        if request.command != "GET":
            return denied
        if ".snapshot" in path and self.asked.is_set():
            self.released.wait(60)
        file = {"pathSuffix": "f", "type": "FILE", "length": 1, "modificationTime": 1, "permission": "644"}
        path = path.replace("/.snapshot/v", "") if self.exists else path
        if path == "/lake" and op == "LISTSTATUS_BATCH":
            return 200, {}, {"DirectoryListing": {"partialListing": {"FileStatuses": {"FileStatus": [file]}}, "remainingEntries": 0}}
        if path in ("/lake", "/lake/f"):
            return 200, {}, {"FileStatus": file | {"pathSuffix": "", "type": "DIRECTORY" if path == "/lake" else "FILE"}}
        return 404, {}, {"RemoteException": {"exception": "FileNotFoundException", "message": path}}


@pytest.mark.parametrize("is_users, changes", [(False, ["CREATE", "DELETE"] * 2), (True, [])])
def test_a_resumed_snapshot_replaces_only_its_own_native_snapshot(make_larder, is_users, changes):
    namenode = NameNode(exists=is_users)
    with serving(namenode) as url:
        (larder := make_larder({"lake": f"webhdfs://{url[7:]}/lake"}, writable=["lake"])).start()
        larder.cli("snapshot", "create", "lake", "v", "--detach")
        until(namenode.asked.is_set)
        larder.kill()
        namenode.released.set()
        larder.start()
        # The manifest is refused, so the job also deletes the native snapshot if it owns it.
        until(lambda: jobs(larder)[0]["outcome"] == "failed")
        assert jobs(larder)[0]["files_found"] == 1 and namenode.changes == changes
