# SPDX-License-Identifier: Apache-2.0
"""A relay in front of a real S3 server, which lets a test give it the behaviour of another store."""

import contextlib
import copy
import http.client
import http.server
import threading
import urllib.parse

from support.harness import free_port

DROP = object()


def error(status, code, message="refused"):
    return status, {}, f"<Error><Code>{code}</Code><Message>{message}</Message></Error>".encode()


class Request(http.server.BaseHTTPRequestHandler):
    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True

    def do_GET(self):
        url, relay = urllib.parse.urlsplit(self.path), self.server.relay
        self.key = urllib.parse.unquote(url.path[1:].partition("/")[2])
        self.query = dict(urllib.parse.parse_qsl(url.query, keep_blank_values=True))
        self.is_copy = "x-amz-copy-source" in self.headers
        relay.before_body(self)
        self.body = self.rfile.read(length := int(self.headers.get("content-length", 0)))
        reply = DROP if len(self.body) < length else relay.intercept(self) or self.forward()
        if reply is DROP:
            self.close_connection = True
            return
        self.status, headers, body = reply
        relay.answered.append(copy.copy(self))
        self.send_response_only(self.status)
        for name, value in {"content-length": len(body), **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else body)

    do_HEAD = do_POST = do_PUT = do_DELETE = do_GET

    def forward(self):
        with contextlib.closing(http.client.HTTPConnection(self.server.relay.upstream)) as connection:
            connection.request(self.command, self.path, self.body, {k: v for k, v in self.headers.items() if k != "expect"})
            self.body, reply = None, connection.getresponse()
            headers = {name.lower(): value for name, value in reply.getheaders()}
            headers.pop("transfer-encoding", None)
            return reply.status, headers, reply.read()


class Listener(http.server.ThreadingHTTPServer):
    request_queue_size = 256

    def handle_error(self, *_):
        """Clients abandon requests."""


class Relay:
    """`intercept(request)` may return a status, headers and a body, or DROP, in place of the server's response."""

    def __init__(self, server, addresses=("127.0.0.1",), port=None):
        self.upstream, self.port = server.url.removeprefix("http://"), port or free_port()
        self.url, self.environment = f"http://127.0.0.1:{self.port}", server.environment
        self.intercept, self.answered = lambda _: None, []
        self.before_body = lambda _: None
        self.listeners = [Listener((address, self.port), Request) for address in addresses]

    def __enter__(self):
        for listener in self.listeners:
            listener.relay = self
            threading.Thread(target=listener.serve_forever, args=[0.02], daemon=True).start()
        return self

    def __exit__(self, *_):
        for listener in self.listeners:
            listener.shutdown()
            listener.socket.close()
