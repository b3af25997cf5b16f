# SPDX-License-Identifier: Apache-2.0
"""Mounts, the conformance suite of the adapters, and servers for tests of stores."""

import contextlib
import http.server
import json
import os
import subprocess
import threading

from support.harness import BINARIES, ROOT, WAIT_S, clean_environment, free_port


def mount(uri, name="lake", **settings):
    pairs = {"name": name, "uri": uri, **settings}.items()
    return "[[mount]]\n" + "".join(f"{key} = {json.dumps(value, default=str)}\n" for key, value in pairs)


def run_suite(name, environment):
    """Runs tests of larder-ufs as they were built last; answers what they print."""
    built = (BINARIES / "build/larder-ufs").glob("*/out/it-*")
    program = max((it for it in built if not it.suffix), key=os.path.getmtime)
    environment = {**clean_environment(), **environment}
    done = subprocess.run([program, name, "--include-ignored"], env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout[-2000:]
    return done.stdout


def conforms(uri, environment, **settings):
    config = json.dumps({"uri": uri, "s3": settings})
    assert "1 passed" in run_suite("another_real_store", {**environment, "LARDER_TEST_STORE": config})


@contextlib.contextmanager
def started(script, directory):
    """The address of a server of the testbed."""
    command = ["bash", ROOT / "tests/testbed" / script, directory, str(free_port())]
    subprocess.run(command, check=True, timeout=900)
    try:
        yield f"http://127.0.0.1:{command[-1]}"
    finally:
        subprocess.run([*command, "stop"], check=True)


@contextlib.contextmanager
def serving(answer):
    """The address of a server whose status, headers and body come from `answer(request)`."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.body = self.rfile.read(length := int(self.headers.get("content-length", 0)))
            if len(self.body) < length:
                # A client cancels an upload by closing the connection. No store commits that.
                return
            status, headers, body = answer(self)
            body = body if isinstance(body, bytes) else json.dumps(body).encode()
            self.send_response_only(status)
            for name, value in {"content-length": len(body), **headers}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(b"" if self.command == "HEAD" else body)

        do_HEAD = do_PATCH = do_POST = do_PUT = do_DELETE = do_GET

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def refusal(larder):
    """The sentence with which a start ends."""
    assert larder.spawn().process.wait(WAIT_S) != 0
    return larder.log.read_text().splitlines()[-1]
