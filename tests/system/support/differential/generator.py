# SPDX-License-Identifier: Apache-2.0
"""Random trees, edits and commands. Names, sizes and dates come from small sets, to collide."""

import posixpath
import random
import re
from dataclasses import replace

from .world import (
    BUCKETS,
    DIRECTORIES,
    DIRECTORY,
    FILE,
    LINK,
    SNAPSHOTS,
    Command,
    Edit,
    Entry,
    Place,
    ancestors,
    below,
    conflicts,
    files_below,
    is_protected,
    store_of,
)

# `a-b`, `a.txt`, `a/` and `a0` are neighbours in byte order.
FOLDERS = ["a", "d", "tmp", "up"]
NAMES = [*FOLDERS, "a-b", "a.txt", "a0", "b.txt", "c.jpg", "e.jpg", "x", "y"]
ODD_NAMES = [
    "A", "two words", "end ", "end.", "-n", ".hidden", "100%", "%41", "a+b", "a&b<c>", "it's \"q\"",
    "*", "[x]", "{a,b}", "why?", "#1", "k=v;w", "back\\slash", "new\nline", "\u00fc", "u\u0308",
    "\U0001f600", "n" * 200,
]
SIZES = [0, 1, 4, 4, 4, 4, 4, 9, 9, 3000]
MODES = [0o644, 0o644, 0o644, 0o600, 0o755, 0o640, 0o444]
DATES = [1, 1_000_000_000, 1_600_000_000, 1_600_000_000, 1_600_000_001, 1_700_000_000]
# One name is a prefix of the others.
TREES = ["tree", "tree2", "tree.3"]
SERVER_SHARE, CLI_SHARE = 1 / 3, 0.06


class Generator:
    def __init__(self, seed, layout):
        self.random, self.layout, self.seed = random.Random(seed), layout, seed
        self.world, self.edits, self.snapshots, self.last = {}, [], [], None
        stores = ["disk", self.pick(DIRECTORIES), self.pick(DIRECTORIES)]
        if self.chance(SERVER_SHARE):
            stores = [self.pick(BUCKETS), *self.random.sample([*DIRECTORIES, *BUCKETS], 2)]
        stores = stores[: self.pick([2, 2, 3])]
        self.random.shuffle(stores)
        self.trees = [f"{store}/h{seed}/{name}/" for store, name in zip(stores, TREES)]
        self.stores = sorted({*stores, *DIRECTORIES})
        # Most histories lack each hard feature, so that most commands can succeed.
        self.has_links, self.has_odd_names = self.chance(0.55), self.chance(0.4)
        self.length = self.random.randint(3, 6)

    def pick(self, choices):
        return self.random.choice(choices)

    def chance(self, probability):
        return self.random.random() < probability

    def initial_edits(self):
        self.world, self.edits = {}, []
        for store in DIRECTORIES:
            for name in ("file", "folder/x", "folder/b.txt"):
                self.put(f"{store}/h{self.seed}/outside/{name}", self.file())
        first, *others = self.trees
        for _ in range(self.random.randint(3, 12)):
            self.add(first)
        for tree in others:
            if self.chance(0.6):
                for name, entry in below(self.world, first).items():
                    if self.chance(0.8):
                        self.put(tree + name, entry)
            for _ in range(self.pick([0, 1, 2, 3, 5])):
                self.change(tree)
        return self.edits

    def later_edits(self, world):
        self.world, self.edits = dict(world), []
        for _ in range(self.pick([0, 0, 1, 2, 3])):
            self.change(self.pick(self.trees))
        return self.edits

    def put(self, key, entry, **how):
        """Adds an edit, after those that remove what is in its way."""
        is_flat = store_of(key) in self.layout.flat
        if not (is_flat and self.chance(0.5)):
            for other in sorted(conflicts(key, self.world), reverse=True):
                self.remove(other)
        self.edits.append(Edit(key, entry, **how))
        self.world[key] = entry
        if store_of(key) in DIRECTORIES:
            self.world.update({f"{it}/": Entry(DIRECTORY) for it in ancestors(key)})

    def remove(self, key):
        self.edits.append(Edit(key))
        del self.world[key]

    def name(self):
        def part(names):
            return self.pick(ODD_NAMES if self.has_odd_names and self.chance(0.3) else names)

        folders = [part(FOLDERS) for _ in range(self.pick([0, 0, 0, 1, 1, 2]))]
        return "/".join([*folders, part(NAMES)])

    def file(self, size=None):
        size = self.pick(SIZES) if size is None else size
        data = self.random.randbytes(size).hex()[:size].encode()
        return Entry(FILE, data, self.pick(MODES), self.pick(DATES))

    def add(self, tree, key=None):
        key, roll = key or tree + self.name(), self.random.random()
        if roll < 0.06:
            self.put(f"{key}/", Entry(DIRECTORY))
        elif roll < 0.075:
            self.put(f"{tree}{self.pick(['', 'd/'])}{SNAPSHOTS}/kept/x", self.file())
        elif roll < 0.28 and self.has_links:
            self.put(key, Entry(LINK, self.link_target(tree, key).encode()))
        elif roll < 0.35 and store_of(key) in DIRECTORIES:
            files = [
                it for it, entry in sorted(self.world.items())
                if entry.kind == FILE and store_of(it) in DIRECTORIES and not is_protected(it)
                and it != key and not conflicts(key, [it])
            ]
            if files:
                self.put(key, self.world[target := self.pick(files)], hard_link_to=target)
        elif roll < 0.5 and store_of(key) in BUCKETS:
            self.put(key, replace(self.file(), mode=None, mtime=None))
        else:
            self.put(key, self.file())

    def link_target(self, tree, key):
        store = store_of(tree) if store_of(tree) in DIRECTORIES else "disk"
        roll, key = self.random.random(), store + key[key.index("/"):]
        if roll < 0.08:
            return "missing"
        if roll < 0.1:
            return "."
        inside = [it for it in sorted(below(self.world, tree)) if not is_protected(it)]
        if roll < 0.55 and inside:
            target = store + tree[tree.index("/"):] + self.pick(inside)
        elif roll < 0.59:
            other = self.pick(self.trees)
            target = other + self.pick(NAMES) if store_of(other) in DIRECTORIES else key
        else:
            store = self.pick(DIRECTORIES) if self.chance(0.2) else store
            target = f"{store}/h{self.seed}/outside/{self.pick(['file', 'folder'])}"
        if self.chance(0.2):
            return self.layout.root + target.rstrip("/")
        return posixpath.relpath(f"/{target}", posixpath.dirname(f"/{key}"))

    def change(self, tree):
        names = [it for it in sorted(files_below(self.world, tree)) if not is_protected(it)]
        roll = self.random.random()
        if not names or roll < 0.25:
            return self.add(tree)
        name = self.pick(names)
        key, old = tree + name, self.world[tree + name]
        if roll < 0.37:
            return self.remove(key)
        if roll < 0.43:
            return self.put(f"{key}/{self.pick(NAMES)}", self.file())
        if roll < 0.55 or old.kind == LINK:
            return self.add(tree, tree + self.pick([name, *ancestors(name)]))
        if roll < 0.63:
            new = replace(old, mode=self.pick(MODES))
        elif roll < 0.68:
            new = replace(old, mtime=self.pick(DATES))
        else:
            new = replace(self.file(len(old.data)), mode=old.mode)
            new = replace(new, mtime=old.mtime) if self.chance(0.4) else new
        return self.put(key, new, in_place=self.chance(0.5))

    def command(self, world, step):
        self.world = world
        is_last = step == self.length - 1
        if self.snapshots and self.chance(0.9 if is_last else 0.25):
            name, place, folders = self.pick(self.snapshots)
            folders = [it for it in folders if self.is_reachable(it)]
            if folders and self.chance(0.25):
                place = Place(self.pick(folders))
            return Command(
                "restore", destination=place, snapshot=name, delete=self.chance(0.6),
                dry_run=self.chance(0.05), by_cli=True,
            )
        if self.last and self.chance(0.3) and all(
            self.is_reachable(it.key) for it in (self.last.source, self.last.destination)
        ):
            return self.last
        verb = self.pick(["sync"] * 11 + ["cp"] * 3 + ["mv"] * 3 + ["rm"] * 2 + ["snapshot"] * 2)
        filled = [it for it in self.trees if files_below(world, it)]
        tree = self.pick(filled if filled and self.chance(0.95) else self.trees)
        command = Command(verb, self.place(tree), by_cli=self.chance(CLI_SHARE))
        if verb in ("rm", "snapshot") and store_of(tree) == "local":
            command = replace(command, verb="sync")
        if command.verb == "snapshot":
            place, name = Place(tree), f"s{self.seed}-{step}"
            self.snapshots.append((name, place, self.folders(tree)))
            return replace(command, source=place, snapshot=name)
        if command.verb == "rm":
            command = replace(command, source=Place(command.source.key))
        elif self.chance(0.04) and (overlapping := self.overlapping(command, tree)):
            return overlapping
        else:
            command = self.transfer(command, tree, step)
        command = replace(self.with_filters(command), dry_run=self.chance(0.06))
        self.last = command if command.verb == "sync" else self.last
        return command

    def forget(self, snapshot):
        """Keeps a snapshot that could not be made from being restored."""
        self.snapshots = [it for it in self.snapshots if it[0] != snapshot]

    def is_reachable(self, key):
        """Whether the path of a directory crosses no file or link."""
        return not any(it in self.world for it in ancestors(key))

    def folders(self, tree):
        names = {it for name in files_below(self.world, tree) for it in ancestors(name)}
        keys = [f"{tree}{it}/" for it in sorted(names) if not is_protected(f"{it}/")]
        return [key for key in keys if self.is_reachable(key)]

    def place(self, tree):
        folders = self.folders(tree)
        key = self.pick(folders) if folders and self.chance(0.12) else tree
        return Place(key, is_alias=store_of(tree) != "local" and self.chance(0.15))

    def transfer(self, command, tree, step):
        source = command.source
        others = [it for it in self.trees if it != tree]
        # One of the places has to be in a mount.
        others = [it for it in others if "local" != store_of(it) or "local" != source.store]
        destination = self.place(self.pick(others))
        if source.is_local and destination.is_local:
            source, destination = Place(source.key), Place(destination.key)
        command = replace(
            command, source=source, destination=destination,
            links=self.chance(0.4 if self.has_links else 0.05),
        )
        if self.chance(0.15):
            name = "backup" if self.chance(0.3) else f"backup{step}"
            store = self.pick([destination.store, self.pick(self.stores)])
            command = replace(command, backup=Place(f"{store}/h{self.seed}/{name}/"))
        if command.verb != "sync":
            return command
        command = replace(command, checksum=self.chance(0.15), delete=self.chance(0.6))
        limits = ["100%"] * 8 + [None, None, "20%", "80%", "0files", "1files", "3files", "20files"]
        return replace(command, max_delete=self.pick(limits) if command.delete else None)

    def overlapping(self, command, tree):
        """A destructive command between a tree and a part of it that has a regular file."""
        inner = [
            key for key in [tree, *self.folders(tree)]
            if any(entry.kind == FILE and not is_protected(name)
                   for name, entry in files_below(self.world, key).items())
        ]
        if not inner or store_of(tree) == "local":
            return None
        places = [Place(tree), Place(self.pick(inner))]
        self.random.shuffle(places)
        at = self.pick([0, 1])
        places[at] = replace(places[at], is_alias=self.chance(0.8))
        command = replace(command, source=places[0], destination=places[1])
        if command.verb == "mv":
            return command
        return replace(command, verb="sync", delete=True, max_delete="100%")

    def with_filters(self, command):
        if self.chance(0.6):
            return command
        includes, excludes = self.pick([(0, 1)] * 5 + [(0, 2), (1, 0), (2, 0), (1, 1), (0, 0)])
        command = replace(
            command, include=tuple(self.pattern(command) for _ in range(includes)),
            exclude=tuple(self.pattern(command) for _ in range(excludes)),
        )
        if not command.has_filters or self.chance(0.05):
            command = replace(command, **{self.pick(["min_size", "max_size"]): self.pick([1, 4])})
        return command

    def pattern(self, command):
        places = [it.key for it in (command.source, command.destination) if it]
        names = sorted(name for it in places for name in files_below(self.world, it))
        path = re.sub(r"[][*?{},\\]", r"\\\g<0>", self.pick(names or NAMES))
        *folders, name = path.split("/")
        folder, top = self.pick(folders or FOLDERS), (folders or FOLDERS)[0]
        root = command.source.key.split("/")[-2]
        return self.pick([
            "*.txt", "*.jpg", "a?", "[a-c]*", "{x,tmp}*", name, name, path, f"/{path}",
            folder, folder, f"{folder}/", f"{folder}/*", f"{folder}/**", f"{folder}/*.jpg",
            f"/{top}", f"/{top}/*", f"./{top}/", f"./{top}/*",
            f"{root}/{top}" if root in TREES else folder,
        ])
