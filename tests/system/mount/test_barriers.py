# SPDX-License-Identifier: Apache-2.0
# ruff: noqa: F811
"""`sync`, `larder flush` and `larder stop` succeed only if the store has all that they cover, whatever became of an upload."""

import json
import os
import shutil
import subprocess
import time

import pytest
from botocore.exceptions import ClientError
from support.harness import ROOT, WAIT_S, call, until
from support.proxied_lake import error_of, settled
from support.queuing_lake import HELD, pretend_reboot, sync, unmounted  # noqa: F401
from support.trees import MIB
from support.uploads import waiting

FAILED, UNAVAILABLE = 1, 6


@pytest.fixture
def lake(unmounted):
    return unmounted.start()


def code_of(lake, *command):
    return lake.larder.cli(*command, check=False).returncode


@pytest.mark.parametrize("restart", [None, "kill"])
def test_what_waits_for_a_rejected_upload_is_given_up_with_it(unmounted, restart):
    old = {"step-0.pt": "weights", "latest": "0"}
    for name, text in old.items():
        unmounted.put(name, text)
    lake = unmounted.start()
    lake.refuse(400, "step-1")
    lake.write("step-1.tmp", "newer")
    lake.write("latest", "1")
    (lake.root / "step-0.pt").unlink()
    if restart:
        lake.restart(restart)
    assert error_of(sync, lake.root) == "EIO"
    lake.write("other.tmp", "other")
    assert error_of(os.rename, lake.root / "step-1.tmp", lake.root / "step-1.pt") == "EIO"
    assert error_of(os.rename, lake.root / "other.tmp", lake.root / "step-1.tmp") == "EIO"
    (lake.root / "step-1.tmp").unlink()
    assert [error_of(sync, lake.root) for _ in range(2)] == ["EIO", None]
    assert (lake.texts(), settled(lake.larder)) == (old | {"other.tmp": "other"}, {"latest": b"1"})
    assert [(lake.root / it).read_text() for it in old] == list(old.values())


@pytest.mark.parametrize("restart", [None, "crash", "kill"])
def test_rm_discards_rejected_uploads_and_frees_the_mount(unmounted, restart):
    unmounted.put("rejected-overwrite", "old"), unmounted.put("a", "a")
    lake = unmounted.start()
    lake.refuse(400, "rejected")
    names = ["rejected-overwrite", "rejected-1", "rejected-2"]
    for name in names:
        lake.write(name, "new")
    assert code_of(lake, "flush") == UNAVAILABLE
    if restart:
        lake.restart(restart)
    for name in reversed(names):
        (lake.root / name).unlink()
    (lake.root / "a").rename(lake.root / "b")
    lake.write("_SUCCESS", "")
    lake.larder.cli("flush")
    assert (lake.texts(), settled(lake.larder)) == ({"b": "a", "_SUCCESS": ""}, {})


def test_a_queue_counts_although_this_start_cannot_upload_it(unmounted):
    unmounted.put("old/file", "old")
    lake, larder = unmounted.start(), unmounted.larder
    lake.hold()
    (lake.root / "old/file").unlink()
    usual = larder.config, larder.fuse, larder.mounts, larder.writable
    larder.kill()
    subprocess.run(["fusermount3", "-uz", larder.fuse], check=True)
    lake.proxy.faults()
    for mount, fuse in [("lake", None), ("renamed", larder.fuse)]:
        larder.config, larder.fuse, larder.mounts, larder.writable = None, fuse, {mount: f"s3://{lake.bucket}"}, [mount]
        larder.start()
        for path in [[], [f"/{mount}/held"], [f"/{mount}/old"]]:
            assert code_of(lake, "flush", *path) == UNAVAILABLE, (mount, path)
        assert f"/lake/{HELD}" in larder.cli("flush", f"/{mount}/held", check=False).stderr
        larder.cli("flush", f"/{mount}/elsewhere")
        assert code_of(lake, "stop") == UNAVAILABLE
        larder.stop()
        assert larder.process.returncode == FAILED
    larder.config, larder.fuse, larder.mounts, larder.writable = usual
    larder.start()
    larder.cli("flush")
    assert lake.stored() == {HELD: b"held"}


def test_a_queue_counts_in_every_mount_that_shows_its_files(unmounted):
    unmounted.larder.mounts["inner"] = f"s3://{unmounted.bucket}/held"
    unmounted.larder.writable.append("inner")
    lake = unmounted.start()
    inner = lake.root.parent / "inner"
    lake.hold()
    assert (code_of(lake, "flush", "/inner"), error_of(sync, inner)) == (UNAVAILABLE, "EIO")
    assert error_of((inner / "_SUCCESS").touch) == "EIO"
    assert lake.stored() == {}
    lake.proxy.faults()
    assert (inner / "file").read_text() == "held"


def test_an_upload_that_began_before_a_barrier_does_not_fail_it(lake):
    lake.hold()
    lake.proxy.delay(delay_ms=700)
    until(lambda: json.loads(call(f"{lake.proxy.control}/faults"))[0]["fired"])
    lake.proxy.faults()
    lake.proxy.delay(delay_ms=0)
    sync(lake.root)
    assert lake.stored() == {HELD: b"held"}


@pytest.mark.parametrize("change", ["rename", "removal", "commit"])
def test_a_call_that_waits_for_an_upload_is_given_up_with_it(unmounted, change):
    old = {"latest": "0", "_versions/0": "commit"}
    for name, text in (old | {"state": "one"}).items():
        unmounted.put(name, text)
    lake = unmounted.start()
    changes = {
        "rename": lambda: os.rename(lake.root / "latest", lake.root / "previous"),
        "removal": lambda: os.unlink(lake.root / "latest"),
        "commit": lambda: lake.write("_versions/1", "commit"),
    }
    lake.hold()
    lake.write("state", "two")
    lake.server.s3.delete_object(Bucket=lake.bucket, Key="state")
    # The call is in line before the held file arrives, and the overwrite behind that file loses.
    lake.proxy.faults({"match": {"method": "PUT", "path_contains": HELD}, "action": {"delay": {"ms": 3000}}})
    assert error_of(changes[change]) in ("EIO", "ESTALE")
    kept = {"state": b"two"} | ({"_versions/1": b"commit"} if change == "commit" else {})
    assert (settled(lake.larder), lake.texts()) == (kept, old)


@pytest.mark.parametrize("route", ["close", "rename", "s3"])
def test_a_marker_fails_once_for_a_queued_file_that_a_reboot_has_set_aside(lake, route):
    lake.hold()
    lake.larder.kill()
    pretend_reboot(lake.larder)
    lake.proxy.faults()
    lake.larder.start()
    lake.restart("kill")
    (lake.root / "other").mkdir()
    lake.write("other/_SUCCESS", "")
    lake.write("next", "ok")
    # Neither of these says that the directory is complete.
    lake.write("held/empty", "")
    lake.larder.s3.delete_object(Bucket="lake", Key="held/_SUCCESS")

    def mark():
        if route == "close":
            return error_of(lake.write, "held/_SUCCESS", "ok")
        if route == "rename":
            return error_of(os.rename, lake.root / "next", lake.root / "held/_SUCCESS")
        try:
            lake.larder.s3.put_object(Bucket="lake", Key="held/_SUCCESS", Body=b"ok")
        except ClientError as error:
            return error.response["ResponseMetadata"]["HTTPStatusCode"]
        return None

    assert mark() == (400 if route == "s3" else "EIO")
    settled(lake.larder)
    assert lake.stored("held/_") == {}
    assert mark() is None
    assert [error_of(sync, lake.root) for _ in range(2)] == ["EIO", None]
    assert lake.texts()["held/_SUCCESS"] == "ok"


def test_a_file_that_is_set_aside_fails_the_next_barrier_and_every_stop(unmounted):
    lake, larder = unmounted, unmounted.larder
    lake.put("run/results", "head\n")
    larder.start()
    results = open(lake.root / "run/results", "ab", buffering=0)  # noqa: SIM115
    results.write(b"mine\n")
    lake.put("run/results", "theirs\n")
    assert error_of(results.close) == "ESTALE"
    larder.cli("flush", "/lake/elsewhere")
    stopped = larder.cli("stop", check=False)
    assert stopped.returncode == FAILED and "/lake/run/results" in stopped.stderr
    assert larder.process.wait(WAIT_S) == 0
    larder.start()
    lake.restart("stop")
    assert [error_of(sync, lake.root / "run") for _ in range(2)] == ["EIO", None]
    assert code_of(lake, "stop") == FAILED
    larder.process.wait(WAIT_S)
    larder.start()
    larder.cli("flush")
    os.unlink(waiting(larder)["kept"]["oldest"][0]["place"])
    larder.cli("stop")


def test_the_rename_of_a_directory_reports_a_file_that_was_set_aside(unmounted):
    lake = unmounted
    lake.put("run.tmp/results", "head\n")
    lake.larder.start()
    results = open(lake.root / "run.tmp/results", "ab", buffering=0)  # noqa: SIM115
    results.write(b"mine\n")
    lake.put("run.tmp/results", "theirs\n")
    assert error_of(results.close) == "ESTALE"
    until(lambda: waiting(lake.larder)["kept"]["oldest"])
    assert [error_of(os.rename, lake.root / "run.tmp", lake.root / "run") for _ in range(2)] == ["EIO", None]


def test_the_last_checkpoint_stays_if_the_next_one_bypasses_the_queue_and_fails(unmounted):
    unmounted.put("step-0.pt", "weights")
    lake = unmounted.start()
    lake.refuse(400, "step-1")
    # A table's commit is always written through.
    (lake.root / "_versions").mkdir()
    assert error_of(lake.write, "_versions/step-1", "newer")
    assert error_of(os.unlink, lake.root / "step-0.pt") == "EIO"
    (lake.root / "_versions/step-1").unlink(), (lake.root / "step-0.pt").unlink()
    sync(lake.root)
    assert lake.texts() == {}


def test_a_barrier_covers_a_file_whose_close_has_failed(unmounted):
    lake = unmounted
    lake.larder.start()
    lake.refuse(400, "result")
    assert error_of(lake.write, "result", "text") is not None
    assert error_of(sync, lake.root) == "EIO"
    flushed = lake.larder.cli("flush", check=False)
    assert flushed.returncode == UNAVAILABLE and "/lake/result" in flushed.stderr
    lake.proxy.faults()
    sync(lake.root)
    assert lake.texts() == {"result": "text"}


def test_a_denied_removal_fails_a_barrier_after_any_number_of_restarts(unmounted):
    unmounted.put("a/locked", "kept"), unmounted.put("b/locked", "kept")
    lake = unmounted.start()
    lake.proxy.faults({"match": {"method": "DELETE"}, "action": {"status": {"code": 403}}})
    (lake.root / "a/locked").unlink(), (lake.root / "b/locked").unlink()
    assert settled(lake.larder) == {}
    for how in ["stop", "kill", "kill"]:
        lake.restart(how)
    assert [error_of(sync, lake.root / "a") for _ in range(2)] == ["EIO", None]
    stopped = lake.larder.cli("stop", check=False)
    assert stopped.returncode == FAILED and "/lake/b/locked" in stopped.stderr


@pytest.mark.parametrize("is_changed_later", [False, True])
def test_a_queue_survives_a_reboot_that_cuts_off_its_upload(unmounted, is_changed_later):
    unmounted.put("previous", "old")
    lake = unmounted.start()
    lake.proxy.faults({"match": {"method": "PUT", "path_contains": "next"}, "action": {"status": {"code": 503}}})
    lake.write("next", "new")
    (lake.root / "previous").unlink()
    lake.larder.process.terminate()
    until((lake.larder.state / "staging/queue.synced").exists)
    lake.larder.kill()
    if is_changed_later:
        [record] = lake.larder.state.glob("staging/*.json")
        record.with_suffix("").write_bytes(b"new\0")
    pretend_reboot(lake.larder)
    lake.proxy.faults()
    lake.larder.start()
    outcome = error_of(sync, lake.root), lake.texts(), settled(lake.larder)
    assert outcome == (("EIO", {"previous": "old"}, {"next": b"new\0"}) if is_changed_later else (None, {"next": "new"}, {}))


def test_a_stored_queue_that_was_synced_is_resumed_in_another_boot(unmounted):
    lake = unmounted
    shutil.unpack_archive(ROOT / "tests/system/formats/staging-5.tar.gz", lake.larder.state)
    lake.larder.start()
    # The example also has a file that was set aside, and that no barrier has reported yet.
    assert [error_of(sync, lake.root) for _ in range(2)] == ["EIO", None]
    assert (lake.stored(), settled(lake.larder)) == ({HELD: b"held", "_SUCCESS": b""}, {"lost": b"mine"})


def test_a_stored_note_of_a_queued_file_fails_one_marker(unmounted):
    shutil.unpack_archive(ROOT / "tests/system/formats/staging-6.tar.gz", unmounted.larder.state)
    unmounted.larder.start()
    assert [error_of(unmounted.write, "_SUCCESS", "ok") for _ in range(2)] == ["EIO", None]


def test_a_queued_change_spares_a_multipart_object_that_began_before_it(unmounted):
    unmounted.put("removed", "old")
    lake, s3 = unmounted.start(), unmounted.server.s3
    lake.hold()
    uploads = [{"Bucket": lake.bucket, "Key": key} for key in ["written.done", "removed"]]
    with open(lake.root / "written.done", "w") as written:
        assert (lake.root / "removed").read_text() == "old"
        # Amazon gives such an object the time of its start. With MinIO, completing it early has that effect.
        for upload in uploads:
            upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
            part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=bytes(MIB))["ETag"]}
            s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
        until(lambda: time.time() > lake.head("removed")["LastModified"].timestamp() + 2)
        written.write("mine")
    (lake.root / "removed").unlink()
    lake.proxy.faults()
    assert error_of(sync, lake.root) == "EIO"
    assert settled(lake.larder) == {"written.done": b"mine"}
    assert [lake.head(it["Key"])["ContentLength"] for it in uploads] == [MIB, MIB]
