# SPDX-License-Identifier: Apache-2.0
"""The API of the page, asked as a program would, and a past to ask about."""

import json
import time
import urllib.error
import urllib.request

import jsonschema
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from support.harness import call


def own(larder):
    return {"AccessKeyId": larder.access, "SecretAccessKey": larder.secret}


def api(larder, route, pair=None, body=None, sent=None, service="larder"):
    """The answer, which has to be as described, or the code of a refusal; `sent`: not what was signed."""
    data = lambda it: it and json.dumps(it).encode()
    request = AWSRequest("POST" if body else "GET", f"{larder.http}/api/v1/{route}",
                         {"content-type": "application/json"}, data(body))
    if pair:
        SigV4Auth(Credentials(*pair.values()), service, "eu-west-1").add_auth(request)
    try:
        told = json.load(urllib.request.urlopen(urllib.request.Request(request.url, data(sent or body), dict(request.headers))))
    except urllib.error.HTTPError as error:
        return error.code
    described = json.loads(call(f"{larder.http}/api/v1/openapi.json"))
    reply = described["paths"]["/" + route.partition("?")[0]][request.method.lower()]["responses"]["200"]
    jsonschema.validate(told, {**reply["content"]["application/json"]["schema"], "components": described["components"]})
    return told


def write_past(larder):
    """Two days as the first release with a history wrote them; for six hours `etl` has missed much."""
    (larder.state / "history").mkdir(parents=True, exist_ok=True)
    for ago in range(1, 49):
        misses, prefix, key = (41_000, "/lake/logs/", "etl") if ago <= 6 else (13_000, "/lake/sales/", "trino")
        hits, counts = 100_000 - misses, [100_000, 100_000 << 20, misses, misses << 20, 0]
        figures = {"reads": 100_000, "hits": hits, "saved_requests": hits, "saved_bytes": hits << 20, "saved_cost": 2,
                   "store_requests": misses, "store_bytes": misses << 20, "cost": 0.5}
        top = [[it, counts] for it in (["prefix", prefix, ""], ["key", key, ""], ["reader", prefix, key])]
        start = (int(time.time()) // 3600 - ago) * 3600
        (larder.state / f"history/3600-{start}.json").write_text(json.dumps({"mounts": {"lake": figures}, "top": top}))
