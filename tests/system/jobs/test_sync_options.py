# SPDX-License-Identifier: Apache-2.0
# ruff: noqa: F811
"""What goes with a file, what counts as a copy, and the places that a job takes."""

import os
import time

import pytest
from support.harness import FULL
from support.two_stores import jobs, make_nodes, new, old  # noqa: F401

HEADERS = {
    "ContentType": "text/csv", "ContentEncoding": "gzip", "ContentLanguage": "de",
    "CacheControl": "max-age=5", "ContentDisposition": "attachment",
}


@pytest.fixture
def one(make_nodes):
    return make_nodes(1)[0]


def test_metadata_travels_also_through_a_directory(one, old, new, tmp_path):
    old.put("d/a", b"not unpacked", Metadata={"colour": "blue"}, Tagging="team=a%20b", **HEADERS)
    date = old.head("d/a")["LastModified"].timestamp()
    time.sleep(1.1)
    here = tmp_path / "new" / "here"
    one.cli("sync", "/old/d", "/new/plain")
    one.cli("sync", "--metadata", "tags,storage-class", "/old/d", "/new/tagged")
    one.cli("sync", "/old/d", f"file://{here}")
    one.cli("sync", f"file://{here}", "/new/back")
    assert int((here / "a").stat().st_mtime) == date
    for key, tags in [("plain/a", []), ("tagged/a", [{"Key": "team", "Value": "a b"}]), ("back/a", [])]:
        head = new.head(key)
        assert {name: head[name] for name in HEADERS} == HEADERS
        assert (head["Metadata"]["colour"], int(float(head["Metadata"]["mtime"]))) == ("blue", date)
        assert new.s3.get_object_tagging(Bucket=new.bucket, Key=key)["TagSet"] == tags


def test_one_store_copies_between_its_buckets(make_nodes, old, origin, bucket, stored):
    old.put("d/a b", bytes(500_000), ContentType="text/csv")
    # Ceph enforces If-None-Match only on uploads, so it copies only files that replace others.
    origin.s3.put_object(Bucket=bucket, Key="d/a b", Body=b"older")
    larder = make_nodes(1, new=old.mount().replace(old.bucket, bucket))[0]
    larder.cli("sync", "/old/d", "/new/d")
    assert stored() == old.all() and old.proxy.bytes() < 20_000
    head = origin.s3.head_object(Bucket=bucket, Key="d/a b")
    assert head["ContentType"] == "text/csv" and "mtime" in head["Metadata"]
    # Where it refuses that, the bytes pass through.
    old.put("d/a b", b"next")
    old.hurt("PUT", "", {"status": {"code": 403}}, times=1)
    larder.cli("sync", "/old/d", "/new/d")
    assert stored() == old.all()


def test_a_change_of_equal_length_is_found_and_no_change_costs_listings(one, old, new, tmp_path):
    (tmp_path / "here").mkdir()
    file, sync = tmp_path / "here" / "a", ["sync", f"file://{tmp_path}/here", "/new/d"]
    for body in (b"one", b"two"):
        file.write_bytes(body)
        os.utime(file, (1, 1))
        one.cli(*sync)
        assert new.all() == {"d/a": body}
    new.proxy.reset()
    one.cli(*sync)
    assert new.proxy.requests() == 1
    old.put("d/a", b"six")
    for option, expected in [("--size-only", b"two"), ("--no-overwrite", b"two"), ("--checksum", b"six")]:
        one.cli("sync", option, "/old/d", "/new/d")
        assert new.all() == {"d/a": expected}


def test_named_files_are_looked_up_and_nothing_is_listed(one, old, new, tmp_path):
    bodies = old.fill(5)
    (tmp_path / "list").write_bytes(b"\xef\xbb\xbf00003\r\n./00001\r\nnone\r\n00003")
    reads = len(old.asked("GET"))
    told = one.cli("sync", "--files-from", tmp_path / "list", "/old/d/", "/new/d", check=False)
    assert told.returncode == 1 and "/old/d/none: no such file" in told.stderr
    assert new.all() == {key: bodies[key] for key in ("d/00001", "d/00003")}
    assert len(old.asked("GET")) == reads + 2


def test_single_files_and_local_paths(one, old, new, tmp_path):
    old.put("a", b"bytes")
    one.cli("sync", "/old/a", "/new/d/")
    one.cli("verify", "/old/a", "/new/d/a")
    one.cli("cp", "/old/a", f"file://{tmp_path}/b")
    one.cli("mv", f"file://{tmp_path}/b", "/new/c")
    one.cli("cp", "-r", "/new/d", f"file://{tmp_path}/")
    assert new.all() == {"c": b"bytes", "d/a": b"bytes"} and not (tmp_path / "b").exists()
    assert (tmp_path / "d" / "a").read_bytes() == b"bytes"


def test_markers_are_directories_and_nothing_is_removed_behind_a_link(one, old, tmp_path):
    for key, body in {"d/": b"", "d/full/": b"", "d/full/a": b"1", "d/empty/": b""}.items():
        old.put(key, body)
    here = tmp_path / "here"
    for command in ("sync", "sync", "verify"):
        one.cli(command, "/old/d", f"file://{here}")
    assert (here / "empty").is_dir()
    (here / "link").symlink_to("full")
    one.cli("sync", "--delete", "/old/d", f"file://{here}")
    assert (here / "full" / "a").exists() and not (here / "link").is_symlink()


def test_markers_are_compared_without_reading_them(one, old, tmp_path):
    """A local directory is a marker only while it is empty. A copy may fill it at any time, and a read would then fail."""
    old.put("d/empty/", b"")
    (tmp_path / "here/empty").mkdir(parents=True)
    one.cli("verify", "/old/d", f"file://{tmp_path}/here")
    assert f"/{old.bucket}/d/empty/" not in old.asked("HEAD") + old.asked("GET")


def test_a_job_waits_for_its_window(one, old, new):
    old.fill(1)
    at = lambda hours: time.strftime("%H:%M", time.localtime(time.time() + hours * 3600))
    one.cli("sync", "--detach", "--window", f"{at(2)}-{at(-2)}", "/old/d", "/new/later")
    one.cli("sync", "--window", f"{at(-2)}-{at(2)}", "/old/d", "/new/now")
    time.sleep(1)
    assert list(new.tags()) == ["now/00000"] and jobs(one)[0]["state"] == "running"


def test_verify_reports_as_rclone_does(one, old, new, tmp_path):
    for side, files in [(old, "same=1 other=1 missing=1"), (new, "same=1 other=2 extra=1")]:
        for file in files.split():
            side.put(*file.split("="))
    told = one.cli("verify", "--report", tmp_path / "report", "/old", "/new", check=False)
    lines = ["* /old/other", "+ /old/missing", "- /new/extra", "= /old/same"]
    assert told.returncode == 1 and sorted((tmp_path / "report").read_text().splitlines()) == lines
    assert "after a repair, run `larder jobs" in told.stderr
    assert "4/4 files" in one.cli("jobs").stdout
    assert "3 files, 3 B verified in" in one.cli("verify", "/old").stderr


def test_two_reads_in_one_mount_do_not_wait_for_each_other(make_nodes, old):
    old.fill(40)
    larder = make_nodes(1, old=old.mount("max_concurrent_requests = 4"))[0]
    larder.cli("cp", "-r", "/old/d", "/old/e")
    assert "40 files" in larder.cli("verify", "--read", "/old/d", "/old/e").stderr


@FULL
def test_verify_finds_rot_at_the_store(one, new):
    new.fill(3)
    with open(new.server.directory / "data" / new.bucket / "d" / "00001", "r+b") as file:
        file.write(b"rot!")
    told = one.cli("verify", "/new/d", check=False)
    assert told.returncode == 1 and "/new/d/00001: content does not match" in told.stderr


def test_bad_input_gets_one_sentence(make_nodes, old, new):
    old.fill(1)
    larder = make_nodes(1, fixed=new.mount())[0]
    for command, sentence in [
        ("sync /old/d /old/d", "is the same as or inside"),
        ("sync /old/d /old/d/e", "is the same as or inside"),
        ("sync /old/d /fixed/d", "read-only"),
        ("sync /old/none /new/d", "no files found under"),
        ("sync /old/d s3://bucket", "use /MOUNT/"),
        ("sync --include [a /old/d /new/d", "invalid pattern"),
        ("sync --window 22-6 /old/d /new/d", "invalid time window"),
        ("sync --files-from /dev/null /old/d /new/d", "the list is empty"),
        ("mv -r --size-only /old/d /new/d", "with a verified copy"),
    ]:
        told = larder.cli(*command.split(), check=False)
        assert told.returncode > 1 and sentence in told.stderr, command
        assert told.stderr.count("\n") == 1
    assert not new.tags()


def test_what_a_disk_can_not_hold_is_named_and_leaves_nothing(one, old, disk):
    free = os.statvfs(disk.path)
    with open(disk.path / "filler", "wb") as filler:
        os.posix_fallocate(filler.fileno(), 0, free.f_bavail * free.f_frsize - (1 << 20))
    for key, body in {"d/large": bytes(20 << 20), "d/../out": b"1", "d/" + "n" * 300: b"1"}.items():
        old.put(key, body)
    told = one.cli("sync", "/old/d", f"file://{disk.path}/d", check=False)
    assert told.returncode == 1 and "no space left for" in told.stderr
    assert told.stderr.count("is not a valid file name") == 2
    assert [it.name for it in disk.path.rglob("*") if it.is_file()] == ["filler"]
