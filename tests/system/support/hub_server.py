# SPDX-License-Identifier: Apache-2.0
"""A server with the routes of the Hugging Face Hub."""

import hashlib
import os
import types

import pytest

from support.stores import serving


@pytest.fixture
def hub():
    """A hub with the model `org/model`, and a CDN whose first two answers are refusals."""
    files = {"config.json": b"{}", "empty": b"", "in/model weights": os.urandom(300_000)}
    it = types.SimpleNamespace(files=files, is_private=False, requests=0, trouble=[403, 429], sent=0)

    def cdn(request):
        assert "authorization" not in request.headers
        if it.trouble:
            return it.trouble.pop(), {}, b""
        it.sent += len(body := files[request.path[1:].replace("%20", " ")])
        return 200, {}, body

    def answer(request):
        it.requests += 1
        sha = hashlib.sha1(repr(files).encode()).hexdigest()
        tree = [{"type": "file", "path": name, "size": len(body), "oid": hashlib.sha1(body).hexdigest()}
                for name, body in files.items()]
        if it.is_private and request.headers["authorization"] != "Bearer hf_secret":
            return 401, {}, {}
        if request.path.startswith(f"/org/model/resolve/{sha}/"):
            return 302, {"location": cdn_url + request.path.partition(sha)[2]}, b""
        return {
            "revision/main": (200, {}, {"sha": sha, "private": it.is_private, "gated": False}),
            f"tree/{sha}?recursive=true": (200, {"link": f'<{it.url}/x?cursor=2>; rel="next"'}, tree),
            f"tree/{sha}?cursor=2": (200, {}, [{"type": "directory", "path": "in", "oid": "0"}]),
        }.get(request.path.removeprefix("/api/models/org/model/"), (404, {}, {}))

    with serving(cdn) as cdn_url, serving(answer) as it.url:
        yield it
