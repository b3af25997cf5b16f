# SPDX-License-Identifier: Apache-2.0
"""A client of the batch API, written from docs/batch-api.md and signed by botocore."""

import collections
import concurrent.futures
import contextlib
import http.client
import json
import re
import struct

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from support.harness import WAIT_S

HEADER = struct.Struct("<BBHIIIQQ")
FILE, DATA, ERROR, END = 1, 2, 3, 4
Found = collections.namedtuple("Found", "data etag size")
Failed = collections.namedtuple("Failed", "status code")


def owner(larder):
    return {"AccessKeyId": larder.access, "SecretAccessKey": larder.secret}


def signed_headers(larder, call, body, pair=None):
    pair = pair or owner(larder)
    request = AWSRequest("POST", f"{larder.url}/_larder/{call}", data=body)
    credentials = Credentials(pair["AccessKeyId"], pair["SecretAccessKey"], pair.get("SessionToken"))
    S3SigV4Auth(credentials, "s3", "us-east-1").add_auth(request)
    return dict(request.headers)


def connect(larder):
    return contextlib.closing(http.client.HTTPConnection(larder.host, larder.s3_port, timeout=WAIT_S))


@contextlib.contextmanager
def post(larder, call, body, pair=None, headers=None, accept="*/*"):
    """The reply, unread. `headers` replace the signed ones."""
    body = body if isinstance(body, bytes) else json.dumps(body).encode()
    headers = signed_headers(larder, call, body, pair) if headers is None else headers
    with connect(larder) as connection:
        connection.request("POST", f"/_larder/{call}", body, {**headers, "Accept": accept})
        yield connection.getresponse()


def ask(larder, call, body, pair=None, headers=None):
    """The JSON of the reply, or how the request failed."""
    with post(larder, call, body, pair, headers) as reply:
        text = reply.read()
    return json.loads(text) if reply.status == 200 else Failed(reply.status, re.search(b"<Code>(.*?)<", text)[1].decode())


def results(reply):
    """Yields the result of each entry, and checks every rule of the framing."""
    assert (reply.status, reply.headers["Content-Type"]) == (200, "application/vnd.larder.batch"), reply.read()
    done, parts, missing = 0, [], 0
    while True:
        kind, _, status, index, text_length, data_length, length, size = HEADER.unpack(reply.read(HEADER.size))
        text, data = reply.read(text_length).decode(), reply.read(data_length)
        assert index == done and kind in ((DATA, ERROR) if missing else (FILE, ERROR, END))
        if kind == END:
            assert reply.read() == b""
            return
        if kind == FILE:
            parts, missing, about = [], length, (text, size)
        parts.append(data)
        missing = 0 if kind == ERROR else missing - len(data)
        assert missing >= 0
        if not missing:
            done += 1
            yield Failed(status, text.partition(" ")[0]) if kind == ERROR else Found(b"".join(parts), *about)


def read(larder, entries, pair=None):
    """The bytes of each entry, or how it failed."""
    with post(larder, "v1/read", {"entries": entries}, pair) as reply:
        return [it.data if isinstance(it, Found) else it for it in results(reply)]


def put_all(server, bucket, files):
    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda key: server.s3.put_object(Bucket=bucket, Key=key, Body=files[key]), files))
