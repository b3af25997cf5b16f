# SPDX-License-Identifier: Apache-2.0
"""The keys of `--read` and `--write`: what they find, and how `keys set` changes them."""

import io
import os

import pyarrow
import pyarrow.fs
import pyarrow.parquet
import pytest
from support.named_keys import allow, client, code, get, give, pair_of
from support.overviews import api

DENIED = "AccessDenied"


@pytest.fixture(autouse=True)
def files(origin, bucket):
    rows = io.BytesIO()
    pyarrow.parquet.write_table(pyarrow.table({"id": [1, 2, 3]}), rows)
    for key in ["a/events/day=1/0.parquet", "a/events/day=2/0.parquet", "a/events2", "a/other/b", "ab/c", "top"]:
        origin.s3.put_object(Bucket=bucket, Key=key, Body=rows.getvalue())


def names(s3, **arguments):
    page = s3.list_objects_v2(Bucket="lake", Delimiter="/", **arguments)
    return [it["Key"] for it in page.get("Contents", [])] + [it["Prefix"] for it in page.get("CommonPrefixes", [])]


def test_a_key_reads_its_dataset_by_the_bare_name_and_browses_down_to_it(writable, bucket):
    added = writable.cli("--json", "keys", "add", "team", "--read", f"s3a://{bucket}/a/events")
    pair = pair_of(added)
    files = pyarrow.fs.S3FileSystem(access_key=pair["AccessKeyId"], secret_key=pair["SecretAccessKey"],
                                    region="us-east-1", endpoint_override=writable.url)
    assert pyarrow.parquet.read_table("lake/a/events", filesystem=files).num_rows == 6 and not added.stderr
    s3 = client(writable, pair)
    assert names(s3) == names(s3, Prefix="") == names(s3, Prefix="a") == names(s3, MaxKeys=1) == ["a/"]
    assert names(s3, Prefix="a/") == names(s3, Prefix="a/events") == ["a/events/"]
    assert names(s3, Prefix="a/events/") == ["a/events/day=1/", "a/events/day=2/"]
    assert {get(s3, it) for it in ["a/events2", "a/other/b", "top"]} == {DENIED}
    for arguments in [{}, {"Prefix": "a/"}, {"Prefix": "a/other/", "Delimiter": "/"}, {"Delimiter": "b"}]:
        assert code(s3.list_objects_v2, Bucket="lake", **arguments) == DENIED
    writable.cli("snapshot", "create", "lake", "secret", "--no-keep")
    writable.cli("ls", "/lake@secret")
    writable.cli("rules", "set", "/lake/a", "--quota", "1GiB")
    assert [it["Name"] for it in s3.list_buckets()["Buckets"]] == ["lake"]
    writable.s3.get_object(Bucket="lake", Key="top")["Body"].read()
    overview = api(writable, "overview", pair)
    assert overview["prefixes"] and all(it["name"].startswith("/lake/a/events") for it in overview["prefixes"])
    assert [it["name"] for it in overview["mounts"]] == ["lake"]


def test_a_user_of_the_mount_browses_down_to_its_directory(make_larder, bucket, tmp_path):
    node = make_larder({"lake": f"s3://{bucket}"}, fuse=tmp_path / "mnt", config='[fuse]\nkey = "team"')
    node.start()
    node.cli("keys", "add", "team", "--read", "/lake/a/events")
    assert [os.listdir(node.fuse / it) for it in ("lake", "lake/a")] == [["a"], ["events"]]
    with pytest.raises(PermissionError):
        os.stat(node.fuse / "lake/a/events2")


def test_set_never_guesses_whether_to_keep_other_rights(writable):
    def change(*words):
        done = writable.cli("keys", "set", "team", *words, check=False)
        return done.stdout.partition("Z  ")[2].strip() or done.stderr

    s3 = client(writable, pair_of(writable.cli("--json", "keys", "add", "team", "--write", "/lake/a")))
    assert "also has --write /lake/a/; add --add" in change("--read", "/lake/ab")
    assert "also has --write /lake/a/" in change("--read", "/lake/a")
    assert change("--add", "--read", "/lake/ab") == "--write /lake/a/ --read /lake/ab/"
    assert change("--requests-per-second", "500").startswith("--write /lake/a/ --read /lake/ab/  500 requests")
    assert get(s3, "ab/c") != DENIED and code(s3.put_object, Bucket="lake", Key="a/new") == "ok"
    assert "was given nothing at or below" in change("--revoke", "/lake/a/other")
    assert change("--revoke", "/lake/a").startswith("--read /lake/ab/  ") and get(s3, "a/new") == DENIED
    assert change("--write", "/lake").startswith("--write /lake/  ")
    assert change("--only", "--read", "/lake/ab").startswith("--read /lake/ab/  ")
    assert change("--revoke", "/lake").startswith("500 requests") and get(s3, "ab/c") == DENIED
    give(writable, "team", [allow("s3:GetObject", "lake/*")], verb="set")
    assert "has a policy of its own" in change("--add", "--read", "/lake/ab")
