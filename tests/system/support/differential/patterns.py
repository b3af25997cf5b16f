# SPDX-License-Identifier: Apache-2.0
"""What the filters of a command select, according to "Filters and limits" in docs/jobs.md."""

import fnmatch
import functools
import re

from .world import LINK, ancestors

# Ordered, so that `min` is a conjunction. MAYBE: the manual allows both.
NO, MAYBE, YES = range(3)
TOKEN = re.compile(r"\\.|\*\*|\[[^]]+\]|\{[^}]+\}|.", re.DOTALL)


def is_copied(command, name, entry):
    """Whether `sync` and `cp` take a file."""
    if not is_named(command, name):
        return NO
    if command.has_size_filter and entry.kind == LINK:
        return MAYBE
    too_large = command.max_size is not None and len(entry.data) > command.max_size
    return NO if too_large or len(entry.data) < (command.min_size or 0) else YES


def is_removed(command, name, entry):
    """Whether `rm`, `mv` and `--delete` take a file. They read excludes more widely."""
    taken = is_copied(command, name, entry)
    if taken == NO or not command.exclude:
        return taken
    # Without a final slash on the source, rsync matches the name of the directory too.
    rooted = f"{command.source.key.split('/')[-2]}/{name}"
    for pattern in command.exclude:
        if aws_excludes(pattern, name) or rsync_excludes(pattern, name):
            return NO
        if "/" in pattern.rstrip("/*") and rsync_excludes(f"/{pattern}", rooted):
            return NO
        if resembles(pattern, name, command):
            taken = min(taken, MAYBE)
    return taken


def is_named(command, name):
    """Whether a name passes the includes and excludes."""
    included = not command.include or any(matches(it, name) for it in command.include)
    return included and not any(excludes(it, name) for it in command.exclude)


def excludes(pattern, name):
    directories = [] if pattern.endswith("/*") else ancestors(name)
    return any(matches(pattern, it) for it in [name, *directories])


def matches(pattern, name):
    start = "" if pattern.startswith(("/", "./")) else "(.*/)?"
    body = pattern.removeprefix("./").removeprefix("/") + "**" * pattern.endswith("/")
    return bool(compiled(start, body, "[^/]").fullmatch(name.encode()))


def aws_excludes(pattern, name):
    return fnmatch.fnmatchcase(name, pattern)


def rsync_excludes(pattern, name):
    if pattern.startswith("./") or "{" in pattern:
        return False
    return any(matches(pattern, it) for it in [name, *ancestors(name)])


def resembles(pattern, name, command):
    """The widest reading: anywhere in the path, `*` across slashes, a file like a directory."""
    body = pattern.removeprefix("./").removesuffix("/**").removesuffix("/*").strip("/")
    expression = compiled("(.*/)?", body, ".")
    places = [it.key for it in (command.source, command.destination) if it]
    paths = [path for it in places for path in ancestors(f"{it}{name}/")]
    return any(expression.fullmatch(it.encode()) for it in paths)


@functools.lru_cache(maxsize=4096)
def compiled(start, body, wildcard):
    def translate(token):
        if token in ("*", "?", "**"):
            return {"*": f"{wildcard}*", "?": wildcard, "**": ".*"}[token]
        if len(token) > 2:
            return token if token[0] == "[" else f"({token[1:-1].replace(',', '|')})"
        return re.escape(token[-1])

    return re.compile((start + "".join(map(translate, TOKEN.findall(body)))).encode(), re.DOTALL)
