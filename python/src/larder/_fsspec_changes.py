# SPDX-License-Identifier: Apache-2.0
"""Copies, moves and removes many entries on the server."""

import errno
from collections import Counter, defaultdict
from collections.abc import Sequence
from itertools import batched

from . import _fsspec_objects as objects
from ._control import Control
from ._fsspec_objects import DELETE_KEYS_MAX, Entry, if_unchanged, os_error
from ._fsspec_threads import map_concurrently
from ._fsspec_tree import Tree, ancestors_of
from ._fsspec_upload import Upload
from ._paths import bucket_of, split
from ._transport import Transport

Pair = tuple[Entry, str]

# S3's limit for CopyObject.
COPY_SIZE_MAX = 5 << 30
# How many names one request checks for symbolic links.
_LINK_CHECKS_MAX = 200


def copy(transport: Transport, pairs: Sequence[Pair], *, ignore_missing: bool) -> None:
    """Copies the current version of each source."""
    tree = Tree(transport)
    implied = implied_directories(pairs)

    def copy_one(pair: Pair) -> None:
        source, target = pair
        try:
            source = tree.lookup(source.name) if source.size is None else source
            _copy_entry(transport, source._replace(etag=""), target, implied)
        except FileNotFoundError as error:
            if not ignore_missing or error.filename != f"/{source.name}":
                raise

    list(map_concurrently(copy_one, pairs))


def move(
    transport: Transport, control: Control, pairs: Sequence[Pair], *, drop_protection: bool
) -> None:
    """Copies all sources, and then removes each that is still the version that was copied."""
    tree = Tree(transport)
    pairs = [pair for pair in pairs if _identity(pair[0].name) != _identity(pair[1])]
    _check_disjoint(pairs)

    def resolve(pair: Pair) -> Pair:
        source = tree.lookup(pair[0].name) if pair[0].size is None else pair[0]
        if source.is_directory and pair[0].size is None:
            raise os_error(errno.EISDIR, source.name, "move a directory by itself, not in a list")
        _check_not_an_alias(tree, source, pair[1])
        return source, pair[1]

    pairs = list(map_concurrently(resolve, pairs))
    if not drop_protection:
        _check_no_local_links(control, [source for source, _ in pairs])
    implied = implied_directories(pairs)

    def copy_version(pair: Pair) -> Entry:
        source, target = pair
        try:
            _copy_entry(transport, source, target, implied)
        except OSError as error:
            # The node's metadata can be older than a write that went directly to the store.
            if error.errno != errno.ESTALE or not (current := tree.list_file(source.name)):
                raise
            _copy_entry(transport, current, target, implied)
            return current
        return source

    sources = list(map_concurrently(copy_version, pairs))
    if not drop_protection:
        list(map_concurrently(lambda pair: _check_nothing_lost(transport, *pair), pairs))
    files = [it for it in sources if not it.is_directory]
    outcomes = map_concurrently(lambda it: _delete_unchanged(transport, it), files)
    failures = {it.name: error for it, error in zip(files, outcomes, strict=True) if error}
    _remove_directories(transport, sources, failures)


def remove(transport: Transport, entries: Sequence[Entry], *, recursive: bool) -> None:
    """Removes as many entries as it can, and then reports the others."""
    tree = Tree(transport)

    def check(entry: Entry) -> Exception | None:
        """A DELETE succeeds for a missing key, so look up the names that no listing has shown."""
        try:
            if entry.is_directory or tree.lookup(entry.name).is_directory:
                return os_error(errno.EISDIR, entry.name, "it is a directory; pass recursive=True")
        except PermissionError:
            return None  # The key may still be allowed to delete it.
        except FileNotFoundError as error:
            return error
        return None

    unknown = [it for it in entries if it.size is None or (it.is_directory and not recursive)]
    problems = zip(unknown, map_concurrently(check, unknown), strict=True)
    failures = {it.name: error for it, error in problems if error}
    files = [it.name for it in entries if not it.is_directory and it.name not in failures]
    failures |= _delete_in_batches(transport, files)
    _remove_directories(transport, entries, failures)


def implied_directories(pairs: Sequence[Pair]) -> set[str]:
    """Returns the directories that need no marker, because a target is below them."""
    return {directory for _, target in pairs for directory in ancestors_of(target)}


def _identity(name: str) -> str:
    mount, key = split(name)
    return f"{bucket_of(mount)}/{key}".removesuffix("/")


def _check_disjoint(pairs: Sequence[Pair]) -> None:
    """Refuses a move in which a copy would replace a source or another copy."""
    sources = {_identity(source.name) for source, _ in pairs}
    directories = {_identity(source.name) for source, _ in pairs if source.is_directory}
    counts = Counter(_identity(target) for source, target in pairs if not source.is_directory)
    for source, target in pairs:
        name = _identity(target)
        if source.is_directory and _identity(source.name) in ancestors_of(name):
            raise os_error(errno.EINVAL, target, "can't move a directory into itself")
        if name in sources and not (source.is_directory and name in directories):
            raise os_error(errno.EINVAL, target, "the target is also a source; move in two steps")
        if counts[name] > 1:
            raise os_error(errno.EINVAL, target, "several sources have this target; rename them")


def _check_not_an_alias(tree: Tree, source: Entry, target: str) -> None:
    """Two mounts can show one location, and removing the source would then remove the copy."""
    if source.is_directory or split(source.name)[0] == split(target)[0]:
        return
    existing = tree.list_file(target) if split(target)[1] else None
    if existing and existing._replace(name=source.name) == tree.list_file(source.name):
        message = f"it may be the same file as /{source.name}; use `larder mv`, which can tell"
        raise os_error(errno.EINVAL, target, message)


def _check_no_local_links(control: Control, sources: Sequence[Entry]) -> None:
    """The S3 API follows the links of a directory store, so a move would copy their targets."""
    remedy = "use `larder mv -r` on its directory, or pass drop_protection=True"
    files = [it for it in sources if not it.is_directory]
    local = next(filter(objects.is_in_directory_store, files), None)
    if local and not control.is_local:
        message = f"only the control socket can tell whether it is a symbolic link; {remedy}"
        raise os_error(errno.ENOTSUP, local.name, message)
    if control.is_local and (local or not files):
        for paths in batched((f"/{it.name}" for it in sources), _LINK_CHECKS_MAX, strict=False):
            for link in control.post("/links", paths, paths[0]):
                message = f"it is a symbolic link, so nothing was moved; {remedy}"
                raise os_error(errno.ENOTSUP, link.removeprefix("/"), message)


def _check_nothing_lost(transport: Transport, source: Entry, target: str) -> None:
    """A copy through the S3 API succeeds without the attributes that it does not carry."""
    if source.is_directory or not (wanted := objects.store_attributes(transport, source.name)):
        return
    if lost := ", ".join(sorted(wanted - objects.store_attributes(transport, target))):
        remedy = "use `larder mv`, or pass drop_protection=True"
        message = f"its copy lacks its {lost}, so nothing was removed; {remedy}"
        raise os_error(errno.ENOTSUP, source.name, message)


def _copy_entry(transport: Transport, source: Entry, target: str, implied: set[str]) -> None:
    if source.is_directory and source.size:
        objects.copy(transport, source, f"{target}/")
    elif source.is_directory:
        if "/" in target and target not in implied:
            objects.put_marker(transport, target)
    elif not split(target)[1]:
        raise os_error(errno.EISDIR, target)
    elif (source.size or 0) <= COPY_SIZE_MAX:
        objects.copy(transport, source, target)
    else:
        current, headers = objects.head(transport, source.name)
        upload = Upload(transport, target, headers, {})
        try:
            upload.start_with(source if source.etag else current)
            upload.finish()
            upload.publish()
        except BaseException:
            upload.abort()
            raise


def _delete_unchanged(transport: Transport, file: Entry) -> Exception | None:
    changed = os_error(errno.ESTALE, file.name, "it changed after it was copied, so it was kept")
    try:
        try:
            objects.delete(transport, file.name, if_unchanged(file))
        except OSError as error:
            if error.errno != errno.ENOTSUP:
                raise
            # This store has no conditional deletes.
            if current := Tree(transport).list_file(file.name):
                if current.etag != file.etag:
                    return changed
                objects.delete(transport, file.name)
    except FileNotFoundError:
        return None
    except OSError as error:
        return changed if error.errno == errno.ESTALE else error
    return None


def _delete_in_batches(transport: Transport, names: Sequence[str]) -> dict[str, Exception]:
    by_mount = defaultdict(list)
    for name in names:
        by_mount[split(name)[0]].append(name)
    batches = [
        group[start : start + DELETE_KEYS_MAX]
        for group in by_mount.values()
        for start in range(0, len(group), DELETE_KEYS_MAX)
    ]
    outcomes = map_concurrently(lambda batch: objects.delete_many(transport, batch), batches)
    return {name: error for failures in outcomes for name, error in failures.items()}


def _remove_directories(
    transport: Transport, entries: Sequence[Entry], failures: dict[str, Exception]
) -> None:
    """Ends a removal whose files are done: removes the markers, and raises the failures."""
    kept = {directory for name in failures for directory in ancestors_of(name)}.union(failures)
    by_depth = defaultdict(list)
    for entry in entries:
        if entry.is_directory and "/" in entry.name and entry.name not in kept:
            by_depth[entry.name.count("/")].append(entry.object_name)
    # A store with real directories removes only empty ones.
    for depth in sorted(by_depth, reverse=True):
        failures |= _delete_in_batches(transport, by_depth[depth])
    Tree(transport).keep_parents(
        it for it in entries if it.name not in kept and it.object_name not in failures
    )
    if not failures:
        return
    name, error = min(failures.items(), key=lambda failure: failure[0])
    if len(failures) > 1:
        number, cause = getattr(error, "errno", errno.EINVAL), getattr(error, "strerror", error)
        message = f"failed to remove {len(failures)} of {len(entries)} entries; the first: {cause}"
        error = os_error(number, name, message)
    vars(error)["failures"] = {name: str(cause) for name, cause in failures.items()}
    raise error
