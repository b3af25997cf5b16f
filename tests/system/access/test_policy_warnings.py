# SPDX-License-Identifier: Apache-2.0
"""The parts of a policy that match nothing are reported wherever a policy enters."""

import json
import subprocess

import pytest
from support.named_keys import allow, client, deny, give
from support.servers import Lake

MISSPELT = json.dumps({"Statement": [allow("s3:*"), deny("s3:DeleteObjects")]})
WARNING = "matches no action"


@pytest.fixture
def node(minio, larder_on):
    return Lake(minio, larder_on).start()


def test_only_what_matches_nothing_gets_a_warning(node, tmp_path):
    node.cli("keys", "add", "ana")
    for statement, expected in [
        (deny(["s3:PutObject", "s3:DeletObject"]), 'Statement[1].Action[1]: "s3:DeletObject" matches no action'),
        (deny("s3:Remove*"), WARNING),
        (deny("s4:DeleteObject"), WARNING),
        (deny("sts:AsumeRole", Resource="*"), WARNING),
        ({"Effect": "Allow", "NotAction": "s3:Delete", "Resource": "*"}, WARNING),
        (deny("s3:*", "laek/*"), "matches no mount; name one of lake"),
        (deny("s3:*", Resource="arn:aws:s4:::lake/*"), "matches no mount"),
        ({"Effect": "Allow", "Action": "s3:*", "NotResource": "arn:aws:s3:::laek/*"}, "matches no mount"),
        (deny("s3:DeleteObject", "lake"), "add /*"),
        (deny(["S3:deleteobject", "s3:Put*", "s3:GetBucketCORS"], "l?ke/${aws:username}/*"), None),
        (deny("s3:GetObject", "lake@may/*"), None),
        (deny("s3:ListBucket", "lake"), None),
        (allow("s3:GetObjectAttributes"), None),
        (allow("sts:AssumeRole", Resource="arn:aws:iam:::role/bob"), None),
        (deny("kms:*", Resource="arn:aws:kms:us-east-1:1:key/a"), None),
    ]:
        (tmp_path / "policy").write_text(json.dumps({"Statement": [allow("s3:*"), statement]}))
        warnings = node.cli("keys", "set", "ana", "--policy", tmp_path / "policy").stderr
        assert expected in warnings if expected else not warnings, (statement, warnings)


def test_each_way_to_give_a_policy_warns(node, tmp_path):
    (tmp_path / "ana.json").write_text(MISSPELT)
    for words in ["apply", tmp_path, "--dry-run"], ["apply", tmp_path], ["show", "ana"]:
        assert node.cli("keys", *words).stderr.count(WARNING) == 1, words
    request = ["curl", "-sS", "--unix-socket", node.state / "larder.sock", "http://localhost/v1/keys"]
    reply = subprocess.check_output([*request, "--json", json.dumps([{"name": "ana", "policy": MISSPELT}])], timeout=30)
    assert WARNING in json.loads(reply)["warnings"][0]
    sts = client(node, give(node, "bob", [allow("*", Resource="*")]), "sts")
    sts.assume_role(RoleArn="arn:aws:iam:::role/bob", RoleSessionName="query", Policy=MISSPELT)
    node.wait_for_log(WARNING)
