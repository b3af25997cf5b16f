# SPDX-License-Identifier: Apache-2.0
"""What a store lacks is learnt from its replies, kept, and named by `doctor`."""

import urllib.parse

from support.named_keys import code, get
from support.stores import mount, serving

DATE = "Wed, 01 Jan 2025 00:00:00 GMT"


def error(status, word, message=""):
    return status, {}, f"<Error><Code>{word}</Code><Message>{message}</Message></Error>".encode()


def test_a_store_that_lacks_much(make_larder):
    by_path = []

    def answer(request):
        """It is the proxy too, so that no name has to be resolved."""
        url = urllib.parse.urlsplit(request.path)
        if request.headers["host"] != "box.store.test":
            by_path.append(url.path)
            return error(403, "SecondLevelDomainForbidden", "Please use virtual hosted style to access.")
        if "x-amz-copy-source" in request.headers:
            return error(501, "NotImplemented", "CopyObject not implemented")
        if "versioning" in url.query:
            return error(501, "NotImplemented")
        if "list-type" in url.query:
            entries = "".join(f'<Contents><Key>{it}</Key><Size>1</Size><ETag>"e"</ETag></Contents>' for it in "ba")
            return 200, {}, f"<ListBucketResult>{'' if 'prefix' in url.query else entries}</ListBucketResult>".encode()
        return (200, {"etag": '"e"', "last-modified": DATE}, b"a") if url.path == "/a" else error(404, "NoSuchKey")

    with serving(answer) as url:
        config = mount("s3://box", endpoint="http://store.test", writable=True, freshness="always")
        (larder := make_larder({}, config=config, environment={"HTTP_PROXY": url})).start()
        assert get(larder.s3, "a") == b"a" and by_path
        assert larder.s3.list_objects_v2(Bucket="lake")["KeyCount"] == 2
        assert code(larder.s3.get_bucket_versioning, Bucket="lake") == "NotImplemented"
        assert larder.cli("cp", "/lake/a", "/lake/c", check=False).returncode != 0
        larder.stop()
        by_path.clear()
        larder.start()
        assert get(larder.s3, "a") == b"a" and not by_path
        told = larder.cli("doctor", check=False).stdout
        for lack in ["supports only virtual-hosted-style", "lists keys out of order", "keeps no versions", "copies no object"]:
            assert f"http://store.test {lack}" in told
        config = mount("s3://box", endpoint="http://store.test", addressing="path")
        other = make_larder({}, config=config, environment={"HTTP_PROXY": url}).spawn()
        assert other.process.wait(30) == 2 and 'set addressing = "virtual"' in other.log.read_text()
