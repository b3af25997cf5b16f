# SPDX-License-Identifier: Apache-2.0
"""The routes with which the dashboard walks the namespace and downloads files."""

import urllib.error
import urllib.request
from urllib.parse import quote

from botocore.auth import SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from support.named_keys import pair_of
from support.overviews import api, own


def browse(node, path, pair, token=None):
    query = f"browse?path={quote(path, safe='')}" + (f"&token={quote(token, safe='')}" if token else "")
    return api(node, query, pair)


def paths(page):
    return [it["path"] for it in page["entries"]]


class LinkAuth(SigV4QueryAuth):
    def payload(self, request):
        return "UNSIGNED-PAYLOAD"


def link(node, path, pair, route="cat"):
    request = AWSRequest("GET", f"{node.http}/api/v1/{route}?path={quote(path, safe='')}")
    LinkAuth(Credentials(*pair.values()), "larder", "us-east-1", expires=60).add_auth(request)
    return request.url


def fetch(url):
    try:
        with urllib.request.urlopen(url) as reply:
            return reply.read(), reply.headers
    except urllib.error.HTTPError as error:
        return error.code, None


def test_a_directory_comes_by_pages_with_what_the_cluster_has_cached(make_cluster, origin, bucket, proxy):
    keys = sorted([*(f"set/{it:03}" for it in range(110)), "set/050/inner", "set-2/a"])
    for key in keys:
        origin.s3.put_object(Bucket=bucket, Key=key, Body=b"12345")
    first, second = make_cluster(2, mounted=True).nodes
    owner = own(first)
    assert paths(browse(first, "/", owner)) == ["/lake/"]
    proxy.reset()
    page = browse(first, "/lake/set/", owner)
    assert len(page["entries"]) == 100 and proxy.requests() <= 2
    rest = browse(first, "/lake/set/", owner, page["next"])
    assert paths(page) + paths(rest) == [f"/lake/{it.removesuffix('inner')}" for it in keys if it.startswith("set/")]
    assert rest["next"] is None and (page["entries"][0]["bytes"], page["entries"][0]["cached_bytes"]) == (5, 0)

    second.cli("load", "/lake/set", "--pin")
    assert {it["cached_bytes"] for it in browse(first, "/lake/set", owner)["entries"]} == {5, None}
    assert {it["path"]: bool(it["pin"]) for it in browse(first, "/lake", owner)["entries"]} == {"/lake/set/": True, "/lake/set-2/": False}
    for form in ("s3://lake/set/001", f"s3a://{bucket}/set/001", f"{first.fuse}/lake/set/001", "lake/set/001"):
        assert paths(browse(first, form, owner)) == ["/lake/set/001"]
    assert [browse(first, it, owner) for it in ("/lake/se", "/lake/typo/", "/pond", "s3://elsewhere/a")] == [404, 404, 404, 400]


def test_a_key_browses_and_downloads_only_its_own(larder, origin, bucket):
    for key in ("teams/vision/<b> a+b.html", "teams/speech/a", "top"):
        origin.s3.put_object(Bucket=bucket, Key=key, Body=b"<script>", ContentType="text/html")
    team = pair_of(larder.cli("--json", "keys", "add", "team", "--read", "/lake/teams/vision"))
    own_file = "/lake/teams/vision/<b> a+b.html"
    walked = [paths(browse(larder, it, team)) for it in ("/", "/lake", "/lake/teams", "/lake/teams/vision")]
    assert walked == [["/lake/"], ["/lake/teams/"], ["/lake/teams/vision/"], [own_file]]
    assert {browse(larder, it, team) for it in ("/lake/top", "/lake/absent", "/lake/teams/speech", "/lake/teams/speech/a")} == {403}
    assert [browse(larder, it, None) for it in ("/", "/lake")] == [403, 403]

    body, headers = fetch(url := link(larder, own_file, team))
    assert (body, headers["content-type"], headers["content-disposition"]) == (b"<script>", "application/octet-stream", "attachment")
    refused = [
        link(larder, "/lake/top", team), link(larder, "/lake/top", own(larder)).replace("%2Ftop", "%2Fteams%2Fspeech%2Fa"),
        f"{url}&path=%2Flake%2Ftop", f"{larder.http}/api/v1/cat?path=%2Flake%2Ftop", link(larder, "/lake", own(larder), "browse"),
    ]
    assert [fetch(it)[0] for it in refused] == [403] * len(refused)
