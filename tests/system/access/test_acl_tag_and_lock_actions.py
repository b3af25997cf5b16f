# SPDX-License-Identifier: Apache-2.0
"""ACLs, tags and locks need their own actions, by whichever way they come with an object."""

import urllib.parse

import pytest
from support.forwarding import post_form, reaching, recorded, send
from support.named_keys import allow, client, give

TAGS = "<Tagging><TagSet><Tag><Key>a b</Key><Value>c</Value></Tag></TagSet></Tagging>"
ACTIONS = ["s3:PutObjectAcl", "s3:PutObjectTagging", "s3:PutObjectLegalHold", "s3:PutObjectRetention"]


@pytest.fixture(scope="module")
def larder(tmp_path_factory):
    with recorded(tmp_path_factory.mktemp("actions")) as running:
        running.writer = give(running, "writer", [allow(["s3:PutObject", "s3:GetObject"])])
        running.manager = give(running, "manager", [allow(["s3:PutObject", "s3:GetObject", *ACTIONS])])
        yield running


@pytest.mark.parametrize(("name", "value"), [
    ("x-amz-acl", "public-read"), ("x-amz-grant-read", "id=1"), ("x-amz-tagging", "a=b"), ("x-amz-tagging", "private"),
    ("x-amz-object-lock-legal-hold", "ON"), ("x-amz-object-lock-mode", "COMPLIANCE"),
    ("x-amz-object-lock-retain-until-date", "2099-01-01T00:00:00Z"), ("x-amz-object-lock-event-hold", "ON"),
])
def test_a_header_needs_its_action(larder, name, value):
    for method, target, headers in [
        ("PUT", "/lake/a", {name: value}),
        ("PUT", "/lake/a", {name: value, "x-amz-copy-source": "lake/b"}),
        ("POST", "/lake/a?uploads=", {name: value}),
        ("PUT", f"/lake/a?{name.title()}={urllib.parse.quote(value, safe='')}", {}),
    ]:
        larder.store.received.clear()
        assert send(larder, method, target, headers, pair=larder.writer).status == 403
        assert larder.store.received == []
        assert send(larder, method, target, headers, pair=larder.manager).status == 200
        assert larder.store.received[-1].headers[name] == value


def test_what_clients_send_unasked_needs_none(larder):
    assert send(larder, "PUT", "/lake/a", {"x-amz-acl": "private", "x-amz-tagging": ""}, pair=larder.writer).status == 200


def test_a_named_key_may_send_the_parameters_that_an_owner_may(larder):
    # The JavaScript SDK presigns standard headers as parameters.
    for target, status in [("/lake/a?Content-Type=image%2Fpng", 200), ("/lake/a?tagging=&acl=", 501),
                           ("/lake/a?versionId=1", 501), ("/lake/a?uploadId=1&uploadId=2&partNumber=1", 400)]:
        for options in [{}, {"pair": larder.manager}]:
            assert send(larder, "PUT", target, **options).status == status, target


def test_an_annotation_needs_the_action_on_its_object(larder):
    pair = give(larder, "annotator", [allow("s3:*Annotation")])
    for method in ["GET", "PUT", "DELETE"]:
        assert send(larder, method, "/lake/a?annotation=&annotationName=n", pair=pair).status == 403


@pytest.mark.parametrize(("field", "header"), [
    ({"acl": "public-read"}, ("x-amz-acl", "public-read")),
    ({"x-amz-acl": "public-read"}, ("x-amz-acl", "public-read")),
    ({"x-amz-grant-read": "id=1"}, ("x-amz-grant-read", "id=1")),
    ({"tagging": TAGS}, ("x-amz-tagging", "a%20b=c")),
])
def test_a_form_field_needs_its_action(larder, field, header):
    def post(pair):
        form = client(larder, pair).generate_presigned_post("lake", "a", dict(field), [field])
        reply, changes = reaching(larder, lambda: post_form(larder, form))
        return reply.status, [header in it.headers.items() for it in changes]

    assert post(larder.writer) == (403, [])
    assert post(larder.manager) == (204, [True])


def test_a_form_field_needs_a_condition_in_the_policy(larder):
    form = larder.s3.generate_presigned_post("lake", "a")
    assert post_form(larder, form, **{"x-ignore-this": "1"}).status == 204
    for name in ["acl", "x-amz-meta-a", "x-amz-server-side-encryption", "x-amz-server-side-encryption-aws-kms-key-id"]:
        reply, changes = reaching(larder, lambda name=name: post_form(larder, form, **{name: "private"}))
        assert (reply.status, changes) == (403, []), name
    hidden = '--x\r\nContent-Disposition: form-data; name="acl"\r\n\r\npublic-read'
    for value in [f"a{hidden}", hidden, f"a\r\n{hidden.replace('--x', '--xy')}"]:
        _, changes = reaching(larder, lambda value=value: post_form(larder, form, **{"x-ignore-this": value}))
        assert not any("x-amz-acl" in it.headers for it in changes)
    larder.store.reply[1]["x-amz-server-side-encryption"] = "AES256"
    for field, status in [({"x-amz-server-side-encryption": "AES256"}, 204), ({"x-amz-invented": "1"}, 501)]:
        assert post_form(larder, larder.s3.generate_presigned_post("lake", "a", dict(field), [field])).status == status
