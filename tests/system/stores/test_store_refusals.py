# SPDX-License-Identifier: Apache-2.0
"""Every request survives a rotation of the store's credentials, and a refusal that comes before
the end of an upload reaches the client."""

import contextlib
import http.client
import os
import socket
import socketserver
import threading
import time
import urllib.parse

import pytest
from botocore.exceptions import ClientError
from support.clouds import Azure, daemon, mounted
from support.harness import WAIT_S
from support.stores import mount

MIB = 1 << 20
EMPTY_LISTING = b"<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>"


class RotatingFile:
    """A credentials file whose previous content the store rejects."""

    def __init__(self, path, template):
        self.path, self.template, self.turn = path, template, 0
        self.rotate()

    def rotate(self):
        self.turn += 1
        self.path.write_text(self.template.format(self.key()))

    def key(self):
        # Also the length changes, because a file's times have a coarse resolution.
        return "k" * self.turn + "ey"


def check_writes(larder, keys, stored):
    """Rotates `keys` before each kind of write, at once, so that no reload is ever due."""
    file = os.open(larder.fuse / "lake/closed", os.O_WRONLY | os.O_CREAT)
    os.write(file, b"closed")
    keys.rotate()
    os.close(file)
    assert stored("closed") == b"closed"
    # The mock reads a body before it judges the request, so a large one can't be sent again.
    for body in [b"", b"small", os.urandom(2 * MIB)]:
        keys.rotate()
        larder.s3.put_object(Bucket="lake", Key="put", Body=body)
        assert body in stored("put")
    keys.rotate()
    larder.s3.delete_object(Bucket="lake", Key="put")


def test_s3_requests_use_rotated_credentials(tmp_path):
    keys = RotatingFile(tmp_path / "keys", "[default]\naws_access_key_id = {}\naws_secret_access_key = s\n")
    bodies = {}

    def answer(request):
        if f"Credential={keys.key()}/" not in request.headers["authorization"]:
            return 400, {}, b"<Error><Code>ExpiredToken</Code></Error>"
        path, _, query = request.path.partition("?")
        if query.rstrip("=") == "uploads":
            return 200, {}, b"<InitiateMultipartUploadResult><UploadId>1</UploadId></InitiateMultipartUploadResult>"
        if request.command in ("GET", "HEAD"):
            return (200, {}, EMPTY_LISTING) if path.rstrip("/") == "/bucket" else (404, {}, b"")
        bodies[path.removeprefix("/bucket/")] = request.body
        return 200, {"etag": '"1"', "date": "Thu, 01 Jan 2026 00:00:00 GMT"}, b""

    with mounted(tmp_path, answer, "s3://bucket", {}, fuse=True, credentials_file=keys.path) as larder:
        check_writes(larder, keys, bodies.get)
        keys.rotate()
        upload = larder.s3.create_multipart_upload(Bucket="lake", Key="parts")["UploadId"]
        keys.rotate()
        larder.s3.upload_part(Bucket="lake", Key="parts", UploadId=upload, PartNumber=1, Body=b"part")
        assert b"part" in bodies["parts"]


def test_azure_requests_use_a_rotated_signature(tmp_path):
    keys, azure = RotatingFile(tmp_path / "keys", "AccountName=larder;SharedAccessSignature=sv=1&sig={}"), Azure()

    def answer(request):
        is_valid = urllib.parse.parse_qs(request.path.partition("?")[2]).get("sig") == [keys.key()]
        return azure(request) if is_valid else Azure.error(403, "AuthenticationFailed")

    with mounted(tmp_path, answer, "az://box", {}, fuse=True, credentials_file=keys.path) as larder:
        check_writes(larder, keys, lambda name: azure.blobs[name].body)


@contextlib.contextmanager
def refusing_early(reply):
    """The address of a store that asks for the body of a PUT, sends `reply` while that is arriving,
    and resets the connection."""

    class Handler(socketserver.StreamRequestHandler):
        def handle(self):
            method = self.rfile.readline().split()[:1]
            http.client.parse_headers(self.rfile)
            if method != [b"PUT"]:
                head = f"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {len(EMPTY_LISTING)}\r\n\r\n"
                self.wfile.write(head.encode() + EMPTY_LISTING)
                return
            self.connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self.wfile.write(b"HTTP/1.1 100 Continue\r\n\r\n")
            self.rfile.read(MIB // 4)
            self.wfile.write(reply)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_address[1]}"
        server.shutdown()


@pytest.mark.parametrize(("status", "code", "lost"), [(412, "PreconditionFailed", 0), (507, "StorageFull", 0), (403, "AccessDenied", 20)])
def test_an_early_refusal_reaches_the_client(tmp_path, status, code, lost):
    document = f"<Error><Code>{code}</Code></Error>".encode()
    reply = f"HTTP/1.1 {status} No\r\nContent-Length: {len(document)}\r\n\r\n".encode() + document
    with refusing_early(reply[:len(reply) - lost]) as url, \
            daemon(tmp_path, mount("s3://bucket", endpoint=url, writable=True, anonymous=True), {}) as larder:
        larder.start()
        for turn in range(20):
            part = {"UploadId": "1", "PartNumber": 1} if turn % 2 else {}
            with pytest.raises(ClientError) as raised:
                (larder.s3.upload_part if part else larder.s3.put_object)(Bucket="lake", Key="a", Body=bytes(4 * MIB), **part)
            response = raised.value.response
            assert (response["ResponseMetadata"]["HTTPStatusCode"], response["Error"]["Code"]) == (status, code)


def test_a_slow_client_can_finish_sending_before_it_reads_the_refusal(tmp_path):
    def slowly():
        for _ in range(12):
            time.sleep(0.25)
            yield bytes(MIB)

    (tmp_path / "data").mkdir()
    with daemon(tmp_path, mount(f"file://{tmp_path}/data"), {}) as larder:
        larder.start()
        connection = http.client.HTTPConnection(larder.host, larder.s3_port, timeout=WAIT_S)
        with contextlib.closing(connection):
            connection.request("PUT", "/lake/a", slowly(), {"Content-Length": str(12 * MIB)})
            assert connection.getresponse().status == 403
