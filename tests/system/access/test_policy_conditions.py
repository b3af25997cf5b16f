# SPDX-License-Identifier: Apache-2.0
"""Negations and conditions of policies, as real clients meet them."""

import io
import json
import os
import subprocess
import time

import pytest
import urllib3
from boto3.s3.transfer import TransferConfig
from support.forwarding import send
from support.harness import until
from support.named_keys import allow, client, code, deny, get, give

DENIED = "AccessDenied"
FILES = ["pub/a", "team/ana/a", "team/ana/private/a", "team/bob/a"]
ROLE = {"RoleSessionName": "job", "RoleArn": "arn:aws:iam::000000000000:role/"}


def role(name, **more):
    return {**ROLE, "RoleArn": ROLE["RoleArn"] + name, **more}


def but(effect, action, *places):
    return {"Effect": effect, "Action": action, "NotResource": [f"arn:aws:s3:::{it}" for it in places]}


def before(instant):
    return {"DateLessThan": {"aws:CurrentTime": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(instant))}}


@pytest.fixture
def make(larder_on, minio):
    def make(**options):
        bucket = minio.bucket()
        for key in FILES:
            minio.s3.put_object(Bucket=bucket, Key=key, Body=b"x")
        (larder := larder_on(minio, {"lake": f"s3://{bucket}"}, writable=["lake"], **options)).start()
        return larder

    return make


def test_headers_are_judged_in_puts_copies_forms_and_multipart_uploads(make):
    larder, cheap = make(), {"StorageClass": "REDUCED_REDUNDANCY"}
    other_class = {"StringNotEquals": {"s3:x-amz-storage-class": cheap["StorageClass"]}}
    public = {"StringLike": {"s3:x-amz-acl": "public-*"}}
    statements = [allow("s3:*"), deny("s3:PutObject", Condition=other_class), deny("s3:Put*", Condition=public)]
    s3, new = client(larder, give(larder, "ana", statements)), {"Bucket": "lake", "Key": "new"}
    for call, more in [(s3.put_object, {}), (s3.create_multipart_upload, {}),
                       (s3.copy_object, {"CopySource": "lake/pub/a"})]:
        headers = [{}, {"StorageClass": "STANDARD"}, {**cheap, "ACL": "public-read"}, cheap]
        assert [code(call, **new, **more, **it) for it in headers] == [DENIED] * 3 + ["ok"]
    body = os.urandom(6 << 20)
    parts = TransferConfig(multipart_threshold=5 << 20, multipart_chunksize=5 << 20)
    s3.upload_fileobj(io.BytesIO(body), "lake", "new", cheap, Config=parts)
    assert get(s3, "new") == body
    assert code(s3.upload_part, **new, PartNumber=1, UploadId="", Body=b"y") not in ("ok", "NoSuchUpload")
    for fields, status in [({}, 403), ({"x-amz-storage-class": cheap["StorageClass"]}, 204)]:
        form = s3.generate_presigned_post("lake", "form", dict(fields), [fields] if fields else [])
        assert urllib3.request("POST", form["url"], fields={**form["fields"], "file": ("f", b"y")}).status == status
    encrypted = {"Null": {"s3:x-amz-server-side-encryption": "false"}}
    give(larder, "ana", [allow("s3:PutObject", Condition=encrypted)], verb="set")
    assert (code(s3.put_object, **new), code(s3.head_bucket, Bucket="lake")) == (DENIED, "ok")
    assert code(s3.put_object, **new, ServerSideEncryption="AES256") != DENIED


def test_a_key_that_must_write_conditionally_replaces_nothing(make):
    larder, old = make(), {"Bucket": "lake", "Key": "pub/a"}
    conditions = [{"Null": {"s3:if-none-match": "false"}}, {"Bool": {"s3:ObjectCreationOperation": "false"}}]
    pair = give(larder, "ana", [allow("s3:GetObject"), *(allow("s3:PutObject", Condition=it) for it in conditions)])
    s3 = client(larder, pair)
    upload = {**old, "UploadId": s3.create_multipart_upload(**old)["UploadId"]}
    parts = {"Parts": [{"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"y")["ETag"]}]}
    for call, more in [(s3.put_object, old), (s3.copy_object, {**old, "CopySource": "lake/team/bob/a"}),
                       (s3.complete_multipart_upload, {**upload, "MultipartUpload": parts})]:
        headers = [{}, {"IfNoneMatch": '"other"'}, {"IfNoneMatch": "*", "IfMatch": "*"}, {"IfNoneMatch": "*"}]
        assert [code(call, **more, **it) for it in headers] == [DENIED] * 3 + ["PreconditionFailed"]
    assert send(larder, "PUT", "/lake/pub/a?if-none-match=%2A", pair=pair).status == 403
    assert (get(s3, "pub/a"), code(s3.put_object, Bucket="lake", Key="new", IfNoneMatch="*")) == (b"x", "ok")

    give(larder, "ana", [allow("s3:*"), deny(["s3:PutObject", "s3:DeleteObject"], Condition={"Null": {"s3:if-match": "true"}})], verb="set")
    [error] = s3.delete_objects(Bucket="lake", Delete={"Objects": [{"Key": "pub/a"}]})["Errors"]
    assert [error["Code"], code(s3.delete_object, **old), code(s3.put_object, **old, IfMatch="*")] == [DENIED] * 3
    written = s3.put_object(**old, Body=b"y", IfMatch=s3.head_object(**old)["ETag"])
    assert code(s3.delete_object, **old, IfMatch=written["ETag"]) == "ok"


def test_tags_copy_sources_and_page_sizes_are_judged(make):
    larder, new = make(), {"Bucket": "lake", "Key": "new"}
    tagged = {"StringEquals": {"s3:RequestObjectTag/class": "a b"},
              "ForAllValues:StringEquals": {"s3:RequestObjectTagKeys": ["class", "team"]}}
    s3 = client(larder, give(larder, "ana", [
        allow("s3:GetObject"), allow("s3:PutObject*", Condition=tagged),
        deny("s3:PutObject", Condition={"StringLike": {"s3:x-amz-copy-source": "lake/team/*"}}),
        allow("s3:ListBucket", Condition={"NumericLessThanEquals": {"s3:max-keys": 10}}),
    ]))
    copy = {"CopySource": "lake/pub/a", "TaggingDirective": "REPLACE"}
    for call, more in [(s3.put_object, {}), (s3.create_multipart_upload, {}), (s3.copy_object, copy)]:
        tags = ["", "class=c", "class=a%20b&class=c", "class=a%20b&other=1", "team=1&class=a%20b"]
        assert [code(call, **new, **more, Tagging=it) for it in tags] == [DENIED] * 4 + ["ok"]
    for change in [{"TaggingDirective": "COPY"}, {"CopySource": "/lake/team/bob/a"}]:
        assert code(s3.copy_object, **new, **(copy | change), Tagging="class=a%20b") == DENIED
    for value, expected in [("c", DENIED), ("a b", "ok")]:
        assert code(s3.put_object_tagging, **new, Tagging={"TagSet": [{"Key": "class", "Value": value}]}) == expected
    assert larder.s3.get_object_tagging(**new)["TagSet"] == [{"Key": "class", "Value": "a b"}]
    sizes = [{}, {"MaxKeys": 11}, {"MaxKeys": 10}]
    assert [code(s3.list_objects_v2, Bucket="lake", **it) for it in sizes] == [DENIED, DENIED, "ok"]


def test_a_condition_that_larder_cannot_know_grants_nothing_and_is_named(make):
    larder, unknown = make(), {"StringNotEquals": {"s3:ExistingObjectTag/class": "secret"}}
    s3 = client(larder, give(larder, "ana", [
        allow("s3:GetObject", "lake/pub/*", Condition=unknown), allow("s3:GetObject", "lake/team/*"),
        deny("s3:GetObject", "lake/team/bob/*", Condition={"StringEquals": {"aws:ResourceAccount": "1"}}),
    ]))
    assert [get(s3, it) for it in ["pub/a", "team/bob/a", "team/ana/a"]] == [DENIED, DENIED, b"x"]
    warnings = larder.cli("keys", "set", "ana", "--policy", larder.directory / "policy.json").stderr
    assert "ana/1 tests s3:ExistingObjectTag/class" in warnings and "ana/3 tests aws:ResourceAccount" in warnings


def test_negations_and_the_transport_at_s3_and_on_the_mount(make, tmp_path):
    larder = make(config='fuse.key = "ana"', fuse=tmp_path / "mnt")
    fence = but("Deny", "s3:*", "lake/team/ana/*", "lake/pub/*")
    s3 = client(larder, give(larder, "ana", [but("Allow", "s3:*", "lake/team/ana/private/*"), fence]))
    lake = larder.fuse / "lake"
    assert [get(s3, it) for it in FILES] == [b"x", b"x", DENIED, DENIED]
    assert [os.path.exists(lake / it) and (lake / it).read_text() for it in FILES] == ["x", "x", False, False]
    with pytest.raises(PermissionError):
        (lake / "team/ana").rename(lake / "pub/ana")
    no_removal = {"Effect": "Allow", "NotAction": "s3:Delete*", "Resource": "*"}
    give(larder, "ana", [no_removal], verb="set")
    assert (get(s3, "pub/a"), code(s3.delete_object, Bucket="lake", Key="pub/a")) == (b"x", DENIED)
    plain = deny("s3:*", Condition={"Bool": {"aws:SecureTransport": "false"}})
    unencrypted = deny("s3:PutObject", Condition={"Null": {"s3:x-amz-server-side-encryption": "true"}})
    give(larder, "ana", [no_removal, plain, unencrypted], verb="set")
    assert (get(s3, "pub/a"), (lake / "pub/a").read_text()) == (DENIED, "x")
    with pytest.raises(PermissionError):
        (lake / "pub/new").write_text("y")


def test_tls_is_a_secure_transport(larder_on, minio, tmp_path, monkeypatch):
    command = """openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=larder
        -addext subjectAltName=IP:127.0.0.1 -keyout s3.key -out s3.pem"""
    subprocess.run(command.split(), cwd=tmp_path, check=True, capture_output=True)
    monkeypatch.setenv("AWS_CA_BUNDLE", str(tmp_path / "s3.pem"))
    config = f'[s3]\ncertificate_file = "{tmp_path}/s3.pem"\nkey_file = "{tmp_path}/s3.key"'
    minio.s3.put_object(Bucket=(bucket := minio.bucket()), Key="a", Body=b"x")
    (larder := larder_on(minio, {"lake": f"s3://{bucket}"}, config=config)).start()
    larder.url = larder.url.replace("http:", "https:")
    secure = {"Effect": "Allow", "Action": "*", "Resource": "*", "Condition": {"Bool": {"aws:SecureTransport": True}}}
    ana, _ = give(larder, "ana", [secure]), give(larder, "bob", [secure])
    session = client(larder, ana, "sts").assume_role(**role("bob"))["Credentials"]
    for s3 in [client(larder, ana), client(larder, session)]:
        assert (get(s3, "a"), code(s3.list_objects_v2, Bucket="lake")) == (b"x", "ok")
    assert "s3:GetObject     allowed by statement ana/1" in larder.cli("explain", "--as", "ana", "/lake/a").stdout


def test_nothing_outlives_a_date_condition(make, tmp_path):
    larder = make(config='fuse.key = "ana"', fuse=tmp_path / "mnt")
    larder.s3.put_object(Bucket="lake", Key="large", Body=bytes(48 << 20))
    give(larder, "reader", [allow("s3:GetObject")])
    pair = give(larder, "ana", [])
    s3, sts, end = client(larder, pair), client(larder, pair, "sts"), int(time.time()) + 4
    give(larder, "ana", [{"Effect": "Allow", "Action": "*", "Resource": "*", "Condition": before(end)}], verb="set")
    assumed = client(larder, sts.assume_role(**role("reader"))["Credentials"])
    download = s3.get_object(Bucket="lake", Key="large")["Body"]
    with open(larder.fuse / "lake/large", "rb", buffering=0) as file:
        assert (get(s3, "pub/a"), get(assumed, "pub/a"), file.read(1)) == (b"x", b"x", b"\0")
        until(lambda: time.time() >= end)
        assert (get(s3, "pub/a"), get(assumed, "pub/a")) == (DENIED, "ExpiredToken")
        with pytest.raises(PermissionError):
            os.pread(file.fileno(), 1, 40 << 20)
    with pytest.raises(Exception, match=r"IncompleteRead|Connection"):
        download.read()


def test_sessions_with_ones_own_rights(make):
    larder, home = make(), allow("s3:GetObject", "lake/team/${aws:userid}/*")
    sts = client(larder, give(larder, "ana", [home]), "sts")
    pair = sts.get_session_token()["Credentials"]
    assert 43_000 < pair["Expiration"].timestamp() - time.time() <= 43_200
    s3, temporary = client(larder, pair), client(larder, pair, "sts")
    assert [get(s3, it) for it in ("team/ana/a", "team/bob/a")] == [b"x", DENIED]
    identity = temporary.get_caller_identity()
    assert (identity["Arn"], identity["UserId"]) == ("arn:aws:iam::000000000000:user/ana", "ana")
    assert code(temporary.get_session_token) == code(temporary.assume_role, **role("ana")) == DENIED
    assert [code(sts.get_session_token, DurationSeconds=it) for it in (129_600, 129_601)] == ["ok", "ValidationError"]
    owner = client(larder, {"AccessKeyId": larder.access, "SecretAccessKey": larder.secret}, "sts")
    assert get(client(larder, owner.get_session_token()["Credentials"]), "team/bob/a") == b"x"

    kms = {"Effect": "Allow", "Action": "kms:Decrypt", "Resource": "*",
           "Condition": {"StringLike": {"kms:ViaService": "s3.*.amazonaws.com"}}}
    policy = json.dumps({"Statement": [allow("s3:GetO*", "lake/pub/*"), kms]})
    vended = client(larder, owner.assume_role(**role("catalog", Policy=policy))["Credentials"])
    assert [get(vended, it) for it in ("pub/a", "team/bob/a")] == [b"x", DENIED]

    for forbidden, wanted in [
        ({"Action": "sts:AssumeRole", "Resource": "*"}, [DENIED] * 3),
        ({"NotAction": "s3:*", "Resource": "*"}, [DENIED] * 3),
        ({"Action": "sts:*", "Resource": role("ana")["RoleArn"]}, [DENIED] * 3),
        ({"Action": "sts:AssumeRole", "Resource": role("none")["RoleArn"]}, ["ok", DENIED, "ok"]),
        ({"Action": "sts:GetSessionToken", "Resource": "*"}, ["ok", "ok", DENIED]),
    ]:
        give(larder, "ana", [home, {"Effect": "Deny", **forbidden}], verb="set")
        answers = [code(sts.assume_role, **role(it)) for it in ("ana", "none")] + [code(sts.get_session_token)]
        assert answers == wanted, forbidden
    older = deny("*", Condition={"DateLessThan": {"aws:TokenIssueTime": int(time.time()) + 1}})
    give(larder, "ana", [home, older], verb="set")
    assert get(s3, "team/ana/a") == DENIED
    until(lambda: get(client(larder, sts.get_session_token()["Credentials"]), "team/ana/a") == b"x")


def test_keys_that_are_missing_or_can_do_nothing_are_named(make):
    issuer = '[[issuer]]\nurl = "https://127.0.0.1:1"\naudience = "x"\nsubjects = { "*" = "pod" }'
    larder = make(config=f's3.anonymous_key = "guest"\nfuse.key = "all"\nfuse.users = {{ 1001 = "ana" }}\n{issuer}')

    def missing():
        done = larder.cli("--json", "config", "check", "--config", larder.directory / "larder.toml")
        return [it.partition(",")[0] for it in json.loads(done.stdout).get("warnings", [])]

    named = {"fuse.key": "all", "fuse.users": "ana", "issuer.subjects": "pod", "s3.anonymous_key": "guest"}
    assert missing() == [f"{setting} refers to the key '{key}'" for setting, key in named.items()]
    for key in named.values():
        assert f"{key} has no policy, so it can only access" in larder.cli("keys", "add", key).stderr
    assert missing() == [] and larder.cli("keys", "rotate", "ana").stderr == ""
