# SPDX-License-Identifier: Apache-2.0
"""What a snapshot must never give, and what a removal or a restore must never take."""

import base64
import datetime
import decimal
import hashlib
import json
import os
import shutil
import subprocess

import duckdb
import pyarrow
import pyarrow.parquet
import pytest
from support.harness import BINARIES, until
from support.snapshots import PLACE, fill, findings, lines, put, refusal, tree


@pytest.fixture
def files(tmp_path):
    (tmp_path / "files").mkdir()
    return tmp_path / "files"


@pytest.fixture
def local(make_larder, files):
    (larder := make_larder({"lake": f"file://{files}"}, writable=["lake"])).start()
    return larder


def test_kept_copies_are_verified_by_the_checksums_of_the_manifest(local, files):
    put(files, {"a": "old"})
    local.cli("snapshot", "create", "lake", "v", "--keep")
    put(files, {"a": "new"})
    assert "/lake/a: the store has no checksum" in refusal(local, "verify", "/lake")
    assert "1 other was read, but has no checksum" in local.cli("verify", "/lake", "--allow-unchecked").stderr
    assert "no checksum" not in local.cli("verify", "/lake@v").stderr
    reply = local.s3.get_object(Bucket="lake--v", Key="a", ChecksumMode="ENABLED")
    assert base64.b64decode(reply["ChecksumSHA256"]) == hashlib.sha256(b"old").digest()
    assert reply["Body"].read() == b"old"


def test_a_file_that_got_its_date_back_is_another_one(local, files):
    put(files, {"a": "old"})
    os.utime(files / "a", (1, 1))
    local.cli("snapshot", "create", "lake", "bare", "--no-keep")
    local.cli("snapshot", "create", "lake", "kept", "--keep")
    put(files, {"a": "new"})
    os.utime(files / "a", (1, 1))
    assert "no longer has a" in refusal(local, "cat", "/lake@bare/a")
    subprocess.run(["chmod", "-R", "g+w", files / PLACE], check=True)
    assert not lines(local, "snapshot", "verify", "lake@kept") and local.cli("cat", "/lake@kept/a").stdout == "old"


def test_a_name_stays_taken_where_the_manifest_was_wiped(local, make_larder, files):
    put(files, {"a": "old", "b": "old"})
    local.cli("snapshot", "create", "lake", "v", "--no-keep")
    local.cli("cat", "/lake@v/a")
    shutil.rmtree(files / PLACE)
    put(files, {"a": "newer", "b": "newer"})
    assert "choose another name" in refusal(local, "snapshot", "create", "lake", "v", "--no-keep")
    (other := make_larder(local.mounts, writable=["lake"])).start()
    other.cli("snapshot", "create", "lake", "v", "--no-keep")
    local.stop()
    local.start()
    assert "differs from the one this node read" in refusal(local, "cat", "/lake@v/b")


def test_a_repeated_command_leaves_the_first_its_turn(writable, origin, bucket, proxy):
    fill(writable, {"a": b"a"})
    writable.cli("snapshot", "create", "lake", "one", "--keep")

    def marks():
        return origin.s3.list_objects_v2(Bucket=bucket, Prefix=f"{PLACE}/busy/")["KeyCount"]

    proxy.delay(delay_ms=700)
    with subprocess.Popen([BINARIES / "larder", "--state", writable.state, "snapshot", "remove", "lake@one"]) as first:
        until(marks)
        assert "one is being created or removed" in refusal(writable, "snapshot", "remove", "lake@one")
        assert marks() == 1
        proxy.delay(delay_ms=0)
    assert first.returncode == 0 and marks() == 0


def test_a_file_whose_copy_is_refused_is_named(writable, origin, bucket, proxy):
    origin.s3.put_object(Bucket=bucket, Key="a", Body=b"1")
    refusal = {"status": {"code": 412}}
    proxy.faults({"match": {"method": "PUT", "path_contains": f"{PLACE}/kept"}, "action": refusal})
    made = writable.cli("--json", "snapshot", "create", "lake", "one", "--keep", check=False)
    assert made.returncode == 1 and '"a"' in made.stdout, made


def test_marks_that_were_left_give_way(local, files):
    mine = (local.state / "worker-id").read_text().strip()
    put(files, {"a": "a", f"{PLACE}/busy/v@other-1": "", f"{PLACE}/busy/w@{mine}-1": "", f"{PLACE}/busy/v": ""})
    assert "v is being created or removed" in refusal(local, "snapshot", "create", "lake", "v", "--keep")
    os.utime(files / PLACE / "busy/v@other-1", (1, 1))
    local.cli("snapshot", "create", "lake", "v", "--keep")
    assert not list(files.glob(f"{PLACE}/busy/*"))


def test_a_removal_spares_what_any_other_needs_and_passes_a_changed_block(local, files):
    put(files, {"d/a": "1", "e/b": "1", "e/c": "1"})
    for name, path in {"all": "", "d": "d", "e": "e", "changed": "d"}.items():
        local.cli("snapshot", "create", "lake", name, path, "--keep")
        put(files, {"e/c": name})
    sound = (manifest := files / PLACE / "manifests/changed.jsonl.gz").read_bytes()
    manifest.write_bytes(sound[:20] + b"xx" + sound[22:])
    for name, copies in {"changed": 0, "all": 1}.items():
        before = tree(files / PLACE)
        told = json.loads(local.cli("--json", "snapshot", "remove", "--dry-run", f"lake@{name}").stdout)
        assert told == {"copies": copies, "bytes": copies, "with_own": False} and tree(files / PLACE) == before
        local.cli("snapshot", "remove", f"lake@{name}")
    assert sorted(tree(files / PLACE / "kept").values()) == [b"1", b"1", b"d"]


def test_a_restore_spares_other_snapshots(local, files):
    put(files, {".snapshot/v/a": "old", "a": "newer", "new": "n", f"inner/{PLACE}/manifests/w.jsonl.gz": "w"})
    local.cli("snapshot", "create", "lake", "v")
    assert not any(".snapshot/" in path for _, path in findings(local, "diff", "lake@v", "lake"))
    local.cli("snapshot", "restore", "lake@v", "--delete", "--yes")
    assert {name: body for name, body in tree(files).items() if not name.startswith(PLACE)} == {
        ".snapshot/v/a": b"old", "a": b"old", f"inner/{PLACE}/manifests/w.jsonl.gz": b"w"}


def test_a_restore_gives_modes_back(local, files):
    modes = {"script": 0o755, "secret": 0o600}
    for name, mode in modes.items():
        put(files, {name: name})
        (files / name).chmod(mode)
    local.cli("snapshot", "create", "lake", "v", "--keep")
    local.cli("rm", "--recursive", "--yes", "/lake/")
    local.cli("snapshot", "restore", "lake@v", "--yes")
    assert {name: (files / name).stat().st_mode & 0o777 for name in modes} == modes


def test_a_restore_changes_nothing_behind_links(local, files):
    put(files, {"run/1.pt": "first", "run/last.pt": "first", "raw/x": "x"})
    local.cli("snapshot", "create", "lake", "v", "run", "--keep")
    put(files, {"run/2.pt": "second"})
    (files / "run/last.pt").unlink()
    (files / "run/last.pt").symlink_to("2.pt")
    for words in [[], ["--yes"]]:
        assert "through the symbolic link /lake/run/last.pt" in refusal(local, "snapshot", "restore", "lake@v", *words)
    assert (files / "run/2.pt").read_text() == "second"
    (files / "run/last.pt").unlink()
    (files / "run/raw").symlink_to("../raw")
    local.cli("snapshot", "restore", "lake@v", "--delete", "--yes", check=False)
    assert (files / "raw/x").exists() and (files / "run/last.pt").read_text() == "first"


def test_a_job_is_the_first_to_name_it(local, make_larder, files):
    put(files, {"a": "a"})
    (other := make_larder(local.mounts)).start()
    for command in ["verify", "load", "check"]:
        local.cli("snapshot", "create", "lake", command, "--no-keep")
        other.cli(command, f"/lake@{command}/", *["--allow-unchecked"] * (command == "verify"))


def test_only_what_is_left_out_now_is_named(local, files):
    put(files, {"a": "a"})
    os.mkfifo(files / "pipe")
    assert [it["path"] for it in lines(local, "snapshot", "create", "lake", "v", "--no-keep", exit_code=1) if "what" in it] == ["pipe"]
    (files / "pipe").unlink()
    local.cli("snapshot", "create", "lake", "w", "--no-keep")


def test_another_writer_is_no_other_schema(local, files):
    table = pyarrow.table({
        "s": ["a"], "n": [1], "d": [datetime.date.min], "t": [datetime.datetime.min], "m": [decimal.Decimal("1." + "1" * 20)],
        "u": pyarrow.array([1], pyarrow.uint8()), "in": [{"l": [1.5]}], "day": [datetime.date.min]})
    pyarrow.parquet.write_table(table, files / "0.parquet")
    local.cli("snapshot", "create", "lake", "v", "--no-keep")
    duckdb.sql(f"copy (select * replace (1::int as day) from '{files}/0.parquet') to '{files}/1.parquet'")
    assert lines(local, "snapshot", "diff", "lake@v", "lake", exit_code=1)[1:] == [
        {"what": "schema", "path": "", "why": "-day INT32 (Date), +day INT32"}]
