# SPDX-License-Identifier: Apache-2.0
"""Mounts at `/` and inside each other make one namespace, which is the same through every front end."""

import errno
import itertools
import json
import os
import subprocess
import types

import pytest
from support import batches
from support.harness import until
from support.named_keys import allow, client, code, give, pair_of
from support.nodes import Cluster
from support.snapshots import refusal
from support.stores import mount

# In the order of a listing, these lie before, around and after the mount point `/data/logs`.
OUTER = ["a", "data/a", "data/logs-old/x", "data/logs.txt", "data/z", "My_Data/m", "warehouse/t/0", "warehouse/t/1"]
HIDDEN = ["data/logs", "data/logs/secret", *(f"data/logs/many/{it}" for it in range(5)), "ref/secret"]
INNER = {"/data/logs": ["1", "2027/01", "2027/02", "top"], "ref": ["r"], "/data/logs/2027/deep": ["d"], "/proj/empty": []}
FILES = [*OUTER, *(f"{point.strip('/')}/{key}" for point, keys in INNER.items() for key in keys)]


@pytest.fixture
def site(minio, larder_on, tmp_path):
    """Each file holds its own path."""
    buckets, config = {point: minio.bucket() for point in ["/", *INNER]}, ""
    for point, bucket in buckets.items():
        prefix = "under/" * (point == "/data/logs")
        for key in INNER.get(point, OUTER):
            minio.s3.put_object(Bucket=bucket, Key=prefix + key, Body=f"{point}/{key}".strip("/").encode())
        config += mount(f"s3://{bucket}/{prefix}", point, writable=point != "ref")
    for key in HIDDEN[1:]:
        minio.s3.put_object(Bucket=buckets["/"], Key=key, Body=b"hidden")
    (tmp_path / "disk").mkdir()
    config += mount(f"file://{tmp_path}/disk", "/proj/disk", writable=True)
    larder = larder_on(minio, {}, config=config, fuse=tmp_path / "mnt")
    larder.start()

    def stored(point):
        listed = minio.s3.list_objects_v2(Bucket=buckets[point]).get("Contents", [])
        return {it["Key"].removeprefix("under/") for it in listed if not it["Key"].endswith("/") and ".snapshots" not in it["Key"]}

    yield types.SimpleNamespace(larder=larder, s3=larder.s3, top=larder.fuse, stored=stored, disk=tmp_path / "disk")
    assert stored("/") >= set(HIDDEN[1:]), "nothing may change what a mount hides"


def files_below(top):
    paths = (os.path.join(directory, name) for directory, _, names in os.walk(top) for name in names)
    return {os.path.relpath(it, top): open(it).read() for it in paths}


def errno_of(call, *arguments):
    with pytest.raises(OSError) as failure:
        call(*arguments)
    return errno.errorcode[failure.value.errno]


def test_every_file_has_its_path_in_every_front_end(site):
    assert files_below(site.top) == {it: it for it in FILES}
    assert sorted(os.listdir(site.top / "proj")) == ["disk", "empty"]
    for path in FILES:
        assert site.larder.cli("cat", f"/{path}").stdout == path
        assert code(site.s3.get_object, Bucket="larder-root", Key=path) == path.encode()
        if "/" in path:
            assert code(site.s3.get_object, **dict(zip(["Bucket", "Key"], path.split("/", 1), strict=True))) == path.encode()
    assert batches.read(site.larder, [f"/{it}" for it in FILES]) == [it.encode() for it in FILES]
    assert site.larder.cli("cat", "alluxio://master:19998/data/logs/top").stdout == "data/logs/top"
    assert site.larder.cli("cat", site.top / "data/logs/top").stdout == "data/logs/top"
    assert site.larder.cli("ls", "/").stdout.split() == ["My_Data/", "a", "data/", "proj/", "ref/", "warehouse/"]
    assert {it for it in site.larder.cli("ls", "-r", "/").stdout.split() if not it.endswith("/")} == set(FILES)
    assert [it["Name"] for it in site.s3.list_buckets()["Buckets"]] == ["My_Data", "data", "proj", "ref", "warehouse"]
    for key in ["logs", "logs/secret", "logs/many/0"]:
        assert code(site.s3.get_object, Bucket="data", Key=key) == "NoSuchKey"


def names(s3, operation, **request):
    pages = list(s3.get_paginator(operation).paginate(**request))
    assert all(len(it.get("Contents", [])) + len(it.get("CommonPrefixes", [])) <= request["MaxKeys"] for it in pages)
    of_page = lambda page: [it["Key"] for it in page.get("Contents", [])] + [it["Prefix"] for it in page.get("CommonPrefixes", [])]
    return [name for page in pages for name in sorted(of_page(page))]


def test_a_listing_is_that_of_one_store_with_all_the_files(site, origin, bucket):
    markers = [f"{it.strip('/')}/" for it in [*INNER, "/proj/disk"]]
    for key in FILES + markers:
        origin.s3.put_object(Bucket=bucket, Key=key, Body=b"")
    prefixes = ["", "data/", "data/lo", "data/logs", "data/logs/", "data/logs/2027/", "proj/", "warehouse/t"]
    for prefix, delimiter, size in itertools.product(prefixes, ["", "/"], [1, 3, 1000]):
        request = {"Delimiter": delimiter, "MaxKeys": size}
        expected = names(origin.s3, "list_objects_v2", Bucket=bucket, Prefix=prefix, Delimiter=delimiter, MaxKeys=1000)
        assert names(site.s3, "list_objects_v2", Bucket="larder-root", Prefix=prefix, **request) == expected, (prefix, request)
        if prefix:
            first, _, rest = prefix.partition("/")
            expected = [it.removeprefix(f"{first}/") for it in expected]
            assert names(site.s3, "list_objects", Bucket=first, Prefix=rest, **request) == expected, (prefix, request)
    for after in ["data/logs", "data/logs/", "data/logs/2027/02", "data/logs/zz"]:
        request = {"StartAfter": after, "MaxKeys": 2}
        expected = names(origin.s3, "list_objects_v2", Bucket=bucket, **request)
        assert names(site.s3, "list_objects_v2", Bucket="larder-root", **request) == expected, after


def test_mount_points_keep_their_place_in_a_directory_of_many_pages(minio, larder_on, tmp_path):
    (outer := tmp_path / "outer/d").mkdir(parents=True)
    stored, points = [f"{it:04}" for it in range(0, 5000, 2)], ["!", "0001", "1997", "1998", "1999", "3001", "z"]
    for name in stored:
        (outer / name).touch()
    config = mount(f"file://{outer.parent}", "lake") + "".join(mount(f"file://{tmp_path}/outer", f"/lake/d/{it}") for it in points)
    larder = larder_on(minio, {}, config=config, fuse=tmp_path / "mnt")
    larder.start()
    assert os.listdir(larder.fuse / "lake/d") == sorted({*stored, *points})
    assert larder.cli("ls", "/lake/d").stdout.split() == [it + "/" * (it in points) for it in sorted({*stored, *points})]


def test_a_write_reaches_the_innermost_mount_or_fails(site):
    (site.top / "data/logs/by-fuse").write_text("x"), (site.top / "new").write_text("x"), (site.top / "proj/f").write_text("x")
    site.s3.put_object(Bucket="data", Key="logs/by-s3", Body=b"x")
    site.s3.copy_object(Bucket="data", Key="logs/copy", CopySource="warehouse/t/0")
    site.larder.cli("cp", "/a", "/data/logs"), site.larder.cli("cp", "/a", "/b")
    for bucket, key in [("data", "logs/parts"), ("proj", "disk/parts"), ("warehouse", "parts")]:
        upload = site.s3.create_multipart_upload(Bucket=bucket, Key=key)
        assert (upload["Bucket"], upload["Key"]) == (bucket, key)
        place = {"Bucket": bucket, "Key": key, "UploadId": upload["UploadId"]}
        assert [it["Key"] for it in site.s3.list_multipart_uploads(Bucket=bucket, Prefix=key)["Uploads"]] == [key]
        part = site.s3.upload_part(**place, PartNumber=1, Body=b"parts")
        assert site.s3.list_parts(**place)["Key"] == key
        done = site.s3.complete_multipart_upload(**place, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]})
        assert done["Key"] == key and (site.top / bucket / key).read_text() == "parts"
    assert errno_of((site.top / "ref/x").write_text, "x") == "EROFS"
    assert code(site.s3.put_object, Bucket="larder-root", Key="ref/x", Body=b"x") == "AccessDenied"
    assert code(site.s3.put_object, Bucket="data", Key="logs", Body=b"x") == "InvalidArgument"
    assert code(site.s3.put_object, Bucket="larder-root", Key="data", Body=b"x") == "InvalidArgument"
    assert code(site.s3.copy_object, Bucket="data", Key="logs/2027", CopySource="data/logs/1") == "InvalidArgument"
    assert code(site.s3.put_object, Bucket="data", Key="logs/", Body=b"x") == "OperationAborted"
    assert site.stored("/data/logs") - set(INNER["/data/logs"]) == {"by-fuse", "by-s3", "copy", "a", "parts"}
    assert site.stored("/") - {*OUTER, *HIDDEN} == {"new", "b", "proj/f", "warehouse/parts"}


def test_one_request_deletes_in_several_mounts(site):
    keys = ["a", "data/logs/", "data/logs/top", "data/logs/secret", "ref/r", "proj/disk/f"]
    (site.disk / "f").touch()
    result = site.s3.delete_objects(Bucket="larder-root", Delete={"Objects": [{"Key": it} for it in keys]})
    assert [(it["Key"], it["Code"]) for it in result["Errors"]] == [("ref/r", "AccessDenied")]
    assert {it["Key"] for it in result["Deleted"]} == set(keys) - {"ref/r"}
    assert set(FILES) - files_below(site.top).keys() == {"a", "data/logs/top"} and not (site.disk / "f").exists()


def test_a_bucket_that_is_a_directory_never_stands_for_the_stores_bucket(site):
    assert code(site.s3.list_objects_v2, Bucket="typo") == "NoSuchBucket" and code(site.s3.head_bucket, Bucket="typo") == "404"
    site.s3.create_bucket(Bucket="fresh"), site.s3.head_bucket(Bucket="fresh")
    assert os.listdir(site.top / "fresh") == []
    site.s3.delete_bucket(Bucket="fresh")
    until(lambda: not (site.top / "fresh").exists())
    for bucket in ["warehouse", "proj", "larder-root"]:
        assert code(site.s3.delete_bucket, Bucket=bucket) == "BucketNotEmpty"
    assert code(site.s3.put_bucket_versioning, Bucket="warehouse", VersioningConfiguration={"Status": "Enabled"}) == "AccessDenied"
    assert [it["Key"] for it in site.s3.list_object_versions(Bucket="warehouse")["Versions"]] == ["t/0", "t/1"]
    assert code(site.s3.list_object_versions, Bucket="data") == "NotImplemented"


def test_a_rename_stays_within_a_mount_and_moves_none(site):
    os.rename(site.top / "warehouse/t", site.top / "My_Data/t")
    assert errno_of(os.rename, site.top / "a", site.top / "data/logs/a") == "EXDEV"
    for directory in ["data", "data/logs", "proj/empty"]:
        assert errno_of(os.rename, site.top / directory, site.top / "moved") == "EBUSY"
    assert errno_of(os.rename, site.top / "My_Data/t", site.top / "proj/empty") == "EBUSY"
    assert errno_of(os.rmdir, site.top / "proj/empty") == "EBUSY"
    subprocess.run(["mv", site.top / "a", site.top / "data/logs"], check=True)
    assert "a" in site.stored("/data/logs") - site.stored("/")


def test_a_job_leaves_out_inner_mounts_only_if_told_so_and_never_enters_one(site, tmp_path):
    (empty := tmp_path / "source").mkdir(), (empty / "kept").touch()
    for command in [["rm", "-r", "/data"], ["mv", "-r", "/data", "/moved"], ["load", "/data"], ["cp", "-r", "/data", f"file://{tmp_path}/out"]]:
        assert "/data/logs/" in refusal(site.larder, *command), command
    site.larder.cli("cp", "-r", "-x", "/data/", f"file://{tmp_path}/out")
    assert files_below(tmp_path / "out").keys() == {it.removeprefix("data/") for it in OUTER if it.startswith("data/")}
    site.larder.cli("sync", "--delete", "--max-delete", "100%", f"file://{empty}", "/data")
    (empty / "logs").mkdir(), (empty / "logs/new").touch()
    assert "is in the mount /data/logs" in refusal(site.larder, "sync", f"file://{empty}", "/data")
    site.larder.cli("rm", "-r", "--one-file-system", "/data")
    assert {it for it in files_below(site.top) if it.startswith("data/")} == {it for it in FILES if it.startswith("data/logs/")}
    assert "/data/logs/ is another mount" in refusal(site.larder, "purge", "/data")


def test_rules_pins_and_snapshots_go_by_the_path(site):
    cli = site.larder.cli
    cli("rules", "set", "/data", "--freshness", "7s"), cli("load", "/data/logs/2027/deep", "--pin"), cli("load", "/My_Data", "--pin")
    assert "/data: freshness 7s" in cli("explain", "/data/logs/top").stdout
    assert [json.loads(it)["path"].rstrip("/") for it in cli("--json", "pins").stdout.splitlines()] == ["/My_Data", "/data/logs/2027/deep"]
    assert "pinned     /My_Data" in cli("explain", "/My_Data/m").stdout
    cli("pins", "--release", "/My_Data"), cli("pins", "--release", "/data")
    assert cli("--json", "pins").stdout == ""
    cli("snapshot", "create", "/", "v1", "--keep"), cli("snapshot", "create", "/data/logs@v1", "--keep")
    (site.top / "a").write_text("changed"), (site.top / "data/logs/top").unlink()
    assert files_below(site.top / "@v1") == {it: it for it in OUTER}
    assert cli("cat", "/data/logs@v1/top").stdout == (site.top / "data/logs@v1/top").read_text() == "data/logs/top"
    cli("snapshot", "restore", "/@v1", "--delete", "--yes"), cli("snapshot", "restore", "/data/logs@v1/top", "--yes")
    assert files_below(site.top) == {it: it for it in FILES}


def test_a_policy_names_a_file_by_its_path_whatever_its_mount(site):
    deny = {"Effect": "Deny", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::data/logs/2027/*"}
    s3 = client(site.larder, give(site.larder, "ana", [allow("s3:GetObject", "data/*"), allow("s3:ListBucket", "data"), deny]))
    site.larder.cli("snapshot", "create", "/data/logs", "v1", "--keep")
    assert code(s3.get_object, Bucket="data", Key="logs--v1/top") == code(s3.get_object, Bucket="data", Key="logs/top") == b"data/logs/top"
    for bucket, key in [("data", "logs/2027/01"), ("data", "logs--v1/2027/01"), ("larder-root", "data/logs/2027/deep/d"), ("larder-root", "a")]:
        assert code(s3.get_object, Bucket=bucket, Key=key) == "AccessDenied", key
    assert [it["Name"] for it in s3.list_buckets()["Buckets"]] == ["data"]
    assert names(s3, "list_objects_v2", Bucket="larder-root", Delimiter="/", MaxKeys=1) == ["data/"]
    listed = names(s3, "list_objects_v2", Bucket="larder-root", MaxKeys=2)
    assert {it for it in listed if not it.endswith("/")} == {it for it in FILES if it.startswith("data/")}
    team = client(site.larder, pair_of(site.larder.cli("--json", "keys", "add", "team", "--write", "/data/logs")))
    team.put_object(Bucket="data", Key="logs/new", Body=b"")
    assert names(team, "list_objects_v2", Bucket="data", Delimiter="/", MaxKeys=9) == ["logs/"]
    assert code(team.get_object, Bucket="data", Key="a") == "AccessDenied"


def test_a_deny_by_another_name_holds_or_is_refused(site, tmp_path):
    site.larder.cli("snapshot", "create", "/data/logs", "v1", "--keep")
    policy = lambda resource: [allow("s3:*", "*"), {"Effect": "Deny", "Action": "s3:*", "Resource": f"arn:aws:s3:::{resource}"}]
    s3 = client(site.larder, give(site.larder, "ana", policy("data/logs@*")))
    assert [code(s3.get_object, Bucket="data", Key=f"logs{it}/top") for it in ["", "@v1", "--v1"]] == [b"data/logs/top", "AccessDenied", "AccessDenied"]
    (file := tmp_path / "policy").write_text(json.dumps({"Statement": policy("larder-root/a")}))
    assert "leave out larder-root" in refusal(site.larder, "keys", "add", "bob", "--policy", file, "--allow-unknown-mounts")


def test_the_directories_above_a_mount_exist_without_a_store(minio, larder_on, tmp_path):
    (disk := tmp_path / "disk").mkdir(), (disk / "f").write_text("f")
    config = "".join(mount(f"file://{disk}", it, writable=True) for it in ["/x/y/one", "/x/y/one/d/two"])
    (larder := larder_on(minio, {}, config=config, fuse=tmp_path / "mnt")).start()
    for _ in range(2):
        assert files_below(larder.fuse) == {"x/y/one/f": "f", "x/y/one/d/two/f": "f"}
        subprocess.run(["ls", "-lR", larder.fuse / "x"], check=True, capture_output=True)
        subprocess.run(["stat", "--cached=never", larder.fuse / "x"], check=True, capture_output=True)
    assert errno_of((larder.fuse / "x/y/new").touch) == errno_of((larder.fuse / "x/new").mkdir) == "EROFS"
    assert code(larder.s3.get_object, Bucket="x", Key="y/none") == "NoSuchKey"
    assert "--one-file-system" not in refusal(larder, "load", "/x")
    assert "is not a mount point" in refusal(larder, "mount", "add", "/x/y/one/.snapshots-of-larder", f"file://{disk}")


def test_no_mount_hides_a_file_that_the_store_lacks(site):
    add = ["mount", "add", "/warehouse/t", f"file://{site.disk}"]
    with open(site.top / "warehouse/t/new", "w", buffering=1) as file:
        file.write("first\n")
        assert "/warehouse/t/new is being written" in refusal(site.larder, *add)
        site.larder.cli("mount", "add", "/warehouse/t/n", f"file://{site.disk}")
    assert "warehouse/t/new" in site.stored("/")
    with open(site.top / "data/logs/new", "w", buffering=1) as file:
        file.write("in another mount\n")
        site.larder.cli("mount", "add", "/data", f"file://{site.disk}", "--writable"), site.larder.cli("mount", "remove", "/data")
    site.larder.cli(*add)


def test_mounts_come_and_go_at_any_path_on_all_nodes(minio, larder_on, tmp_path):
    (key := tmp_path / "key").write_text("a secret of the cluster that is long enough\n")
    outer, inner = minio.bucket(), minio.bucket()
    for bucket, name in [(outer, "Data/logs/old"), (outer, "a"), (inner, "new")]:
        minio.s3.put_object(Bucket=bucket, Key=name, Body=b"x")
    cluster = Cluster(lambda *it, **options: larder_on(minio, *it, **options), key, {"lake": f"s3://{inner}"}, mounted=True)
    one, two = cluster.add(), cluster.add()
    cluster.agree()
    shows = lambda *paths: until(lambda: files_below(two.fuse).keys() == {"lake/new", *paths})
    one.cli("mount", "add", "/Data/logs", f"s3://{inner}")
    shows("Data/logs/new")
    assert names(two.s3, "list_objects_v2", Bucket="Data", Delimiter="/", MaxKeys=1) == ["logs/"]
    one.cli("mount", "add", "/", f"s3://{outer}")
    shows("Data/logs/new", "a")
    one.cli("mount", "remove", "/Data/logs/")
    shows("Data/logs/old", "a")
    one.cli("mount", "add", "/Data/logs", f"s3://{inner}")
    shows("Data/logs/new", "a")
    two.crash(), two.start()
    shows("Data/logs/new", "a")
    one.cli("mount", "remove", "/")
    shows("Data/logs/new")
