# SPDX-License-Identifier: Apache-2.0
"""A restriction that matches nothing is refused wherever a policy enters. Other such parts get a warning."""

import json
import subprocess

import pytest
from botocore.exceptions import ClientError
from support.named_keys import allow, client, code, deny, give
from support.servers import Lake

MISSPELT = json.dumps({"Statement": [allow("s3:*"), deny("s3:DeleteObjects")]})
NO_ACTION, NO_MOUNT, NO_REQUEST = "matches no action", "matches no mount", "is denied for no request"
BY_PREFIX = {"StringLike": {"s3:prefix": "private/*"}}


@pytest.fixture
def node(minio, larder_on):
    return Lake(minio, larder_on).start()


def test_only_a_restriction_that_matches_nothing_is_refused(node, tmp_path):
    node.cli("keys", "add", "ana")

    def outcome(statement):
        (tmp_path / "policy").write_text(json.dumps({"Statement": [allow("s3:*"), statement]}))
        return node.cli("keys", "set", "ana", "--policy", tmp_path / "policy", check=False)

    for statement, expected in [
        (deny(["s3:PutObject", "s3:DeletObject"]), 'Statement[1].Action[1]: "s3:DeletObject" matches no action'),
        (deny("s3:Remove*"), NO_ACTION),
        (deny("s4:DeleteObject"), NO_ACTION),
        (deny("s33:*"), NO_ACTION),
        (deny("sts:AsumeRole", Resource="*"), NO_ACTION),
        ({"Effect": "Allow", "NotAction": "s3:Delete", "Resource": "*"}, NO_ACTION),
        (deny("s3:*", "laek/*"), "matches no mount; name one of lake"),
        (deny("*", Resource="arn:aws:s4:::lake/*"), NO_MOUNT),
        ({"Effect": "Allow", "Action": "s3:*", "NotResource": "arn:aws:s3:::laek/*"}, NO_MOUNT),
        ({"Effect": "Allow", "Action": "s3:GetObject", "NotResource": "arn:aws:s3:::lake"}, "add /*"),
        (deny("s3:DeleteObject", "lake"), "add /*"),
        (deny("s3:*Object", "lake/"), "add /*"),
        (deny(["s3:GetObject", "s3:ListBucket"], "lake/private/*"), NO_REQUEST),
        (deny(["s3:GetObject", "s3:ListBucket"], Condition=BY_PREFIX), NO_REQUEST),
        (deny("s3:GetObject", Condition={"StringEquals": {"s3:x-amz-acl": "public-read"}}), NO_REQUEST),
        (deny("sts:AssumeRole"), NO_REQUEST),
    ]:
        done = outcome(statement)
        assert done.returncode == 2 and expected in done.stderr, (statement, done.stderr)
    for statement, expected in [
        (allow("s3:GetObjekt"), NO_ACTION),
        (allow("s3:GetObject", "laek/*"), NO_MOUNT),
        (allow("s3:GetObject", "lake"), "add /*"),
        (deny(["S3:deleteobject", "s3:Put*", "s3:GetBucketCORS"], "l?ke/${aws:username}/*"), None),
        (deny("s3:GetObject", Resource=["arn:aws:s3:::lake", "arn:aws:s3:::lake/private/*"]), None),
        (deny("s3:GetObject", "lake@may/*"), None),
        (deny("s3:ListBucket", "lake", Condition=BY_PREFIX), None),
        (allow("s3:GetObjectAttributes"), None),
        (allow("sts:AssumeRole", Resource="arn:aws:iam:::role/bob"), None),
        (deny("kms:*", Resource="arn:aws:kms:us-east-1:1:key/a"), None),
    ]:
        done = outcome(statement)
        assert done.returncode == 0 and (expected in done.stderr if expected else not done.stderr), (statement, done.stderr)


def test_a_restriction_with_a_dot_segment_is_refused(node, tmp_path):
    node.cli("keys", "add", "ana")
    for statement, exit_code, is_named in [
        *((deny("s3:GetObject", it), 2, True) for it in ("lake/./tr/*", "lake/a/../tr/*", "lake/*/..")),
        ({"Effect": "Allow", "Action": "s3:*", "NotResource": "arn:aws:s3:::lake/./tr/*"}, 2, True),
        (allow("s3:GetObject", "lake/./tr/*"), 0, True),
        *((deny("s3:GetObject", it), 0, False) for it in ("lake/.*", "lake/.../a", "lake//tr/*", "lake/tr/")),
    ]:
        (tmp_path / "policy").write_text(json.dumps({"Statement": [allow("s3:*"), statement]}))
        done = node.cli("keys", "set", "ana", "--policy", tmp_path / "policy", check=False)
        assert (done.returncode, "`..` segment" in done.stderr) == (exit_code, is_named), (statement, done.stderr)


def test_each_way_to_give_a_policy_refuses_a_deny_of_nothing(node, tmp_path):
    (tmp_path / "ana.json").write_text(MISSPELT)
    for words in ["apply", tmp_path, "--dry-run"], ["apply", tmp_path, "--allow-unknown-mounts"]:
        done = node.cli("keys", *words, check=False)
        assert done.returncode == 2 and NO_ACTION in done.stderr, words
    request = ["curl", "-sS", "--unix-socket", node.state / "larder.sock", "http://localhost/v1/keys"]
    reply = subprocess.check_output([*request, "--json", json.dumps([{"name": "ana", "verb": "add", "policy": MISSPELT}])], timeout=30)
    assert NO_ACTION in json.loads(reply)["message"] and node.cli("--json", "keys", "list").stdout == ""
    sts = client(node, give(node, "bob", [allow("*", Resource="*")]), "sts")
    assume = lambda policy: sts.assume_role(RoleArn="arn:aws:iam:::role/bob", RoleSessionName="query", Policy=policy)
    for policy, expected in (MISSPELT, NO_ACTION), (json.dumps({"Statement": deny("s3:*", "laek/*")}), NO_MOUNT):
        with pytest.raises(ClientError, match=f"MalformedPolicyDocument.*{expected}"):
            assume(policy)
    assume(json.dumps({"Statement": [allow("s3:GetObjekt"), deny("s3:*", "lake/${aws:username}/*")]}))
    node.wait_for_log(NO_ACTION)


def test_a_deny_may_name_a_later_mount_and_survives_a_restart_without_it(node, minio):
    statements = [allow("s3:*", "*"), deny("s3:GetObject", "later/private/*")]
    pair = give(node, "ana", statements, "--allow-unknown-mounts")
    node.stop(), node.start()
    assert NO_MOUNT in node.cli("keys", "show", "ana").stderr
    node.cli("keys", "set", "ana", "--requests-per-second", "1000")
    node.cli("mount", "add", "later", f"s3://{minio.bucket()}")
    answers = [code(client(node, pair).get_object, Bucket="later", Key=it) for it in ("private/a", "a")]
    assert answers == ["AccessDenied", "NoSuchKey"]
