# SPDX-License-Identifier: Apache-2.0
"""Nobody can add an `x-amz-*` header to a request that somebody else has signed."""

import pytest
from support.forwarding import reaching, recorded, signed, transmit

ADDED = {
    "x-amz-acl": "public-read", "x-amz-copy-source": "/lake/private", "x-amz-meta-checked": "yes",
    "x-amz-object-lock-legal-hold": "ON", "x-amz-storage-class": "GLACIER", "x-amz-tagging": "a=b",
}


@pytest.fixture(scope="module")
def larder(tmp_path_factory):
    with recorded(tmp_path_factory.mktemp("unsigned")) as running:
        yield running


@pytest.mark.parametrize("presign", [False, True])
@pytest.mark.parametrize("method", ["PUT", "GET", "DELETE"])
def test_an_unsigned_header_is_refused(larder, method, presign):
    target, headers = signed(larder, method, "/lake/inbox", presign=presign)
    for name, value in ADDED.items():
        larder.store.received.clear()
        reply = transmit(larder, method, target, [*headers, (name, value)])
        assert (reply.status, larder.store.received) == (403, []), name
        assert f"<HeadersNotSigned>{name}</HeadersNotSigned>" in reply.text


def test_what_s3_exempts_needs_no_signature(larder):
    target, _ = signed(larder, "PUT", "/lake/inbox", presign=True)
    added = {"x-amz-content-sha256": "UNSIGNED-PAYLOAD", "x-amz-cf-id": "1", "x-amzn-trace-id": "1", "content-type": "a/b"}
    reply, [put] = reaching(larder, lambda: transmit(larder, "PUT", target, added.items()))
    assert (reply.status, put.headers["content-type"]) == (200, "a/b")


def test_a_header_does_not_become_signed_by_an_edit_of_the_list(larder):
    target, headers = signed(larder, "PUT", "/lake/inbox")
    assert transmit(larder, "PUT", target, headers).status == 200
    good = dict(headers)["Authorization"].encode()
    rest = [it for it in headers if it[0] != "Authorization"]
    for authorizations, value in [
        ([good.replace(b"=host;", b"=host;x-amz-meta-a;")], b"\xff"),
        ([good.replace(b"=host;", b"=host;x-amz-meta-a b;")], b"1"),
        ([good.replace(b"=host;", "=host;ü;".encode())], b"1"),
        ([good.replace(b"AWS4-HMAC-SHA256", b"SignedHeaders=host;x-amz-date;x-amz-meta-a,")], b"1"),
        ([b"\xff", good], b"1"),
    ]:
        edited = [*rest, *(("Authorization", it) for it in authorizations), ("x-amz-meta-a", value)]
        reply, changes = reaching(larder, lambda edited=edited: transmit(larder, "PUT", target, edited))
        assert reply.status in (400, 403) and not changes, authorizations
