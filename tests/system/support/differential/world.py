# SPDX-License-Identifier: Apache-2.0
"""The state of all stores as one dictionary, and the commands that change it.

A key is `STORE/PATH`. The stores are `local` (a directory that is no mount), `disk` (a `file://`
mount), and the buckets `one` and `two`. The key of a directory or folder marker ends with a slash.
"""

from dataclasses import dataclass, field

FILE, LINK, DIRECTORY = "file", "link", "directory"
DIRECTORIES, BUCKETS = ("local", "disk"), ("one", "two")
SNAPSHOTS = ".snapshots-of-larder"


@dataclass(frozen=True)
class Entry:
    """A file, directory or link. The data of a link is its target."""

    kind: str
    data: bytes = b""
    mode: int | None = None
    mtime: int | None = None
    # Changes with every write, even of the same bytes.
    stamp: object = field(default=None, compare=False)
    # The object can be read, but its store does not list it.
    is_hidden: bool = field(default=False, compare=False)

    def __str__(self):
        if self.kind != FILE:
            return f"link to {self.data.decode()!r}" if self.kind == LINK else self.kind
        mode = "" if self.mode is None else f" mode={self.mode:o}"
        mtime = "" if self.mtime is None else f" mtime={self.mtime}"
        length = f" ({len(self.data)} bytes)" if len(self.data) > 16 else ""
        return f"{self.data[:16]!r}{length}{mode}{mtime}{' (hidden)' * self.is_hidden}"


@dataclass(frozen=True)
class Edit:
    """A change behind Larder's back. Without an entry it removes the key."""

    key: str
    entry: Entry | None = None
    hard_link_to: str | None = None
    in_place: bool = False

    def __str__(self):
        if self.hard_link_to:
            return f"{self.key!r}: hard link to {self.hard_link_to!r}"
        return f"{self.key!r}: {self.entry or 'removed'}{' (in place)' * self.in_place}"


@dataclass(frozen=True)
class Layout:
    """What the model needs to know about the stores besides their content."""

    # The directory that holds `local` and `disk`, with a final slash.
    root: str
    # The stores that can hold both `a` and `a/b`.
    flat: frozenset


@dataclass(frozen=True)
class Place:
    """A directory that a command names."""

    key: str
    # Spelled the other way: `disk` as a local path, a bucket by a mount with another host name.
    is_alias: bool = False

    @property
    def store(self):
        return store_of(self.key)

    @property
    def is_bucket(self):
        return self.store in BUCKETS

    @property
    def is_local(self):
        return self.store == "local" or (self.store == "disk" and self.is_alias)

    def overlaps(self, other):
        return self.key.startswith(other.key) or other.key.startswith(self.key)


@dataclass(frozen=True)
class Command:
    """`sync`, `cp`, `mv`, `rm`, `snapshot` (of the source) or `restore` (to the destination)."""

    verb: str
    source: Place | None = None
    destination: Place | None = None
    backup: Place | None = None
    include: tuple = ()
    exclude: tuple = ()
    min_size: int | None = None
    max_size: int | None = None
    delete: bool = False
    max_delete: str | None = None
    links: bool = False
    checksum: bool = False
    dry_run: bool = False
    snapshot: str | None = None
    by_cli: bool = False

    @property
    def keeps_links(self):
        return self.links or self.verb == "mv"

    @property
    def has_size_filter(self):
        return self.min_size is not None or self.max_size is not None

    @property
    def has_filters(self):
        return bool(self.include or self.exclude) or self.has_size_filter


def store_of(key):
    return key.partition("/")[0]


def below(world, directory):
    """The entries below a directory, by their relative names."""
    return {
        key[len(directory):]: entry
        for key, entry in world.items() if key.startswith(directory) and key != directory
    }


def files_below(world, directory):
    """The files and links below a directory, by their relative names."""
    return {name: it for name, it in below(world, directory).items() if it.kind != DIRECTORY}


def ancestors(name):
    """`a` and `a/b` for `a/b/c` and for `a/b/`."""
    return [name[:at] for at, letter in enumerate(name) if letter == "/"]


def conflicts(name, names):
    """Those of `names` that a file system can't hold together with `name`."""
    return [it for it in names if name.startswith(f"{it}/") or it.startswith(f"{name}/")]


def is_protected(name):
    return f"/{SNAPSHOTS}/" in f"/{name}"
