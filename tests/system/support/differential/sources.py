# SPDX-License-Identifier: Apache-2.0
"""The files that a job finds in its source, with links resolved."""

from dataclasses import dataclass, field

from .world import DIRECTORY, FILE, LINK, below, is_protected, store_of

STEPS_MAX = 200


@dataclass
class Source:
    """All names are relative to the directory that the command names."""

    files: dict = field(default_factory=dict)
    # For each file, the name that `mv` removes: its own, or that of the first link on its path.
    carriers: dict = field(default_factory=dict)
    directories: list = field(default_factory=list)
    # Links that lead nowhere, or out of their mount.
    unreadable: list = field(default_factory=list)
    # Links to a directory that contains them.
    loops: list = field(default_factory=list)
    # The keys on the way to the targets of all links.
    visited: list = field(default_factory=list)
    # The keys of the directories that links lead to.
    entered: list = field(default_factory=list)


def read_source(world, layout, place, follows_links):
    source = Source()

    def walk(directory, prefix, links):
        for relative, entry in below(world, directory).items():
            name, key = prefix + relative, directory + relative
            if is_protected(name) and not place.is_local:
                continue
            if entry.kind == LINK and follows_links and not place.is_bucket:
                target = resolve(world, layout, key, source.visited)
                if not target or not (place.is_local or store_of(target) == place.store):
                    source.unreadable.append(name)
                    continue
                entry = world[target]
                if entry.kind == DIRECTORY and any(it.startswith(target) for it in [*links, key]):
                    source.loops.append(name)
                    continue
                if entry.kind == DIRECTORY:
                    name += "/"
                    source.entered.append(target)
                    walk(target, name, [*links, key])
            if entry.kind == DIRECTORY:
                source.directories.append(name)
            else:
                source.files[name] = entry
                source.carriers[name] = links[0].removeprefix(place.key) if links else name

    walk(place.key, "", [])
    return source


def resolve(world, layout, key, visited):
    """The key of the file or directory that a link leads to, or None."""
    current, parts = "", key.split("/")
    for _ in range(STEPS_MAX):
        if not parts:
            return current
        part = parts.pop(0)
        if part in ("", "."):
            continue
        if part == "..":
            if not current:
                return None
            current = current[: current.rfind("/", 0, -1) + 1]
            continue
        name = current + part
        visited.append(name)
        if f"{name}/" in world:
            current = f"{name}/"
        elif name not in world:
            return None
        elif world[name].kind == FILE:
            return None if parts else name
        else:
            target = world[name].data.decode()
            current = "" if target.startswith("/") else current
            parts = target.removeprefix(layout.root).split("/") + parts
    return None
