# SPDX-License-Identifier: Apache-2.0
"""Roles and their temporary keys."""

import json


def role(name, *statements, **more):
    policy = {"Policy": json.dumps({"Statement": statements})} if statements else {}
    return {"RoleArn": f"arn:aws:iam::000000000000:role/{name}", "RoleSessionName": "job", **policy, **more}
