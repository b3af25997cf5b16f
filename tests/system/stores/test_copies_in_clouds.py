# SPDX-License-Identifier: Apache-2.0
"""No copy silently changes who may read a file, its key, or what it costs."""

import pytest
from support.clouds import AZURE_KEY, Azure, Blob, DataLake, Google, daemon, mounted
from support.relay import Relay, error
from support.stores import mount, serving

PRIVATE = "user::rw-,user:auditor:r--,group::---,mask::r--,other::---"
ALGORITHM, KEY = "x-amz-server-side-encryption", "x-amz-server-side-encryption-aws-kms-key-id"
SOURCE_KEY = "arn:aws:kms:us-east-1:111111111111:key/production"


def test_a_move_in_a_data_lake_keeps_acls_or_fails(tmp_path):
    with mounted(tmp_path, lake := DataLake(), "az://box", AZURE_KEY) as larder:
        lake.blobs["hr/2026/pay"], lake.acls = Blob(b"x"), {"hr": PRIVATE, "hr/2026/pay": PRIVATE}
        larder.cli("mv", "/lake/hr/2026/pay", "/lake/staff/2026/pay")
        assert [lake.acls.get(it) for it in ("staff", "staff/2026", "staff/2026/pay")] == [PRIVATE, None, PRIVATE]
        lake.may_set = False
        assert "did not set its ACL" in larder.cli("mv", "/lake/staff/2026/pay", "/lake/pay", check=False).stderr
        assert list(lake.blobs) == ["staff/2026/pay"]


def test_a_move_in_a_data_lake_locks_nobody_out(tmp_path):
    with mounted(tmp_path, lake := DataLake(), "az://box", AZURE_KEY) as larder:
        lake.blobs["pay"], lake.acls, lake.may_set = Blob(b"x"), {"pay": f"{DataLake.DEFAULT},user:auditor:rw-"}, False
        assert "did not set its ACL" in larder.cli("mv", "/lake/pay", "/lake/moved", check=False).stderr
        assert list(lake.blobs) == ["pay"]


def test_an_edit_keeps_an_acl_and_a_copy_to_another_store_reports_it(tmp_path):
    with mounted(tmp_path, lake := DataLake(), "az://box", AZURE_KEY, fuse=True) as larder:
        lake.blobs["pay"], lake.acls = Blob(b"x"), {"pay": PRIVATE}
        assert "ACL" in larder.cli("cp", "/lake/pay", f"file://{tmp_path}/out/pay").stderr
        with open(larder.fuse / "lake/pay", "ab") as file:
            file.write(b"y")
        assert (lake.blobs["pay"].body, lake.acls) == (b"xy", {"pay": PRIVATE})


def test_an_edit_that_would_drop_annotations_is_refused(minio, larder_on, tmp_path):
    listing = b"<Output><Annotations><Entry><AnnotationName>label</AnnotationName></Entry></Annotations></Output>"

    def as_amazon(request):
        status, headers, body = (200, {}, listing) if "annotation" in request.query else request.forward()
        return status, headers | {"server": "AmazonS3"}, body

    minio.s3.put_object(Bucket=(bucket := minio.bucket()), Key="a", Body=b"x")
    with Relay(minio) as relay:
        relay.intercept = as_amazon
        (larder := larder_on(relay, {"lake": f"s3://{bucket}"}, writable=["lake"], fuse=tmp_path / "mnt")).start()
        with pytest.raises(OSError), open(larder.fuse / "lake/a", "ab") as file:
            file.write(b"y")
        assert minio.s3.get_object(Bucket=bucket, Key="a")["Body"].read() == b"x"


def test_a_google_acl_is_kept_in_its_bucket_and_reported_elsewhere(tmp_path):
    acl = [{"entity": "user-auditor@example.com", "role": "READER"}]
    with mounted(tmp_path, google := Google(), "gs://bucket", {}, fuse=True, anonymous=True) as larder:
        google.store("a", b"x", acl=acl)
        larder.cli("mv", "/lake/a", "/lake/b")
        with open(larder.fuse / "lake/b", "ab") as file:
            file.write(b"y")
        assert (google.objects["b"][0], google.objects["b"][1]["acl"]) == (b"xy", acl)
        assert "ACL" in larder.cli("cp", "/lake/b", f"file://{tmp_path}/out/copy").stderr
        refused = larder.cli("mv", "/lake/b", f"file://{tmp_path}/out/moved", check=False)
        assert refused.returncode != 0 and "ACL" in refused.stderr and "b" in google.objects


def test_a_blob_whose_tags_are_unreadable_is_not_moved(tmp_path):
    class Tagged(Azure):
        def __call__(self, request):
            if "comp=tags" in request.path:
                return self.error(403, "AuthorizationPermissionMismatch")
            status, headers, body = super().__call__(request)
            return status, headers | {"x-ms-tag-count": "1"}, body

    with mounted(tmp_path, azure := Tagged(), "az://box", AZURE_KEY) as larder:
        azure.blobs["a"] = Blob(b"x")
        assert "index tags" in larder.cli("mv", "/lake/a", "/lake/b", check=False).stderr
        assert list(azure.blobs) == ["a"]


def test_the_move_of_an_empty_file_loses_no_attribute(tmp_path):
    with mounted(tmp_path, google := Google(), "gs://bucket", {}, anonymous=True) as larder:
        google.store("a", b"", acl=[{"entity": "user-auditor@example.com", "role": "READER"}])
        refused = larder.cli("mv", "/lake/a", f"file://{tmp_path}/out/moved", check=False)
        assert refused.returncode != 0 and "ACL" in refused.stderr and "a" in google.objects


@pytest.mark.parametrize("hold", ["temporaryHold", "eventBasedHold"])
def test_a_google_hold_is_kept_or_the_copy_is_refused(tmp_path, hold):
    with serving(google := Google()) as url:
        config = "".join(mount(f"gs://bucket/{it}", it, endpoint=url, writable=True, anonymous=True) for it in ["one", "two"])
        with daemon(tmp_path, config, {}) as larder:
            google.store("one/a", b"x", **{hold: True})
            larder.start()
            larder.cli("mv", "/one/a", "/one/in/b")
            larder.cli("mv", "-r", "/one/in", "/two/in")
            assert {name: it.get(hold) for name, (_, it) in google.objects.items() if it["size"] == "1"} == {"two/in/b": True}
            refused = larder.cli("mv", "/two/in/b", f"file://{tmp_path}/out/moved", check=False)
            assert refused.returncode != 0 and "object lock" in refused.stderr and "two/in/b" in google.objects


def test_a_standard_object_stays_so_in_a_cold_bucket(tmp_path):
    with mounted(tmp_path, google := Google(), "gs://bucket", {}, anonymous=True) as larder:
        google.store("a", b"x")
        google.default_class = "ARCHIVE"
        larder.cli("mv", "/lake/a", "/lake/b")
        assert google.objects["b"][1]["storageClass"] == "STANDARD"


@pytest.mark.parametrize(("region", "default", "flags", "outcome"), [
    ("us-east-1", "AES256", [], SOURCE_KEY),
    ("us-east-1", "aws:kms", [], None),
    ("eu-west-1", "aws:kms", [], None),
    ("eu-west-1", "AES256", [], "another region"),
    ("eu-west-1", "AES256", ["--drop-protection"], None),
    ("us-east-1", None, [], "s3:GetEncryptionConfiguration"),
])
def test_a_kms_key_goes_only_where_it_belongs(minio, larder_on, region, default, flags, outcome):
    """The destination's default may not be read. `outcome` is the key that the copy names, or the refusal."""
    source, backup, named = minio.bucket(), minio.bucket(), set()
    minio.s3.put_object(Bucket=source, Key="from/a", Body=b"salaries")

    def as_amazon(request):
        if "encryption" in request.query:
            return error(403, "AccessDenied")
        if request.command == "PUT" and request.key == "to/a":
            named.add(request.headers[KEY])
            if request.headers[KEY]:
                return error(400, "KMS.NotFoundException")
        status, headers, body = request.forward()
        added = {ALGORITHM: "aws:kms", KEY: SOURCE_KEY} if source in request.path else default and {ALGORITHM: default}
        return status, headers | (added or {}), body

    with Relay(minio) as relay:
        relay.intercept = as_amazon
        larder = larder_on(relay, {}, config=mount(f"s3://{source}") + mount(f"s3://{backup}", "backup", region=region, writable=True))
        larder.start()
        done = larder.cli("sync", *flags, "/lake/from", "/backup/to", check=outcome is None)
    if outcome in (None, SOURCE_KEY):
        assert named == {outcome}
    else:
        assert outcome in done.stdout + done.stderr and not named
    assert minio.uploads(backup) == []


def test_a_copy_of_a_directory_fails_for_a_file_that_is_too_large(tmp_path):
    with mounted(tmp_path, google := Google(), "gs://bucket", {}, anonymous=True) as larder:
        google.store("in/small", b"x")
        google.store("in/huge", b"")["size"] = str(300 << 40)
        done = larder.cli("cp", "-r", "/lake/in", "/lake/out", check=False)
        assert done.returncode != 0 and "128 TiB" in done.stdout + done.stderr
