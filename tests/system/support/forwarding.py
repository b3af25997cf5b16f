# SPDX-License-Identifier: Apache-2.0
"""Requests that no SDK would send, and a store that records what reaches it."""

import collections
import contextlib
import http.client
import types
import urllib.parse

from botocore.auth import S3SigV4Auth, S3SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from support.harness import WAIT_S, Larder, stop_all, until
from support.stores import serving

Reply = collections.namedtuple("Reply", "status headers text")
Received = collections.namedtuple("Received", "method path query headers body")


def signed(larder, method, target, headers=None, body=b"", pair=None, presign=False):
    """The target and the headers of a signed request; `pair` defaults to the owner's."""
    keys = Credentials(*pair.values()) if pair else Credentials(larder.access, larder.secret)
    request = AWSRequest(method, larder.url + target, dict(headers or {}), None if presign else body)
    (S3SigV4QueryAuth if presign else S3SigV4Auth)(keys, "s3", "us-east-1").add_auth(request)
    return request.url.removeprefix(larder.url), list(request.headers.items())


def transmit(larder, method, target, headers, body=b""):
    """Sends the target and the pairs in `headers` exactly as they are."""
    with contextlib.closing(http.client.HTTPConnection(larder.host, larder.s3_port, timeout=WAIT_S)) as connection:
        connection.putrequest(method, target)
        for name, value in [*headers, ("content-length", len(body))]:
            connection.putheader(name, value)
        connection.endheaders(body)
        reply = connection.getresponse()
        return Reply(reply.status, {k.lower(): v for k, v in reply.getheaders()}, reply.read().decode())


def send(larder, method, target, headers=None, body=b"", **options):
    return transmit(larder, method, *signed(larder, method, target, headers, body, **options), body)


def post_form(larder, form, **more):
    """Uploads one byte by a presigned form, with `more` fields than were signed."""
    part = '--x\r\nContent-Disposition: form-data; name="{}"{}\r\n\r\n{}\r\n'
    fields = "".join(part.format(name, "", value) for name, value in (form["fields"] | more).items())
    file = part.format("file", '; filename="a"\r\nContent-Type: text/plain', "1")
    headers = [("content-type", "multipart/form-data; boundary=x")]
    return transmit(larder, "POST", form["url"].removeprefix(larder.url), headers, f"{fields}{file}--x--\r\n".encode())


@contextlib.contextmanager
def running(directory, mounts, environment, **options):
    """A Larder for the tests of a module, all of whose mounts are writable."""
    larder = Larder(directory, mounts, environment, writable=list(mounts), **options)
    try:
        larder.start()
        yield larder
    finally:
        stop_all([larder])


@contextlib.contextmanager
def recorded(directory):
    """A Larder whose store appends each request to `store.received` and answers with `store.reply`.
    The mount `lake` is a part of the bucket `real-bucket`, and `whole` is all of its bucket."""
    store = types.SimpleNamespace(received=[], checked=set(), reply=(200, {"etag": '"1"'}, b""))

    def answer(request):
        path, _, query = request.path.partition("?")
        query = dict(urllib.parse.parse_qsl(query, keep_blank_values=True))
        if query.get("max-keys") == "1":  # the check at a start
            store.checked.add(path)
            return 200, {}, b"<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>"
        headers = {name.lower(): value for name, value in request.headers.items()}
        store.received.append(Received(request.command, path, query, headers, request.body))
        return store.reply

    with serving(answer) as store.url:
        mounts = {"lake": "s3://real-bucket/real-prefix", "whole": "s3://whole"}
        keys = {"AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b", "AWS_REGION": "us-east-1"}
        with running(directory, mounts, {"AWS_ENDPOINT_URL": store.url, **keys}) as larder:
            until(lambda: len(store.checked) == len(mounts))
            larder.store = store
            yield larder


def reaching(larder, call):
    """The reply of `call`, and the changes that reached the recording store meanwhile."""
    larder.store.received.clear()
    reply = call()
    return reply, [it for it in larder.store.received if it.method not in ("GET", "HEAD")]
