# SPDX-License-Identifier: Apache-2.0
"""Named keys, and what their requests come to."""

import json

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError


def allow(action, place="lake*", **more):
    return {"Effect": "Allow", "Action": action, "Resource": f"arn:aws:s3:::{place}", **more}


def deny(action, place="lake*", **more):
    return allow(action, place, Effect="Deny", **more)


def give(larder, name, statements, *options, verb="add"):
    """Answers the pair of a new key."""
    file = larder.directory / "policy.json"
    file.write_text(json.dumps({"Version": "2012-10-17", "Statement": statements}))
    return pair_of(larder.cli("--json", "keys", verb, name, "--policy", file, *options))


def pair_of(done):
    told = json.loads(done.stdout or "{}")
    return {"AccessKeyId": told.get("access_key_id"), "SecretAccessKey": told.get("secret_access_key")}


def client(larder, pair, service="s3"):
    config = Config(retries={"max_attempts": 0}, signature_version="s3v4" if service == "s3" else None)
    return boto3.client(
        service, endpoint_url=larder.url, region_name="us-east-1", config=config,
        aws_access_key_id=pair["AccessKeyId"], aws_secret_access_key=pair["SecretAccessKey"],
        aws_session_token=pair.get("SessionToken"))


def code(call, **arguments):
    try:
        reply = call(**arguments)
    except ClientError as error:
        return error.response["Error"]["Code"].replace("403", "AccessDenied")
    return reply["Body"].read() if "Body" in reply else "ok"


def get(s3, key):
    return code(s3.get_object, Bucket="lake", Key=key)
