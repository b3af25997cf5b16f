# SPDX-License-Identifier: Apache-2.0
"""A mock of Hugging Face with a CDN, as their documentation and clients describe them."""

import contextlib
import hashlib
import re
import threading
import time
import urllib.parse

from support.stores import serving

LFS_MIN, HISTORY_PAGE, UNRANGED_MAX = 100_000, 50, 50_000_000_000


class Zeros:
    """The content of a file that is too large to keep."""

    def __init__(self, length):
        self.length = length

    def __len__(self):
        return self.length

    def __getitem__(self, part):
        return bytes(min(len(range(self.length)[part]), 64 << 20))


def entry(name, body):
    content = body if isinstance(body, bytes) else name.encode()
    found = {"type": "file", "path": name, "size": len(body), "oid": hashlib.sha1(content).hexdigest()}
    if len(body) >= LFS_MIN:
        found["lfs"] = {"oid": hashlib.sha256(content).hexdigest(), "size": len(body), "pointerSize": 134}
    return found


def ranged(request, body, headers):
    if not (asked := re.fullmatch(r"bytes=(\d+)-(\d*)", request.headers.get("range", ""))):
        return (400, {}, b"") if len(body) > UNRANGED_MAX else (200, headers, body[:])
    start, end = int(asked[1]), min(int(asked[2] or len(body)) + 1, len(body))
    part = {"content-range": f"bytes {start}-{end - 1}/{len(body)}", "content-length": end - start}
    return 206, {**headers, **part}, body[start:end]


def refused(status, message, code=None):
    return status, {"x-error-message": message, **({"x-error-code": code} if code else {})}, {"error": message}


class Repository:
    def __init__(self, files, **description):
        self.description = {"private": False, "gated": False, **description}
        self.commits, self.branches = {}, {}
        self.push(files)

    def push(self, files, branch="main"):
        """Commits changed files; answers the hash."""
        history = self.branches.setdefault(branch, self.branches.get("main", [])[:])
        sha = hashlib.sha1(f"{id(self)} {len(self.commits)}".encode()).hexdigest()
        self.commits[sha] = {**(self.commits[history[0]] if history else {}), **files}
        history.insert(0, sha)
        return sha


class Hub:
    """`repositories` by `models/ORG/NAME` or `datasets/ORG/NAME`."""

    def __init__(self):
        self.repositories, self.tokens, self.requests = {}, {"hf_secret"}, []
        # The CDN accepts the addresses of this key for this many seconds.
        self.signing_key, self.address_seconds, self.cdn_refusals = 0, 3600, 0
        self.has_history = True
        # Requests hang while this is cleared.
        self.reachable = threading.Event()
        self.reachable.set()

    def count(self, part):
        return sum(part in it for it in self.requests)

    def answer(self, request):
        self.requests.append(request.path)
        self.reachable.wait(60)
        token = request.headers.get("authorization", "").removeprefix("Bearer ")
        if token and token not in self.tokens:
            return refused(401, "Invalid credentials in Authorization header")
        path, _, query = request.path.partition("?")
        route = re.fullmatch(
            r"(?:/api)?/(?:(models|datasets)/)?([^/]+/[^/]+|gpt2)(?:/([a-z-]+)/([^/]+)/?(.*))?", path)
        name = route and f"{route[1] or 'models'}/{route[2]}"
        repository = self.repositories.get(name)
        if not repository or (repository.description["private"] and not token):
            return refused(404 if token else 401, "Repository not found", "RepoNotFound")
        verb, (revision, file) = route[3] or "revision", map(urllib.parse.unquote, (route[4] or "main", route[5] or ""))
        sha = repository.branches.get(revision, [revision])[0]
        if sha not in repository.commits:
            return refused(404, "Invalid rev id", "RevisionNotFound")
        files = repository.commits[sha]
        directories = {it[:at] for it in files for at, letter in enumerate(it) if letter == "/"}
        if verb == "revision":
            siblings = [{"rfilename": it} for it in files]
            return 200, {}, {"id": route[2], "sha": sha, "siblings": siblings, **repository.description}
        if verb in ("tree", "paths-info"):
            tree = [entry(*it) for it in files.items()]
            tree += [{"type": "directory", "path": it, "oid": "0" * 40, "size": 0} for it in directories]
            if verb == "paths-info":
                return 200, {}, [it for it in tree if it["path"] in urllib.parse.parse_qs(request.body.decode())["paths"]]
            below = re.escape(f"{file}/".lstrip("/")) + (".+" if "recursive=true" in query.lower() else "[^/]+")
            tree = [it for it in tree if re.fullmatch(below, it["path"])]
            return (200, {}, tree) if tree else refused(404, "Entry not found", "EntryNotFound")
        if verb == "commits" and self.has_history:
            page, history = int(query.removeprefix("p=") or 0), repository.branches[revision]
            rest = history[page * HISTORY_PAGE:]
            link = {"link": f'<{self.url}{path}?p={page + 1}>; rel="next"'} if rest[HISTORY_PAGE:] else {}
            return 200, link, [{"id": it} for it in rest[:HISTORY_PAGE]]
        if verb != "resolve":
            return 404, {}, b""
        if repository.description["gated"] and not token:
            return refused(401, "Access to this model is restricted", "GatedRepo")
        return self.resolve(request, name, sha, file)

    def resolve(self, request, name, sha, file):
        headers = {"x-repo-commit": sha}
        if (body := self.repositories[name].commits[sha].get(file)) is None:
            return 404, {**headers, "x-error-code": "EntryNotFound"}, b""
        if "lfs" not in (listed := entry(file, body)):
            return ranged(request, body, {**headers, "etag": f'"{listed["oid"]}"'})
        # A signature covers the range that it was asked for with.
        signed = {"repository": name, "sha": sha, "file": file, "key": self.signing_key,
                  "range": request.headers.get("range", "any"), "Expires": int(time.time()) + self.address_seconds}
        headers |= {"x-linked-etag": f'"{listed["lfs"]["oid"]}"', "x-linked-size": len(body)}
        return 302, {**headers, "location": f"{self.cdn_url}/?{urllib.parse.urlencode(signed)}"}, b""

    def cdn(self, request):
        signed = dict(urllib.parse.parse_qsl(request.path.partition("?")[2]))
        if ("authorization" in request.headers or int(signed["key"]) != self.signing_key
                or int(signed["Expires"]) < time.time() or signed["range"] not in ("any", request.headers["range"])):
            self.cdn_refusals += 1
            return 403, {}, b""
        return ranged(request, self.repositories[signed["repository"]].commits[signed["sha"]][signed["file"]], {})


@contextlib.contextmanager
def running_hub():
    hub = Hub()
    with serving(hub.cdn) as hub.cdn_url, serving(hub.answer) as hub.url:
        yield hub
