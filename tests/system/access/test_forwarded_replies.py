# SPDX-License-Identifier: Apache-2.0
"""Replies show nothing from outside the mount or outside the caller's rights, whatever the store says."""

import re
from urllib.parse import unquote_plus

import pytest
from support.forwarding import recorded, send
from support.named_keys import allow, give

OWNER = "<Owner><ID>real-account</ID><DisplayName>real-account</DisplayName></Owner>"
HEADERS = {"x-amz-bucket-arn": "arn:aws:s3:::real-bucket", "location": "http://real-host/", "set-cookie": "real-session",
           "x-minio-deployment-id": "real-id", "x-amz-version-id": "7"}
OBJECT = "<Bucket>real-bucket</Bucket><Key>real-prefix/red/a</Key>"
PARTS = b"<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>1</ETag></Part></CompleteMultipartUpload>"


@pytest.fixture(scope="module")
def larder(tmp_path_factory):
    with recorded(tmp_path_factory.mktemp("replies")) as running:
        running.red = give(running, "red", [allow("s3:*", "*/red/*"), allow(["s3:List*", "s3:GetBucket*"], "*")])
        yield running


def ask(larder, method, target, document, status=200, **options):
    """The reply to `red` where the store answers with `document`. Nothing in it is called `real-`."""
    larder.store.reply = (status, HEADERS, document.encode())
    reply = send(larder, method, target, pair=larder.red, **options)
    assert "real-" not in str(reply) and larder.store.url.removeprefix("http://") not in str(reply), reply
    return reply


def texts(reply, name):
    return re.findall(f"<{name}>(.*?)</{name}>", reply.text)


@pytest.mark.parametrize("status", [301, 400, 403, 404, 409])
@pytest.mark.parametrize(("method", "target"), [
    ("PUT", "/lake/red/a"), ("DELETE", "/lake/red/a"), ("GET", "/lake/red/a?tagging="), ("GET", "/lake?versions="),
    ("GET", "/lake/red/a"), ("GET", "/lake?list-type=2"),
])
def test_errors(larder, method, target, status):
    message = f"arn:aws:iam::1:role/real-role can't have real-prefix/red/a of real-bucket at {larder.store.url}"
    details = "".join(f"<{it}>real-bucket/real-prefix</{it}>" for it in ["BucketName", "Key", "Resource", "Endpoint", "HostId"])
    reply = ask(larder, method, target, f"<Error><Code>Odd</Code><Message>{message}</Message>{details}</Error>", status)
    assert reply.status >= 300 and texts(reply, "Code")


def test_an_error_page_of_a_proxy(larder):
    reply = ask(larder, "PUT", "/lake/red/a", "<html><hr>real-host is down</html>", 502)
    assert (reply.status, texts(reply, "Code")) == (502, ["BadGateway"])


@pytest.mark.parametrize(("parameter", "root", "entry"), [
    ("versions", "ListVersionsResult", "Version"), ("versions", "ListVersionsResult", "DeleteMarker"),
    ("uploads", "ListMultipartUploadsResult", "Upload"),
])
def test_listings_of_a_store_that_ignores_the_prefix(larder, parameter, root, entry):
    keys = ["real-before", "real-prefix/", "real-prefix/real-blue", "real-prefix/red/a&amp;b", "real-rest"]
    entries = "".join(f"<{entry}><Key>{key}</Key>{OWNER}<Path>real-path</Path></{entry}>" for key in keys)
    prefixes = "".join(f"<CommonPrefixes><Prefix>{it}</Prefix></CommonPrefixes>" for it in ["real-x/", "real-prefix/red/d/"])

    def page(marker):
        document = (f"<{root}><Name>real-bucket</Name><Prefix>real-prefix/red/</Prefix><IsTruncated>true</IsTruncated>"
                    f"<NextKeyMarker>{marker}</NextKeyMarker>{entries}{prefixes}</{root}>")
        return ask(larder, "GET", f"/lake?prefix=red%2F&{parameter}=", document)

    reply = page("real-prefix/red/d/")
    assert [texts(reply, it) for it in ["Name", "Key", "Prefix", "NextKeyMarker", "IsTruncated", "ID"]] == [
        ["lake"], ["red/a&amp;b"], ["red/", "red/d/"], ["red/d/"], ["true"], ["larder"]]
    assert texts(page("real-rest"), "IsTruncated") == ["false"]
    assert page("real-before").status == 501


@pytest.mark.parametrize(("parameter", "entry"), [("versions", "Version"), ("uploads", "Upload")])
def test_listings_of_a_store_that_ignores_the_delimiter(larder, parameter, entry):
    keys = ["real-prefix/a", "real-prefix/d+e/real-one", "real-prefix/d%20e/real-two"]
    entries = "".join(f"<{entry}><Key>{key}</Key></{entry}>" for key in keys)
    document = (f"<Result><EncodingType>url</EncodingType><IsTruncated>true</IsTruncated>"
                f"<NextKeyMarker>{keys[-1]}</NextKeyMarker>{entries}</Result>")
    reply = ask(larder, "GET", f"/lake?delimiter=%2F&encoding-type=url&{parameter}=", document)
    [prefix], [marker] = ([unquote_plus(it) for it in texts(reply, name)] for name in ["Prefix", "NextKeyMarker"])
    assert (texts(reply, "Key"), prefix) == (["a"], "d e/") and "d e/real-two" < marker < "d e0"


def test_the_parts_of_another_key_are_not_listed(larder):
    document = "<ListPartsResult><Key>real-prefix/blue/a</Key><Part><Size>3</Size></Part></ListPartsResult>"
    assert texts(ask(larder, "GET", "/lake/red/a?uploadId=u", document), "Code") == ["NoSuchUpload"]


def test_results(larder):
    upload = "/lake/red/a?uploadId=u"
    reply = ask(larder, "GET", upload, f"<ListPartsResult>{OBJECT}{OWNER}<Part><Size>3</Size></Part></ListPartsResult>")
    assert (texts(reply, "Key"), texts(reply, "Size"), reply.headers["x-amz-version-id"]) == (["red/a"], ["3"], "7")
    done = f"<CompleteMultipartUploadResult><Location>http://real-host/</Location>{OBJECT}</CompleteMultipartUploadResult>"
    assert texts(ask(larder, "POST", upload, done, body=PARTS), "Location") == [f"{larder.url}/lake/red/a"]
    late = f"<Error><Code>InternalError</Code><Message>real-bucket is full</Message>{OBJECT}</Error>"
    assert texts(ask(larder, "POST", upload, late, body=PARTS), "Message") == ["lake is full"]
    copied = f"<CopyObjectResult><ETag>1</ETag>{OBJECT}</CopyObjectResult>"
    assert texts(ask(larder, "PUT", "/lake/red/a", copied, headers={"x-amz-copy-source": "lake/red/b"}), "ETag") == ["1"]
    failed = "<Error><Key>real-prefix/red/a</Key><Code>AccessDenied</Code><Message>by real-policy</Message></Error>"
    reply = ask(larder, "POST", "/lake?delete=", f"<DeleteResult><Deleted><Key>real-other</Key></Deleted>{failed}</DeleteResult>",
                body=b"<Delete><Object><Key>red/a</Key></Object></Delete>")
    assert (texts(reply, "Key"), texts(reply, "Code")) == (["red/a"], ["AccessDenied"])


def test_a_store_that_ignores_the_parameter_shows_neither_names_nor_bytes(larder):
    listing = "<ListBucketResult><Contents><Key>real-name</Key></Contents></ListBucketResult>"
    assert ask(larder, "GET", "/whole?abac=", listing).status == 501
    for parameter in ["acl", "tagging", "retention", "legal-hold"]:
        assert ask(larder, "GET", f"/whole/red/a?{parameter}=", "real-bytes").status == 501


def test_a_part_of_a_bucket_shows_no_setting_that_names_the_rest(larder):
    for parameter in ["acl", "cors", "logging", "notification", "policy", "tagging", "website"]:
        assert ask(larder, "GET", f"/lake?{parameter}=", "<A>real-name</A>").status == 403
        assert ask(larder, "GET", f"/whole?{parameter}=", "<A>name</A>").text == "<A>name</A>"
    versioning = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
    assert ask(larder, "GET", "/lake?versioning=", versioning).text == versioning
