# SPDX-License-Identifier: Apache-2.0
"""The routes of each front end, read from the routing tables in the source."""

import re

from support.harness import ROOT


def source(path):
    return (ROOT / "crates" / path).read_text().partition("#[cfg(test)]")[0]


def block(text, start):
    """The item that begins with `start`, up to its closing brace."""
    return re.search(re.escape(start) + r"(.*?)\n\}", text, re.DOTALL)[1]


def s3_operations():
    variants = block(source("larder-s3/src/operation.rs"), "enum Operation {")
    names = set(re.findall(r"^    (\w+),", variants, re.MULTILINE))
    for name, verbs in re.findall(r'"(\w+)" "\w+"\s+\[([\w ]+)\]', source("larder-s3/src/resource.rs")):
        names |= {verb + name for verb in verbs.split()}
    return names


def http_routes(is_control):
    """Pairs of method and path, of the control socket or of the TCP listener."""
    found, top = set(), ROOT / "crates/larder-http/src"
    for file in top.rglob("*.rs"):
        if (file.parent.name == "control") == is_control:
            text = source(file)
            routes = re.findall(r'\.route\(\s*"([^"]+)",\s*(.*)', text)
            assert len(routes) == len(re.findall(r"\.(?:route|route_service|nest)\(", text)), file
            for path, handlers in routes:
                methods = re.findall(r"\b(get|post|put|delete|patch|head|any)\(", handlers)
                assert methods, (file, path)
                found |= {(method.upper(), path) for method in methods}
    return found


def hub_verbs():
    table = re.search(r"let is_verb = (.*?)\n        \};", source("larder-http/src/hub/route.rs"), re.DOTALL)[1]
    return set(re.findall(r'"([a-z-]+)"', table))


def peer_routes():
    return set(re.findall(r'const \w+: &str = "(/[^"]+)"', source("larder-cluster/src/wire.rs")))


def fuse_operations():
    callbacks = block(source("larder-fuse/src/server.rs"), "impl Filesystem for FuseServer {")
    return set(re.findall(r"^    fn (\w+)", callbacks, re.MULTILINE))
