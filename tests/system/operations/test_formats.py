# SPDX-License-Identifier: Apache-2.0
"""What earlier releases stored opens. The packed job names no place and no window, so that it can go
on at any bucket and hour."""

import json
import re
import subprocess
import time

from support.harness import ROOT, Larder, contents, until
from support.named_keys import allow, client, deny, get, give
from support.overviews import api
from support.pins import pinned
from support.stores import mount


def test_keys_jobs_uploads_attributes_snapshots_and_history_open(make_larder, origin, bucket, stored, tmp_path):
    subprocess.run(["tar", "--xattrs", "-xf", ROOT / "tests/system/formats/formats-0.1.tar.gz", "-C", tmp_path], check=True)
    told = json.loads((tmp_path / "told.json").read_text())
    (tmp_path / "state/uploads" / told["upload"]).touch()  # It expires after a week.
    for file in filter(lambda it: it.is_file(), (tmp_path / "bucket").rglob("*")):
        origin.s3.put_object(Bucket=bucket, Key=str(file.relative_to(tmp_path / "bucket")), Body=file.read_bytes())
    [hour] = tmp_path.glob("state/history/3600-*")
    hour.rename(hour.with_stem(f"3600-{int(time.time()) // 3600 * 3600 - 7200}"))
    larder = make_larder({"lake": f"s3://{bucket}", "files": f"file://{tmp_path}/files"}, writable=["lake", "files"])
    larder.state = tmp_path / "state"
    larder.start()
    until(lambda: any(it["figures"]["store_requests"] for it in api(larder, "overview")["steps"][:-2]))
    assert [get(client(larder, told["pair"]), it) for it in ("d/a", "d/b")] == [b"newer", "AccessDenied"]
    assert larder.cli("cat", "/lake@v/d/a").stdout == "a"
    noted = [it.read_text() for it in (larder.state / "snapshot-ids").iterdir()]
    assert noted == ["a83bcadbaaab61da1dbdafbe8a53b2d03c49ad6530e80b45779663ff92e2c320\n"]
    parts = {"Parts": [{"PartNumber": 1, "ETag": told["etag"]}]}
    larder.s3.complete_multipart_upload(Bucket="files", Key="parted", UploadId=told["upload"], MultipartUpload=parts)
    assert {larder.s3.head_object(Bucket="files", Key=it)["ContentType"] for it in ("typed", "parted")} == {"text/x-own"}
    larder.cli("jobs", "resume", told["job"])
    larder.cli("jobs", told["job"], "--follow")
    assert stored("copy/") == {"copy/b": b"b"}


def test_a_move_that_waits_for_its_last_round_goes_on(make_larder, origin, bucket, stored, tmp_path):
    subprocess.run(["tar", "-xf", ROOT / "tests/system/formats/jobs-1.tar.gz", "-C", tmp_path], check=True)
    for key, body in {"d/a": b"a", "d/b/c": b"c", "moved/a": b"a", "moved/b/c": b"c"}.items():
        origin.s3.put_object(Bucket=bucket, Key=key, Body=body)
    larder = make_larder({"lake": f"s3://{bucket}"}, writable=["lake"])
    larder.state = tmp_path / "state"
    larder.start()
    larder.cli("jobs", "resume", "sqku39")
    larder.cli("jobs", "sqku39", "--follow")
    assert stored("") == {"moved/a": b"a", "moved/b/c": b"c"}


def crc32c(text):
    crc = 0xFFFFFFFF
    for byte in text.encode():
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    return f"{crc ^ 0xFFFFFFFF:08x}"


def test_a_pinned_table_and_its_job_open(tmp_path):
    (packed := tmp_path / "packed").mkdir()
    subprocess.run(["tar", "-xf", ROOT / "tests/system/formats/pins-1.tar.gz", "-C", packed], check=True)
    larder = Larder(tmp_path, {"lake": f"file://{packed}/lake"}, {})
    try:
        # The id of the store's location depends on its path, so take it from a new job.
        larder.start()
        larder.cli("load", "/lake/t")
        larder.stop()
        [old], [new] = ([json.loads(it.read_text())["job"] for it in state.glob("jobs/*.json")] for state in (packed / "state", larder.state))
        pins = packed / "state/pins"
        checksum, text = pins.read_text().split("\n", 1)
        assert checksum == crc32c(text)
        text = text.replace(old["places"]["lake"], new["places"]["lake"])
        pins.write_text(f"{crc32c(text)}\n{text}")
        larder.state = packed / "state"
        larder.start()
        assert old["id"] in larder.cli("--json", "jobs").stdout
        larder.cli("load", "/lake/t")
        until(lambda: pinned(larder) == 4)
    finally:
        larder.stop()


def test_the_staged_file_of_a_volume_is_recovered(tmp_path):
    subprocess.run(["tar", "-xf", ROOT / "tests/system/formats/key-staging-1.tar.gz", "-C", tmp_path], check=True)
    (tmp_path / "lake").mkdir()
    larder = Larder(tmp_path, {"lake": f"file://{tmp_path}/lake"}, {}, writable=["lake"], fuse=tmp_path / "mnt")
    try:
        larder.start()
        until(lambda: contents(larder.state, "staging/keys/key-ana/kept/*/half") == [b"half"])
        assert "/lake/ana/half" in larder.cli("--json", "status", check=False).stdout
    finally:
        larder.stop()


def test_a_tombstone_and_a_job_that_is_ending_keep_their_removals_stopped(tmp_path):
    subprocess.run(["tar", "-xf", ROOT / "tests/system/formats/jobs-3.tar.gz", "-C", tmp_path], check=True)
    for file in (files := [tmp_path / "lake/a/0", tmp_path / "lake/b/0"]):
        file.parent.mkdir(parents=True)
        file.write_text("x")
    larder = Larder(tmp_path, {"lake": f"file://{tmp_path}/lake"}, {}, writable=["lake"])
    try:
        larder.start()
        assert json.loads(larder.cli("--json", "jobs", "hgfjyv").stdout)["outcome"] == "stopped"
        until(lambda: "the job ends within" in larder.cli("jobs", "6zmnun").stdout)
        assert all(file.exists() for file in files)
    finally:
        larder.stop()


def test_pins_rules_shares_and_the_history_of_a_departed_node_open(tmp_path):
    subprocess.run(["tar", "-xf", ROOT / "tests/system/formats/datasets-1.tar.gz", "-C", tmp_path], check=True)
    larder = Larder(tmp_path, {"lake": f"file://{tmp_path}/lake"}, {})
    lines = lambda *words: [json.loads(it) for it in larder.cli(*words, "--json").stdout.splitlines()]

    def rewrite(name, pattern, replacement):
        text = re.sub(pattern, replacement, (larder.state / name).read_text().split("\n", 1)[1])
        (larder.state / name).write_text(f"{crc32c(text)}\n{text}")

    # History expires, and the id of the store's location depends on its path.
    rewrite("departed", r'/(\d+)/\d+"', lambda it: f'/{it[1]}/{int(time.time()) // int(it[1]) * int(it[1])}"')
    try:
        larder.start()
        assert {it.get("choice", {}).get("share") for it in lines("jobs")} == {None, "team"}
        assert {it["path"]: it["quota_bytes"] for it in lines("rules")} == {"/lake/logs": 9 << 20, "key team": 30 << 20}
        assert lines("top", "--since", "1d")[0]["teams"]["team"]["reads"] == 1
        larder.cli("load", "/lake/set/a")
        [location] = [it["places"]["lake"] for it in lines("jobs") if "set/a" in str(it["work"])]
        larder.stop()
        rewrite("pins", r'(?<="location":")[^"]*', location)
        larder.start()
        assert [it["path"] for it in lines("pins") if it["until"]] == ["/lake/set"]
    finally:
        larder.stop()


def test_owners_in_a_directory_a_load_and_a_snapshot_of_the_past_open(make_larder, origin, bucket, tmp_path):
    subprocess.run(["tar", "--xattrs", "-xf", ROOT / "tests/system/formats/owners-1.tar.gz", "-C", tmp_path], check=True)
    manifest = ".snapshots-of-larder/manifests/then.jsonl.gz"
    origin.s3.put_object(Bucket=bucket, Key=manifest, Body=(tmp_path / "bucket" / manifest).read_bytes())
    larder = make_larder({"lake": f"file://{tmp_path}/lake", "pond": f"s3://{bucket}"}, writable=["lake"], fuse=tmp_path / "mnt")
    larder.state = tmp_path / "state"
    larder.start()
    shown = subprocess.check_output(["stat", "-c", "%u:%g:%a", "d", "d/f"], cwd=larder.fuse / "lake", text=True)
    assert shown.split() == ["5:6:2750", "5:6:4755"]
    assert [json.loads(it)["outcome"] for it in larder.cli("jobs", "--json").stdout.splitlines()] == ["done"] * 2
    snapshot = json.loads(larder.cli("snapshot", "list", "pond", "--json").stdout)
    assert (snapshot["at"], snapshot["bytes"]) == (1798715376000, 3)


def test_a_job_and_a_pin_with_zones_open(tmp_path):
    subprocess.run(["tar", "-xf", ROOT / "tests/system/formats/zones-1.tar.gz", "-C", tmp_path], check=True)
    larder = Larder(tmp_path, {"lake": f"file://{tmp_path}/lake"}, {"AWS_EC2_METADATA_DISABLED": "true"})
    lines = lambda *words: [json.loads(it) for it in larder.cli(*words, "--json").stdout.splitlines()]
    try:
        larder.start()
        assert [(it["choice"]["zones"], it["choice"]["revision"]) for it in lines("jobs")] == [(["a"], 4)]
        # The id of the store's location depends on its path.
        larder.cli("load", "/lake/set/a")
        [location] = [it["places"]["lake"] for it in lines("jobs") if "set/a" in str(it["work"])]
        larder.stop()
        text = re.sub(r'(?<="location":")[^"]*', location, (larder.state / "pins").read_text().split("\n", 1)[1])
        (larder.state / "pins").write_text(f"{crc32c(text)}\n{text}")
        larder.start()
        assert [(it["path"], it["zones"]) for it in lines("pins")] == [("/lake/set", ["a"])]
    finally:
        larder.stop()


def test_a_load_onto_every_node_opens(tmp_path):
    subprocess.run(["tar", "-xf", ROOT / "tests/system/formats/everywhere-1.tar.gz", "-C", tmp_path], check=True)
    larder = Larder(tmp_path, {"lake": f"file://{tmp_path}/lake"}, {"AWS_EC2_METADATA_DISABLED": "true"})
    try:
        larder.start()
        job = json.loads(larder.cli("jobs", "--json").stdout)
        assert (job["choice"]["is_everywhere"], job["outcome"]) == (True, "done")
    finally:
        larder.stop()


def test_rules_that_inherit_and_set_a_freshness_open(tmp_path):
    subprocess.run(["tar", "-xf", ROOT / "tests/system/formats/rules-2.tar.gz", "-C", tmp_path], check=True)
    larder = Larder(tmp_path, {"lake": f"file://{tmp_path}/lake"}, {"AWS_EC2_METADATA_DISABLED": "true"})
    try:
        larder.start()
        for path in ("/lake/logs/old", "/lake/logs/old/a"):
            assert "priority low, quota 9 MiB, freshness 1h 0m, stale if error 1d 0h" in larder.cli("explain", path).stdout
    finally:
        larder.stop()


def test_rules_that_choose_write_back_open(tmp_path):
    subprocess.run(["tar", "-xf", ROOT / "tests/system/formats/rules-3.tar.gz", "-C", tmp_path], check=True)
    (tmp_path / "lake").mkdir()
    larder = Larder(tmp_path, {"lake": f"file://{tmp_path}/lake"}, {"AWS_EC2_METADATA_DISABLED": "true"})
    try:
        larder.start()
        rules = map(json.loads, larder.cli("rules", "--json").stdout.splitlines())
        assert {it["path"]: it["write_back"] for it in rules} == {"/lake/runs": True, "/lake/runs/locks": False}
    finally:
        larder.stop()


def test_a_stored_deny_that_matches_nothing_fails_a_health_check(make_larder, tmp_path):
    (tmp_path / "files").mkdir()
    (larder := make_larder({"lake": f"file://{tmp_path}/files"})).start()
    statements = [allow("s3:*"), deny("s3:DeleteObject")]
    give(larder, "ana", statements)
    give(larder, "bob", [deny("s3:*", "later/*")], "--allow-unknown-mounts")
    larder.cli("doctor")
    larder.stop()
    # Up to 0.5.0 a policy was stored unchecked.
    text = (larder.state / "register").read_text().split("\n", 1)[1].replace("DeleteObject", "DeleteObjects")
    text = text.replace('"is_admitted":true,', "", 1)
    (larder.state / "register").write_text(f"{crc32c(text)}\n{text}")
    larder.start()
    doctor = larder.cli("doctor", check=False)
    assert doctor.returncode != 0 and "larder keys set ana" in doctor.stdout and "key bob" not in doctor.stdout

    def problems():
        return [it for it in json.loads(larder.cli("status", "--json", check=False).stdout)["problems"] if it["check"] == "keys"]

    [problem] = problems()
    assert "s3:DeleteObjects" in problem["detail"] and "ana" not in problem["summary"]
    give(larder, "ana", statements, verb="set")
    until(lambda: not problems())


def test_an_upload_and_a_rule_in_a_nested_mount_open(tmp_path):
    subprocess.run(["tar", "-xf", ROOT / "tests/system/formats/nested-1.tar.gz", "-C", tmp_path], check=True)
    [upload] = tmp_path.glob("state/uploads/*")
    upload.touch()  # It expires after a week.
    (tmp_path / "top").mkdir(), (tmp_path / "logs").mkdir()
    config = mount(f"file://{tmp_path}/top", "/") + mount(f"file://{tmp_path}/logs", "/Data/logs", writable=True)
    larder = Larder(tmp_path, {}, {"AWS_EC2_METADATA_DISABLED": "true"}, config=config)
    try:
        larder.start()
        place = {"Bucket": "Data", "Key": "logs/d/parted", "UploadId": upload.name}
        parts = [{"PartNumber": 1, "ETag": it["ETag"]} for it in larder.s3.list_parts(**place)["Parts"]]
        larder.s3.complete_multipart_upload(**place, MultipartUpload={"Parts": parts})
        assert (tmp_path / "logs/d/parted").read_text() == "part"
        assert "/Data: freshness 7s" in larder.cli("explain", "/Data/logs/d/parted").stdout
    finally:
        larder.stop()
