# SPDX-License-Identifier: Apache-2.0
"""Writing by S3: the store has it whole, and whoever reads through Larder next gets it."""

import base64
import concurrent.futures
import hashlib
import io
import os
import socket
import subprocess
import urllib.error
import urllib.request

import pytest
from boto3.s3.transfer import TransferConfig
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.exceptions import ClientError
from support.nodes import until

MIB = 1 << 20


def body_of(client, bucket, key, **options):
    return client.get_object(Bucket=bucket, Key=key, **options)["Body"].read()


def refusal(call, **arguments):
    with pytest.raises(ClientError) as raised:
        call(**arguments)
    error = raised.value.response
    return error["ResponseMetadata"]["HTTPStatusCode"], error["Error"]["Code"]


def test_what_is_put_is_at_the_store_and_in_the_cache(writable, origin, bucket, proxy):
    for length in [0, 1, 5_000, 65_537, 3 * MIB + 7]:
        key, body = f"dir/{length} ü+%", os.urandom(length)
        told = writable.s3.put_object(
            Bucket="lake", Key=key, Body=body, ContentType="text/x", Metadata={"colour": "blue"}
        )
        stored = origin.s3.get_object(Bucket=bucket, Key=key)
        assert stored["Body"].read() == body
        assert (stored["ContentType"], stored["Metadata"]) == ("text/x", {"colour": "blue"})
        assert told["ETag"] == stored["ETag"]
        proxy.reset()
        read = writable.s3.get_object(Bucket="lake", Key=key)
        assert read["Body"].read() == body
        assert (read["ContentType"], read["Metadata"]) == ("text/x", {"colour": "blue"})
        assert proxy.bytes() < 1_000, "its bytes come from the cache"


def test_who_reads_next_sees_the_new_version(writable, origin, bucket):
    s3 = writable.s3
    names = lambda: [e["Key"] for e in s3.list_objects_v2(Bucket="lake").get("Contents", [])]
    s3.put_object(Bucket="lake", Key="a", Body=b"one")
    assert (body_of(s3, "lake", "a"), names()) == (b"one", ["a"])
    s3.put_object(Bucket="lake", Key="a", Body=b"other")
    assert body_of(s3, "lake", "a") == b"other"
    assert s3.head_object(Bucket="lake", Key="a")["ContentLength"] == 5
    s3.copy_object(Bucket="lake", Key="d/b", CopySource={"Bucket": "lake", "Key": "a"})
    assert (body_of(s3, "lake", "d/b"), names()) == (b"other", ["a", "d/b"])
    s3.delete_object(Bucket="lake", Key="a")
    assert refusal(s3.get_object, Bucket="lake", Key="a") == (404, "NoSuchKey")
    s3.delete_objects(Bucket="lake", Delete={"Objects": [{"Key": "d/b"}, {"Key": "none"}]})
    assert names() == []
    assert "Contents" not in origin.s3.list_objects_v2(Bucket=bucket)


def test_an_upload_in_parts(writable, origin, bucket, proxy):
    s3 = writable.s3
    config = TransferConfig(multipart_threshold=5 * MIB, multipart_chunksize=5 * MIB)
    for length in [17 * MIB + 5, 10 * MIB]:
        body = os.urandom(length)
        s3.upload_fileobj(io.BytesIO(body), "lake", "big", Config=config)
        assert body_of(origin.s3, bucket, "big") == body
        proxy.reset()
        assert body_of(s3, "lake", "big") == body
        assert proxy.bytes() < 1_000, "its bytes come from the cache"
    upload = s3.create_multipart_upload(Bucket="lake", Key="left")
    assert (upload["Bucket"], upload["Key"]) == ("lake", "left")
    part = {"Bucket": "lake", "Key": "left", "UploadId": upload["UploadId"]}
    s3.upload_part(**part, PartNumber=1, Body=b"x" * 5 * MIB)
    source = {"Bucket": "lake", "Key": "big"}
    s3.upload_part_copy(**part, PartNumber=2, CopySource=source, CopySourceRange="bytes=0-9")
    parts = s3.list_parts(**part)["Parts"]
    assert [(p["PartNumber"], p["Size"]) for p in parts] == [(1, 5 * MIB), (2, 10)]
    uploads = s3.list_multipart_uploads(Bucket="lake")["Uploads"]
    assert [u["Key"] for u in uploads] == ["left"]
    done = {"Parts": [{"PartNumber": p["PartNumber"], "ETag": p["ETag"]} for p in parts]}
    s3.complete_multipart_upload(**part, MultipartUpload=done)
    assert body_of(s3, "lake", "left") == b"x" * 5 * MIB + body[:10]
    upload = s3.create_multipart_upload(Bucket="lake", Key="gone")
    s3.abort_multipart_upload(Bucket="lake", Key="gone", UploadId=upload["UploadId"])
    assert origin.uploads(bucket) == []


def test_a_mount_below_a_prefix_keeps_its_names(make_larder, origin, bucket):
    larder = make_larder({"lake": f"s3://{bucket}/in/side"}, writable=["lake"])
    larder.start()
    s3 = larder.s3
    s3.put_object(Bucket="lake", Key="a b", Body=b"1")
    s3.copy_object(Bucket="lake", Key="c", CopySource={"Bucket": "lake", "Key": "a b"})
    upload = s3.create_multipart_upload(Bucket="lake", Key="k")
    assert (upload["Bucket"], upload["Key"]) == ("lake", "k")
    assert [u["Key"] for u in s3.list_multipart_uploads(Bucket="lake")["Uploads"]] == ["k"]
    s3.abort_multipart_upload(Bucket="lake", Key="k", UploadId=upload["UploadId"])
    names = [e["Key"] for e in origin.s3.list_objects_v2(Bucket=bucket)["Contents"]]
    assert names == ["in/side/a b", "in/side/c"]
    told = s3.delete_objects(Bucket="lake", Delete={"Objects": [{"Key": "a b"}, {"Key": "c"}]})
    assert sorted(d["Key"] for d in told["Deleted"]) == ["a b", "c"]
    # As other clients write it. What lies beside the mount's prefix is nobody's here.
    for key in ["it's", "in/side/it's"]:
        origin.s3.put_object(Bucket=bucket, Key=key, Body=b"1")
    document = b"<Delete><Object><Key >it&#39;s</Key ></Object></Delete>"
    signed = AWSRequest("POST", f"{larder.url}/lake?delete", data=document)
    S3SigV4Auth(Credentials(larder.access, larder.secret), "s3", "us-east-1").add_auth(signed)
    request = urllib.request.Request(signed.url, document, dict(signed.headers.items()))
    assert b"<Key>it's</Key>" in urllib.request.urlopen(request, timeout=30).read()
    assert [e["Key"] for e in origin.s3.list_objects_v2(Bucket=bucket)["Contents"]] == ["it's"]


def test_metadata_is_signed_in_utf8_and_refused_in_latin1(writable, origin, bucket):
    def put(key, value):
        signed = AWSRequest("PUT", f"{writable.url}/lake/{key}", data=b"a")
        S3SigV4Auth(Credentials(writable.access, writable.secret), "s3", "us-east-1").add_auth(signed)
        headers = {**signed.headers, "Content-Type": "a/b", "Content-Disposition": value}
        urllib.request.urlopen(urllib.request.Request(signed.url, b"a", headers, method="PUT"), timeout=30)

    value = 'attachment;  filename="Jürgen"'
    put("utf8", value.encode())
    stored = origin.s3.head_object(Bucket=bucket, Key="utf8")["ContentDisposition"]
    assert stored.encode("latin-1").decode() == value
    with pytest.raises(urllib.error.HTTPError) as refused:
        put("latin1", value.encode("latin-1"))
    assert refused.value.code == 400 and b"content-disposition is not UTF-8" in refused.value.read()


def test_the_store_decides_and_its_code_comes_back(writable, larder, origin, bucket):
    s3 = writable.s3
    put = {"Bucket": "lake", "Key": "k"}
    wrong = base64.b64encode(hashlib.md5(b"other").digest()).decode()
    assert refusal(s3.put_object, **put, Body=b"b", ContentMD5=wrong) == (400, "BadDigest")
    assert refusal(s3.put_object, Bucket="lake", Key="k" * 1025, Body=b"")[0] == 400
    upload = s3.create_multipart_upload(**put)["UploadId"]
    tags = [s3.upload_part(**put, UploadId=upload, PartNumber=n, Body=b"x")["ETag"] for n in (1, 2)]
    parts = {"Parts": [{"PartNumber": n, "ETag": tag} for n, tag in enumerate(tags, 1)]}
    complete = {**put, "UploadId": upload, "MultipartUpload": parts}
    assert refusal(s3.complete_multipart_upload, **complete) == (400, "EntityTooSmall")
    s3.abort_multipart_upload(**put, UploadId=upload)
    assert "Contents" not in origin.s3.list_objects_v2(Bucket=bucket), "nothing is left behind"
    code, name = refusal(larder.s3.put_object, **put, Body=b"b")
    assert (code, name) == (403, "AccessDenied"), "a mount is read-only unless it is said"


def test_a_client_that_goes_away_leaves_the_former_object(writable, origin, bucket):
    writable.s3.put_object(Bucket="lake", Key="k", Body=b"former")
    url = writable.s3.generate_presigned_url("put_object", {"Bucket": "lake", "Key": "k"})
    host = url.split("/")[2]
    target = url.split(host, 1)[1]
    name, port = host.split(":")
    with socket.create_connection((name, int(port))) as client:
        head = f"PUT {target} HTTP/1.1\r\nHost: {host}\r\nContent-Length: 1000000\r\n\r\n"
        client.sendall(head.encode() + b"x" * 500_000)
    assert body_of(writable.s3, "lake", "k") == body_of(origin.s3, bucket, "k") == b"former"


@pytest.mark.parametrize("kind", ["CRC32", "SHA1", "SHA256"])
def test_checksums_of_every_kind(writable, kind):
    put = {"Bucket": "lake", "Key": kind, "Body": b"abc"}
    writable.s3.put_object(**put, ChecksumAlgorithm=kind)
    assert body_of(writable.s3, "lake", kind) == b"abc"
    wrong = {f"Checksum{kind}": base64.b64encode(bytes(4 if kind == "CRC32" else 20)).decode()}
    if kind != "SHA256":
        code, _ = refusal(writable.s3.put_object, **put | {"Key": "wrong"}, **wrong)
        assert code == 400
    keys = [e["Key"] for e in writable.s3.list_objects_v2(Bucket="lake")["Contents"]]
    assert keys == [kind]


def test_presigned_uploads(writable):
    url = writable.s3.generate_presigned_url("put_object", {"Bucket": "lake", "Key": "p"})
    request = urllib.request.Request(url, method="PUT", data=b"by url")
    assert urllib.request.urlopen(request, timeout=30).status == 200
    assert body_of(writable.s3, "lake", "p") == b"by url"


def test_the_command_line(writable, origin, bucket, tmp_path):
    tree = {"a": b"1", "d/b": os.urandom(3 * MIB), "d/e/c": b""}
    for name, body in tree.items():
        (tmp_path / "t" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "t" / name).write_bytes(body)
    keys = lambda: [
        e["Key"] for e in origin.s3.list_objects_v2(Bucket=bucket).get("Contents", [])
    ]
    writable.cli("put", str(tmp_path / "t" / "a"), "/lake/one")
    writable.cli("put", "--recursive", str(tmp_path / "t"), "/lake/")
    assert keys() == ["one", "t/a", "t/d/b", "t/d/e/c"]
    assert all(body_of(origin.s3, bucket, f"t/{name}") == body for name, body in tree.items())
    writable.cli("cp", "/lake/one", "/lake/two/")
    writable.cli("mv", "--recursive", "/lake/t/d", "/lake/moved")
    assert keys() == ["moved/b", "moved/e/c", "one", "t/a", "two/one"]
    writable.cli("rm", "/lake/one")
    writable.cli("rm", "--recursive", "/lake/moved/")
    assert keys() == ["t/a", "two/one"]
    for wrong, code in [
        (["rm", "/lake/none"], 3),
        (["rm", "/lake/t"], 2),
        (["put", str(tmp_path / "t"), "/lake/x"], 2),
        (["put", str(tmp_path / "none"), "/lake/x"], 3),
        (["mv", "--recursive", "/lake/t", "/lake/t/u"], 2),
        (["rm", "--recursive", "/lake/none/"], 3),
    ]:
        told = writable.cli(*wrong, check=False)
        assert told.returncode == code, (wrong, told.stderr)
        assert told.stderr.startswith("larder: ") and "panicked" not in told.stderr
    assert keys() == ["t/a", "two/one"]


def test_a_command_loses_no_file(make_larder, origin, bucket, tmp_path):
    """Two names of one file, a file that others have replaced, names that would meet."""
    mounts = {"all": f"s3://{bucket}", "part": f"s3://{bucket}/d"}
    larder = make_larder(mounts, writable=["all", "part"])
    larder.start()
    put = lambda key, body: origin.s3.put_object(Bucket=bucket, Key=key, Body=body)
    objects = lambda: {e["Key"]: body_of(origin.s3, bucket, e["Key"])
                       for e in origin.s3.list_objects_v2(Bucket=bucket).get("Contents", [])}
    put("d/x", b"former")
    assert larder.cli("cat", "/all/d/x").stdout == "former"
    put("d/x", b"now")
    assert larder.cli("mv", "/all/d/x", "/part/x", check=False).returncode != 0
    larder.cli("mv", "/all/d/x", "/all/moved")
    assert objects() == {"moved": b"now"}
    for key in ["d/x", "d/d/x"]:
        put(key, key.encode())
    assert larder.cli("mv", "--recursive", "/all/d", "/all", check=False).returncode == 2
    assert larder.cli("ls", "/all/d/").returncode == 0
    put("d/new", b"new")
    larder.cli("rm", "--recursive", "/all/d/")
    assert objects() == {"moved": b"now"}
    for name in ["a", "b"]:
        (tmp_path / name).mkdir()
        (tmp_path / name / "out").write_text(name)
    os.mkfifo(tmp_path / "pipe")
    for sources in [["a/out", "b/out"], ["pipe"]]:
        paths = [str(tmp_path / source) for source in sources]
        assert larder.cli("put", *paths, "/all/to/", check=False).returncode == 2
    assert objects() == {"moved": b"now"}


@pytest.mark.parametrize("key", ["plain", "odd ü+%"])
def test_what_is_too_large_for_one_copy_is_copied_in_parts(writable, origin, bucket, proxy, key):
    body = os.urandom(130 * MIB + 1)
    origin.s3.put_object(Bucket=bucket, Key=key, Body=body, ContentType="text/x",
                         Metadata={"colour": "blue"})
    refused = {"status": {"code": 400, "body": "<Error><Code>InvalidRequest</Code></Error>"}}
    proxy.faults({"match": {"method": "PUT", "path_contains": "to", "times": 1}, "action": refused})
    proxy.reset()
    writable.cli("cp", f"/lake/{key}", "/lake/to")
    stored = origin.s3.get_object(Bucket=bucket, Key="to")
    assert stored["Body"].read() == body
    assert (stored["ContentType"], stored["Metadata"]) == ("text/x", {"colour": "blue"})
    if key == "plain":  # some radosgw do not find the other one
        assert proxy.bytes() < 100_000, "the store copies by itself"


def test_a_read_only_mount_refuses_every_way(larder, origin, bucket, tmp_path):
    origin.s3.put_object(Bucket=bucket, Key="k", Body=b"kept")
    (tmp_path / "f").write_bytes(b"x")
    for wrong in (["rm", "/lake/k"], ["cp", "/lake/k", "/lake/l"], ["put", str(tmp_path / "f"), "/lake/k"]):
        told = larder.cli(*wrong, check=False)
        assert (told.returncode, "--writable lake" in told.stderr) == (5, True), told.stderr
    assert body_of(origin.s3, bucket, "k") == b"kept"


def test_a_directory_takes_what_s3_clients_write(make_larder, bucket, origin, tmp_path):
    (tmp_path / "data").mkdir()
    mounts = {"data": f"file://{tmp_path}/data", "lake": f"s3://{bucket}"}
    larder = make_larder(mounts, writable=["data", "lake"])
    larder.start()
    s3, files = larder.s3, tmp_path / "data"
    put = {"Bucket": "data", "Key": "d/a"}
    tag = s3.put_object(**put, Body=b"one")["ETag"]
    assert (files / "d/a").read_bytes() == body_of(s3, "data", "d/a") == b"one"
    assert s3.head_object(**put)["ETag"] == tag
    assert refusal(s3.put_object, **put, Body=b"x", IfNoneMatch="*") == (412, "PreconditionFailed")
    assert refusal(s3.put_object, **put, Body=b"x", IfMatch='"y"') == (412, "PreconditionFailed")
    s3.put_object(**put, Body=b"two", IfMatch=tag)
    wrong = base64.b64encode(hashlib.md5(b"other").digest()).decode()
    assert refusal(s3.put_object, **put, Body=b"b", ContentMD5=wrong) == (400, "BadDigest")
    assert body_of(s3, "data", "d/a") == b"two"
    s3.copy_object(Bucket="data", Key="copied", CopySource="data/d/a")
    s3.copy_object(Bucket="lake", Key="over", CopySource="data/d/a")
    s3.copy_object(Bucket="data", Key="back", CopySource="lake/over")
    assert (files / "copied").read_bytes() == (files / "back").read_bytes() == b"two"
    body = os.urandom(13 * MIB + 1)
    config = TransferConfig(multipart_threshold=5 * MIB, multipart_chunksize=5 * MIB)
    s3.upload_fileobj(io.BytesIO(body), "data", "big", Config=config)
    assert (files / "big").read_bytes() == body_of(s3, "data", "big") == body
    upload = s3.create_multipart_upload(Bucket="data", Key="u")["UploadId"]
    part = {"Bucket": "data", "Key": "u", "UploadId": upload}
    s3.upload_part(**part, PartNumber=1, Body=b"x")
    s3.upload_part_copy(**part, PartNumber=2, CopySource="data/big", CopySourceRange="bytes=5-9")
    parts = s3.list_parts(**part)["Parts"]
    assert [p["Size"] for p in parts] == [1, 5]
    done = {"Parts": [{"PartNumber": p["PartNumber"], "ETag": p["ETag"]} for p in parts]}
    complete = s3.complete_multipart_upload
    assert refusal(complete, **part, MultipartUpload=done) == (400, "EntityTooSmall")
    done["Parts"].reverse()
    assert refusal(complete, **part, MultipartUpload=done) == (400, "InvalidPartOrder")
    assert [u["Key"] for u in s3.list_multipart_uploads(Bucket="data")["Uploads"]] == ["u"]
    assert "Uploads" not in s3.list_multipart_uploads(Bucket="data", Prefix="other/")
    former = {"Bucket": "data", "Key": "big", "VersionId": "7"}
    assert refusal(s3.delete_object, **former)[0] == 501
    assert refusal(s3.copy_object, Bucket="data", Key="c", CopySource=former)[0] == 400
    s3.upload_part(**part, PartNumber=1, Body=b"only")
    only = s3.list_parts(**part)["Parts"][0]
    done = {"Parts": [{"PartNumber": 1, "ETag": only["ETag"]}]}
    s3.put_object(Bucket="data", Key="u", Body=b"there")
    taken = refusal(complete, **part, MultipartUpload=done, IfNoneMatch="*")
    assert taken == (412, "PreconditionFailed") and body_of(s3, "data", "u") == b"there"
    assert refusal(s3.delete_object, Bucket="data", Key="u", IfMatch='"x"')[0] == 501
    assert refusal(s3.put_object, Bucket="data", Key="u", ServerSideEncryption="aws:kms", SSEKMSKeyId="k")[0] == 501
    s3.abort_multipart_upload(**part)
    assert refusal(s3.list_parts, **part) == (404, "NoSuchUpload")
    assert os.listdir(larder.state / "uploads") == []
    told = s3.delete_objects(Bucket="data", Delete={"Objects": [{"Key": "big"}, {"Key": "none"}]})
    assert [d["Key"] for d in told["Deleted"]] == ["big", "none"]
    s3.delete_object(**put)
    assert not (files / "big").exists() and not (files / "d/a").exists()


def test_every_node_sees_the_new_version(make_cluster):
    cluster = make_cluster(3, writable=["lake"])
    first, *others = (node.s3 for node in cluster.nodes)
    for round in range(5):
        body = os.urandom(100_000 + round)
        first.put_object(Bucket="lake", Key="k", Body=body)
        assert all(body_of(s3, "lake", "k") == body for s3 in others)
        assert all(s3.list_objects_v2(Bucket="lake")["KeyCount"] == 1 for s3 in others)
        others[0].delete_object(Bucket="lake", Key="k")
        assert refusal(first.get_object, Bucket="lake", Key="k") == (404, "NoSuchKey")
    upload = first.create_multipart_upload(Bucket="lake", Key="m")["UploadId"]
    part = {"Bucket": "lake", "Key": "m", "UploadId": upload}
    bodies = [os.urandom(5 * MIB), b"end"]
    tags = [
        s3.upload_part(**part, PartNumber=number, Body=body)["ETag"]
        for number, (s3, body) in enumerate(zip(others, bodies, strict=True), 1)
    ]
    done = {"Parts": [{"PartNumber": n, "ETag": tag} for n, tag in enumerate(tags, 1)]}
    first.complete_multipart_upload(**part, MultipartUpload=done)
    assert all(body_of(s3, "lake", "m") == b"".join(bodies) for s3 in [first, *others])


def test_an_upload_of_its_own_that_was_cut_off_is_aborted(writable, origin, bucket, proxy, tmp_path):
    """The command line's is Larder's own; that of a client is left alone."""
    own = writable.s3.create_multipart_upload(Bucket="lake", Key="of a client")["UploadId"]
    with open(tmp_path / "big", "wb") as file:
        file.truncate(130 * MIB)
    proxy.delay(bytes_per_s=30 * MIB)
    command = [writable.binary, "--state", writable.state, "put", tmp_path / "big", "/lake/big"]
    uploads = lambda: {upload["Key"] for upload in origin.uploads(bucket)}
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as put:
        # Larder can record an upload only once the store has answered, and sends parts after that.
        until(lambda: proxy.stats()["request_bytes"] > MIB)
        writable.kill()
        put.wait(30)
    proxy.delay(bytes_per_s=0)
    assert uploads() == {"big", "of a client"}
    writable.start()
    until(lambda: uploads() == {"of a client"})
    assert os.listdir(writable.state / "uploads-begun") == []
    writable.s3.abort_multipart_upload(Bucket="lake", Key="of a client", UploadId=own)


def test_slow_uploads_leave_places_to_readers(make_larder, bucket, origin, proxy):
    config = f'[[mount]]\nname = "lake"\nuri = "s3://{bucket}"\nmax_concurrent_requests = 4\n'
    larder = make_larder({}, config=config, writable=["lake"])
    larder.start()
    origin.s3.put_object(Bucket=bucket, Key="small", Body=b"read")
    proxy.delay(bytes_per_s=MIB)
    put = lambda at: larder.s3.put_object(Bucket="lake", Key=f"up/{at}", Body=bytes(2 * MIB))
    with concurrent.futures.ThreadPoolExecutor(8) as threads:
        puts = [threads.submit(put, at) for at in range(8)]
        until(lambda: proxy.stats()["requests"] >= 2 or any(it.done() for it in puts))
        assert body_of(larder.s3, "lake", "small") == b"read"
        assert not all(it.done() for it in puts), "it did not wait for them"
        proxy.delay(bytes_per_s=0)
        assert all(it.result()["ETag"] for it in puts)


def test_a_page_in_a_browser_changes_nothing_without_a_signature(make_larder, origin, bucket):
    open_to_all = "[s3]\nanonymous = true\n"
    larder = make_larder({"lake": f"s3://{bucket}"}, writable=["lake"], config=open_to_all)
    larder.start()

    def ask(method, query="", **headers):
        url = f"{larder.url}/lake/x{query}"
        request = urllib.request.Request(url, b"1" if method == "PUT" else None, headers)
        request.method = method
        try:
            return urllib.request.urlopen(request, timeout=30).status
        except urllib.error.HTTPError as error:
            return error.code

    page = {"Origin": "https://elsewhere.example"}
    assert ask("PUT") == 200
    assert [ask("PUT", **page), ask("DELETE", **page)] == [403, 403]
    assert [ask("GET", **page), ask("GET", "?tagging", **page)] == [200, 200]
    assert body_of(origin.s3, bucket, "x") == b"1"


def test_a_form_of_a_page_in_a_browser(writable, origin, bucket):
    fields = {"Content-Type": "text/x", "x-amz-meta-colour": "blue", "success_action_status": "201"}
    conditions = [{name: value} for name, value in fields.items()]
    conditions.append(["content-length-range", 0, 1 << 20])
    form = writable.s3.generate_presigned_post("lake", "d/a b", fields, conditions)

    def send(body, **other):
        part = '--x\r\nContent-Disposition: form-data; name="{}"{}\r\n\r\n'
        fields = [part.format(name, "") + v + "\r\n" for name, v in (form["fields"] | other).items()]
        head = "".join(fields) + part.format("file", '; filename="a b"')
        headers = {"Content-Type": "multipart/form-data; boundary=x"}
        data = head.encode() + body + b"\r\n--x--\r\n"
        request = urllib.request.Request(form["url"], data, headers, method="POST")
        try:
            return urllib.request.urlopen(request, timeout=60).status
        except urllib.error.HTTPError as error:
            return error.code

    # With the last one, every chunk ends as a delimiter begins.
    for body in [b"", os.urandom(1 << 20), b"\r" * (1 << 20)]:
        assert send(body) == 201 and body_of(origin.s3, bucket, "d/a b") == body
    assert send(b"by form") == 201
    stored = origin.s3.get_object(Bucket=bucket, Key="d/a b")
    assert stored["Body"].read() == body_of(writable.s3, "lake", "d/a b") == b"by form"
    assert (stored["ContentType"], stored["Metadata"]) == ("text/x", {"colour": "blue"})
    assert send(bytes(1 + (1 << 20))) == 400
    assert send(b"x", **{"x-amz-signature": "0" * 64}) == 403
    assert body_of(origin.s3, bucket, "d/a b") == b"by form"
