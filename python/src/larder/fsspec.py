# SPDX-License-Identifier: Apache-2.0
"""`larder://` for fsspec. It is synchronous, and keeps no event loop, thread or listing cache."""

import errno
import os
import re
from collections.abc import Callable, Iterator, Mapping, Sequence, Sized
from datetime import UTC, datetime
from glob import has_magic
from typing import IO, Any

from fsspec import AbstractFileSystem
from fsspec.callbacks import DEFAULT_CALLBACK, Callback
from fsspec.compression import compr
from fsspec.core import get_compression
from fsspec.utils import stringify_path

from . import _fsspec_changes as changes
from . import _fsspec_objects as objects
from ._client import Client
from ._fsspec_downloads import download, download_many, read_slice, read_slices
from ._fsspec_files import CompressedWriter, Reader, Writer
from ._fsspec_objects import Entry, os_error
from ._fsspec_selection import LOCAL, Paths, Selection, Side, as_texts, is_single
from ._fsspec_threads import map_concurrently
from ._fsspec_tree import Tree, visible
from ._fsspec_upload import PART_SIZE, begin_upload
from ._paths import StrPath

__all__ = ["LarderFileSystem"]

Info = dict[str, Any]

# `open` reads this much with the request that finds the version, which is all of a small file.
_FIRST_READ = 256 << 10
# Options that libraries pass to any file system. pandas adds `anon` after a PermissionError.
# zarr adds `asynchronous`, and wraps a file system that turns out not to be.
# `datasets` adds the `client_kwargs` of HTTP for a compressed file, and `block_size` for an
# archive: `fsspec.open` passes the options of a file to its file system.
_IGNORED_OPTIONS = {
    *("anon", "asynchronous", "batch_size", "client_kwargs", "loop"),
    *("auto_mkdir", "block_size", "cache_options", "cache_type"),
    *("default_block_size", "default_cache_type", "default_fill_cache"),
    *("listings_expiry_time", "max_paths", "use_listings_cache"),
}


class LarderFileSystem(AbstractFileSystem):  # type: ignore[misc]
    """Larder's mounts and snapshots as the directories of one file system.

    The arguments are those of `larder.Client`. A path is `larder://lake/a`, `/lake/a` or `lake/a`,
    and is never percent-decoded. Methods without a docstring are as in `AbstractFileSystem`.
    """

    protocol = "larder"

    def __init__(self, endpoint: str | Sequence[str] | None = None, **options: Any) -> None:
        super().__init__(use_listings_cache=False)
        options = {name: value for name, value in options.items() if name not in _IGNORED_OPTIONS}
        self.client = Client(endpoint, **options)
        self._transport = self.client._transport
        self._tree = Tree(self._transport)

    @classmethod
    def _strip_protocol(cls, path: Any) -> Any:
        # No URL parser: `@` separates a snapshot, and `#`, `?` and `%` belong to the name.
        if isinstance(path, list):
            return [cls._strip_protocol(it) for it in path]
        return stringify_path(path).removeprefix("larder://").strip("/")

    # Metadata

    def info(self, path: StrPath, **kwargs: Any) -> Info:
        return self._tree.lookup(_name(path)).info()

    def exists(self, path: StrPath, **kwargs: Any) -> bool:
        """Raises if Larder can't tell, so that an outage does not look like a missing file."""
        return self._tree.find_entry(_name(path)) is not None

    def isfile(self, path: StrPath) -> bool:
        entry = self._tree.find_entry(_name(path))
        return entry is not None and not entry.is_directory

    def isdir(self, path: StrPath) -> bool:
        return self._tree.is_directory(_name(path))

    def sizes(self, paths: Sequence[StrPath]) -> list[int]:
        return list(map_concurrently(self.size, paths))

    def modified(self, path: StrPath) -> datetime:
        entry = self._tree.lookup(_name(path))
        if entry.mtime is None:
            raise os_error(errno.EISDIR, entry.name, "a directory has no modification time")
        return datetime.fromtimestamp(entry.mtime, UTC)

    # Listings

    def ls(self, path: StrPath, detail: bool = True, **kwargs: Any) -> list[Info] | list[str]:
        name = _name(path)
        entries = visible(self._tree.list_directory(name))
        if entries.pop(name, None) is None and not (entry := self._tree.lookup(name)).is_directory:
            entries = {name: entry}
        return [it.info() for it in entries.values()] if detail else list(entries)

    def find(
        self,
        path: StrPath,
        maxdepth: int | None = None,
        withdirs: bool = False,
        detail: bool = False,
        prefix: str = "",
        **kwargs: Any,
    ) -> dict[str, Info] | list[str]:
        """`prefix` selects the entries of `path` whose names start with it."""
        _check_depth(maxdepth)
        name = _name(path)
        entries = self._tree.list_tree(name, maxdepth, prefix)
        if not entries and not prefix and (entry := self._tree.find_entry(name)):
            entries = [entry]
        found = [it for it in visible(entries).values() if it.name]
        found = [it for it in found if withdirs or not it.is_directory]
        return {it.name: it.info() for it in found} if detail else [it.name for it in found]

    def glob(self, path: StrPath, maxdepth: int | None = None, **kwargs: Any) -> Any:
        if has_magic(name := _name(path)):
            kwargs["prefix"] = re.split(r"[*?[]", name)[0].rpartition("/")[2]
        return super().glob(os.fspath(path), maxdepth, **kwargs)

    def walk(
        self,
        path: StrPath,
        maxdepth: int | None = None,
        topdown: bool = True,
        on_error: str | Callable[[OSError], object] = "omit",
        detail: bool = False,
        **kwargs: Any,
    ) -> Iterator[tuple[str, Any, Any]]:
        """`on_error="omit"` skips directories that are missing or denied, but not outages."""
        _check_depth(maxdepth)

        def visit(name: str, depth: int, known: dict[str, list[Entry]]) -> Iterator[Any]:
            try:
                known = known if name in known else self._tree.list_ahead(name)
                if name not in known:
                    raise os_error(errno.ENOENT, name)
            except OSError as error:
                if callable(on_error):
                    on_error(error)
                elif on_error == "raise" or not isinstance(
                    error, FileNotFoundError | PermissionError
                ):
                    raise
                return
            directories, files = (_by_base_name(known[name], it, detail) for it in (True, False))
            if topdown:
                yield name, directories, files
            for child in directories if depth != maxdepth else ():
                yield from visit(f"{name}/{child}".removeprefix("/"), depth + 1, known)
            if not topdown:
                yield name, directories, files

        return visit(_name(path), 1, {})

    def du(
        self,
        path: StrPath,
        total: bool = True,
        maxdepth: int | None = None,
        withdirs: bool = False,
        **kwargs: Any,
    ) -> int | dict[str, int]:
        found: Any = self.find(path, maxdepth, withdirs, detail=True)
        sizes: dict[str, int] = {name: info["size"] for name, info in found.items()}
        return sum(sizes.values()) if total else sizes

    # Directories

    def mkdir(self, path: StrPath, create_parents: bool = True, **kwargs: Any) -> None:
        self._tree.make_directory(_name(path), parents=create_parents, exist_ok=False)

    def makedirs(self, path: StrPath, exist_ok: bool = False) -> None:
        self._tree.make_directory(_name(path), parents=True, exist_ok=exist_ok)

    def rmdir(self, path: StrPath) -> None:
        self._tree.remove_directory(_name(path))

    # Open files

    def open(
        self,
        path: StrPath,
        mode: str = "rb",
        block_size: int | None = None,
        cache_options: dict[str, Any] | None = None,
        compression: str | None = None,
        **kwargs: Any,
    ) -> Any:
        """`block_size` is the read-ahead of a reader, and the part size of a writer."""
        if compression is None or "r" in mode or "b" not in mode:
            return super().open(path, mode, block_size, cache_options, compression, **kwargs)
        compression = get_compression(_name(path), compression)
        writer = super().open(path, mode, block_size, cache_options, **kwargs)
        return (
            CompressedWriter(compr[compression](writer, mode="w"), writer)
            if compression
            else writer
        )

    def _open(
        self,
        path: str,
        mode: str = "rb",
        block_size: int | None = None,
        autocommit: bool = True,
        cache_options: dict[str, Any] | None = None,
        cache_type: str = "readahead",
        content_type: str | None = None,
        **kwargs: Any,
    ) -> Reader | Writer:
        name = _name(path)
        block_size = block_size if isinstance(block_size, int) else None
        if mode not in ("rb", "wb", "xb", "ab"):
            raise ValueError(f"unsupported mode {mode!r}; use r, w, x or a, without +")
        if "/" not in name:
            raise os_error(errno.EISDIR, self._tree.lookup(name).name)
        if mode != "rb":
            if self._tree.is_known_directory(name):
                raise os_error(errno.EEXIST if mode == "xb" else errno.EISDIR, name)
            upload = begin_upload(self._transport, name, mode, block_size, content_type)
            return Writer(self, name, mode, upload, autocommit=autocommit)
        try:
            file, first_bytes = objects.read_start(self._transport, name, _FIRST_READ)
        except FileNotFoundError as error:
            raise self._tree.explain_missing(name, error) from None
        return Reader(self, file, first_bytes, block_size, cache_type, cache_options)

    # Reading without opening

    def cat_file(
        self, path: StrPath, start: int | None = None, end: int | None = None, **kwargs: Any
    ) -> bytes:
        return read_slice(self.client, _name(path), start, end)

    def cat(
        self,
        path: Paths,
        recursive: bool = False,
        on_error: str = "raise",
        start: int | None = None,
        end: int | None = None,
        maxdepth: int | None = None,
        **kwargs: Any,
    ) -> bytes | dict[str, bytes | Exception]:
        """Reads several files with batch reads. Directories that a pattern matches are skipped."""
        entries = self._select(recursive, maxdepth).expand(path)
        if is_single(path) and entries == [Entry(name := _name(as_texts(path)[0]))]:
            return self.cat_file(name, start, end)
        names = [it.name for it in entries if not it.is_directory]
        results = self.cat_ranges(names, start, end, on_error=on_error)
        found = zip(names, results, strict=True)
        return {name: it for name, it in found if on_error == "return" or isinstance(it, bytes)}

    def cat_ranges(
        self,
        paths: Sequence[StrPath],
        starts: Sequence[int | None] | int | None,
        ends: Sequence[int | None] | int | None,
        max_gap: int | None = None,
        on_error: str = "return",
        **kwargs: Any,
    ) -> list[bytes | Exception]:
        """Reads with batch reads, which need no merging of ranges: `max_gap` is ignored."""
        if is_single(paths):
            raise TypeError("paths must be a list; use cat_file for one path")
        starts, ends = (it if isinstance(it, Sized) else [it] * len(paths) for it in (starts, ends))
        if not len(paths) == len(starts) == len(ends):
            raise ValueError("paths, starts and ends must have the same length")
        slices = list(zip(map(_name, paths), starts, ends, strict=True))
        results = read_slices(self.client, slices)
        if on_error == "raise" and (errors := [it for it in results if isinstance(it, Exception)]):
            raise errors[0]
        return results

    def get_file(
        self,
        rpath: StrPath,
        lpath: StrPath | IO[bytes] | None = None,
        callback: Callback = DEFAULT_CALLBACK,
        outfile: IO[bytes] | None = None,
        **kwargs: Any,
    ) -> None:
        target = lpath if outfile is None else outfile
        if target is None:
            raise TypeError("get_file needs lpath or outfile")
        if isinstance(target, str | os.PathLike):
            target = LOCAL.normalize(os.fspath(target))
        download(self.client, _name(rpath), target, callback)

    def get(
        self,
        rpath: Paths,
        lpath: Paths,
        recursive: bool = False,
        callback: Callback = DEFAULT_CALLBACK,
        maxdepth: int | None = None,
        **kwargs: Any,
    ) -> None:
        pairs = self._select(recursive, maxdepth).pair(rpath, lpath, LOCAL)
        skipped = []
        if recursive and is_single(lpath):
            # A key with a `..` segment must not choose a place outside the target.
            shown = visible(source for source, _ in pairs)
            skipped = [it for it, _ in pairs if it.size and shown.get(it.name) != it]
            pairs = [pair for pair in pairs if shown.get(pair[0].name) == pair[0]]
        download_many(self.client, pairs, callback)
        if skipped:
            message = f"{len(skipped)} keys are not valid paths and were not downloaded"
            raise os_error(errno.EINVAL, skipped[0].name, f"{message}; use get_file for each")

    # Changes

    def pipe_file(
        self, path: StrPath, value: bytes, mode: str = "overwrite", **kwargs: Any
    ) -> None:
        with self.open(path, _write_mode(mode), **kwargs) as file:
            file.write(value)

    def pipe(
        self, path: StrPath | Mapping[str, bytes], value: bytes | None = None, **kwargs: Any
    ) -> None:
        files: Mapping[Any, Any] = path if isinstance(path, Mapping) else {path: value}
        list(map_concurrently(lambda it: self.pipe_file(it, files[it], **kwargs), files))

    def put_file(
        self,
        lpath: StrPath,
        rpath: StrPath,
        callback: Callback = DEFAULT_CALLBACK,
        mode: str = "overwrite",
        **kwargs: Any,
    ) -> None:
        if os.path.isdir(lpath):
            self.makedirs(rpath, exist_ok=True)
            return
        with open(lpath, "rb") as source, self.open(rpath, _write_mode(mode), **kwargs) as target:
            callback.set_size(os.fstat(source.fileno()).st_size)
            while chunk := source.read(1 << 20):
                callback.relative_update(target.write(chunk))

    def put(
        self,
        lpath: Paths,
        rpath: Paths,
        recursive: bool = False,
        callback: Callback = DEFAULT_CALLBACK,
        maxdepth: int | None = None,
        **kwargs: Any,
    ) -> None:
        """Uploads small files concurrently, and large ones in turn, each in concurrent parts."""

        def upload(pair: tuple[Entry, str]) -> None:
            with callback.branched(pair[0].name, pair[1]) as progress:
                self.put_file(pair[0].name, pair[1], progress, **kwargs)

        pairs = Selection(LOCAL, recursive, maxdepth).pair(lpath, rpath, self._side())
        implied = changes.implied_directories(pairs)
        pairs = [it for it in pairs if not (it[0].is_directory and it[1] in implied)]
        callback.set_size(len(pairs))
        large = {source.name for source, _ in pairs if os.path.getsize(source.name) > PART_SIZE}
        for _ in map_concurrently(upload, (it for it in pairs if it[0].name not in large)):
            callback.relative_update(1)
        for _ in map(upload, (it for it in pairs if it[0].name in large)):
            callback.relative_update(1)

    def touch(self, path: StrPath, truncate: bool = True, **kwargs: Any) -> None:
        """Without `truncate`, an existing file is left as it is."""
        if truncate or not self.exists(path):
            self.pipe_file(path, b"", "overwrite" if truncate else "create", **kwargs)

    def cp_file(self, path1: StrPath, path2: StrPath, **kwargs: Any) -> None:
        changes.copy(self._transport, [(Entry(_name(path1)), _name(path2))], ignore_missing=False)

    def copy(
        self,
        path1: Paths,
        path2: Paths,
        recursive: bool = False,
        maxdepth: int | None = None,
        on_error: str | None = None,
        **kwargs: Any,
    ) -> None:
        """Copies on the server. `on_error="ignore"` skips sources that have disappeared."""
        pairs = self._select(recursive, maxdepth).pair(path1, path2, self._side())
        changes.copy(self._transport, pairs, ignore_missing=on_error == "ignore")

    def mv(
        self,
        path1: Paths,
        path2: Paths,
        recursive: bool = False,
        maxdepth: int | None = None,
        *,
        yes: bool = False,
        drop_protection: bool = False,
        **kwargs: Any,
    ) -> None:
        """Copies on the server, and then removes the versions that it copied. It is not atomic.

        Moving a whole mount needs `yes`. Nothing is removed if a copy lacks the tags, KMS key,
        lock or storage class of its source, or if a symbolic link would become a file, unless
        `drop_protection` is set.
        """
        if list(map(_name, as_texts(path1))) == list(map(_name, as_texts(path2))):
            return
        if is_single(path1) and not recursive:
            # Renaming a directory needs no option, as on a local disk.
            entry = self._tree.find_entry(_name(as_texts(path1)[0]))
            recursive = entry is not None and entry.is_directory
        if recursive and not yes:
            _refuse_whole_mount(path1)
        pairs = self._select(recursive, maxdepth).pair(path1, path2, self._side())
        changes.move(self._transport, self.client._control, pairs, drop_protection=drop_protection)

    def rm_file(self, path: StrPath) -> None:
        changes.remove(self._transport, [Entry(_name(path))], recursive=False)

    def rm(
        self,
        path: Paths,
        recursive: bool = False,
        maxdepth: int | None = None,
        *,
        yes: bool = False,
    ) -> None:
        """Removes all that it can. The error's `failures` maps each name that failed to a cause.

        Removing the files of a whole mount needs `yes`.
        """
        if not all(map(_name, as_texts(path))):
            raise ValueError("can't remove the root; name a mount, a directory or a file")
        if recursive and not yes:
            _refuse_whole_mount(path)
        entries = self._select(recursive, maxdepth).expand(path)
        changes.remove(self._transport, entries, recursive=recursive)

    def _side(self) -> Side:
        def glob(pattern: str, maxdepth: int | None) -> list[Entry]:
            return [
                Entry.from_info(it) for it in self.glob(pattern, maxdepth, detail=True).values()
            ]

        tree = self._tree
        return Side(_name, tree.is_known_directory, tree.find_entry, tree.list_tree, glob)

    def _select(self, recursive: bool, maxdepth: int | None) -> Selection:
        return Selection(self._side(), recursive, maxdepth)


def _name(path: StrPath) -> str:
    return str(LarderFileSystem._strip_protocol(path))


def _refuse_whole_mount(paths: Paths) -> None:
    """Keeps a slip from emptying a mount: `f"lake/{run}"` is all of it if `run` is empty."""
    for name in map(_name, as_texts(paths)):
        if "/" not in name.rstrip("/"):
            raise ValueError(f"/{name} is a whole mount; name a directory in it, or pass yes=True")


def _check_depth(maxdepth: int | None) -> None:
    if maxdepth is not None and maxdepth < 1:
        raise ValueError("maxdepth must be at least 1")


def _write_mode(mode: str) -> str:
    if mode not in ("overwrite", "create"):
        raise ValueError(f"mode must be 'overwrite' or 'create', not {mode!r}")
    return "xb" if mode == "create" else "wb"


def _by_base_name(entries: list[Entry], is_directory: bool, detail: bool) -> Any:
    chosen = {it.name.split("/")[-1]: it for it in entries if it.is_directory == is_directory}
    return {name: it.info() for name, it in chosen.items()} if detail else list(chosen)
