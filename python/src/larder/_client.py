# SPDX-License-Identifier: Apache-2.0
"""`Client`, the public interface to the batch API, listings, jobs and snapshots."""

import builtins
import functools
import math
import warnings
from collections.abc import Iterable, Iterator, Sequence
from datetime import timedelta
from typing import Any, Literal, Self, overload

from . import _jobs, _snapshots
from ._batch import BatchRead, Entry, announce, describe_dropped, encode_entries
from ._buffers import BufferPool
from ._control import Control
from ._jobs import Job
from ._listing import FileInfo, list_mounts, list_prefix
from ._paths import StrPath, split_directory
from ._settings import ca_file_from, credentials_from, endpoints_from, environment_credentials
from ._snapshots import Snapshot
from ._state import StateDirectory
from ._transport import Transport

_DISCOVERY_TIMEOUT_MIN = 10.0


class Client:
    """A connection to Larder. It can be shared by threads, inherited by `fork` and pickled.

    Each setting comes from its argument, or else from the variable `LARDER_` + its name in
    uppercase. The endpoint and the keys default to those of the Larder on this machine.

    Args:
        endpoint: The S3 URL of a node, or several in order of preference.
        access_key: The id of a key.
        secret_key: Its secret.
        session_token: The token of a temporary key.
        ca_file: A PEM file with the certificates to trust instead of the system's.
        state: The state directory of a Larder on this machine.
        api_endpoint: The URL of the HTTP API, if the one that the node reports does not work.
        timeout: The seconds that a call may wait and retry without progress. It has no variable.
    """

    def __init__(
        self,
        endpoint: str | Sequence[str] | None = None,
        *,
        access_key: str | None = None,
        secret_key: str | None = None,
        session_token: str | None = None,
        ca_file: StrPath | None = None,
        state: StrPath | None = None,
        api_endpoint: str | Sequence[str] | None = None,
        timeout: float = 60.0,
    ) -> None:
        if timeout is None or not 0 < timeout < math.inf:
            raise ValueError(f"timeout must be a positive number of seconds, not {timeout!r}")
        # The argument `state` outranks the variables of the endpoint and the keys.
        endpoints = []
        if endpoint is not None or not state:
            endpoints = endpoints_from(endpoint, "LARDER_ENDPOINT")
        given = credentials_from(access_key, secret_key, session_token, environment=not state)
        directory = StateDirectory.find(state)
        from_file = functools.partial(directory.credentials, for_any_node=bool(endpoints))
        credentials = given or from_file()
        ca_file = ca_file_from(ca_file)
        is_local = bool(state) or not endpoints
        self._transport = Transport(
            endpoints or [directory.locate(max(timeout, _DISCOVERY_TIMEOUT_MIN))],
            credentials,
            timeout=timeout,
            ca_file=ca_file,
            locate=None if endpoints else functools.partial(directory.locate, timeout),
            renew=None if access_key else environment_credentials if given else from_file,
        )
        self._control = Control(
            self._transport,
            # The socket would bypass the policy of a key that was given.
            socket=directory.socket if is_local and given is None else None,
            endpoints=endpoints_from(api_endpoint, "LARDER_API_ENDPOINT"),
            credentials=credentials,
            ca_file=ca_file,
        )
        self._buffers = BufferPool()

    def __repr__(self) -> str:
        return f"larder.Client({', '.join(map(str, self._transport.endpoints))!r})"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def close(self) -> None:
        """Releases idle connections and buffers. The client remains usable."""
        self._transport.close()
        self._control.close()
        self._buffers.clear()

    def read(self, path: StrPath, offset: int = 0, length: int | None = None) -> memoryview:
        """Reads one file or range. For several, `read_many` is much faster."""
        return self.read_many([(path, offset, length)])[0]

    @overload
    def read_many(
        self, entries: Iterable[Entry], *, errors: Literal["raise"] = "raise"
    ) -> builtins.list[memoryview]: ...

    @overload
    def read_many(
        self, entries: Iterable[Entry], *, errors: Literal["return"]
    ) -> builtins.list[memoryview | Exception]: ...

    def read_many(self, entries: Iterable[Entry], *, errors: str = "raise") -> builtins.list[Any]:
        """Reads files, or ranges given as `(path, offset, length)`, and returns them in order.

        A range ends at the end of its file at the latest. A `length` of `None` reads to the end,
        and then a negative `offset` counts from there.

        With `errors="return"`, the exception of a failed entry takes its place in the result.
        A failure of the whole request, such as a wrong key, is always raised.
        """
        if errors not in ("raise", "return"):
            raise ValueError(f"errors must be 'raise' or 'return', not {errors!r}")
        encoded = encode_entries(entries)
        return BatchRead(self._transport, self._buffers, encoded, raises=errors == "raise").run()

    def prefetch(self, entries: Iterable[Entry]) -> None:
        """Has Larder cache files or ranges in this order, and returns without waiting for them.

        Warns if the node does not accept all of them.
        """
        if dropped := announce(self._transport, encode_entries(entries)):
            warnings.warn(describe_dropped(dropped), RuntimeWarning, stacklevel=2)

    def list(self, path: StrPath, *, recursive: bool = True) -> Iterator[FileInfo]:
        """Yields all files below a directory, or else its own files and subdirectories.

        Without `recursive`, the directory `/` has the mounts.
        """
        if str(path) == "/" and not recursive:
            return (FileInfo(f"/{it}/", 0, "", None) for it in list_mounts(self._transport))
        mount, prefix = split_directory(path)
        entries = list_prefix(self._transport, mount, prefix, recursive=recursive)
        if recursive:
            return (it for it in entries if not it.is_directory)
        return (it for it in entries if it.path != f"/{mount}/{prefix}")

    def load(self, path: StrPath, *, wait: bool = False, pin: bool | timedelta = False) -> Job:
        """Starts a job that caches a file or a directory. With `wait`, calls `Job.wait`.

        `pin` protects the files from eviction: for that long, or with `True` until it is released.
        """
        job = _jobs.start_load(self._control, path, pin)
        return job.wait() if wait else job

    def free(self, path: StrPath, *, recursive: bool = False, unpin: bool = False) -> int:
        """Evicts a file or a directory from the cache, and returns the number of bytes freed.

        Pinned files need `unpin`, which also releases the pins at and below `path`.
        """
        return _jobs.free(self._control, path, recursive=recursive, unpin=unpin)

    def job(self, job_id: str) -> Job:
        """Returns the job with this id, whoever started it."""
        return Job(self._control, job_id).refresh()

    def create_snapshot(
        self, path: StrPath, name: str, *, keep: bool = False, no_keep: bool = False
    ) -> Snapshot:
        """Creates a snapshot of a directory.

        A store without old versions needs `keep`, which copies the files, or `no_keep`, with which
        the snapshot loses each file that changes. Raises `OSError` if files changed meanwhile or
        were left out; the snapshot then exists.

        Works only on a node, with the keys of its state directory.
        """
        return _snapshots.create(self._control, path, name, keep=keep, no_keep=no_keep)

    def snapshots(self, mount: StrPath) -> builtins.list[Snapshot]:
        """Returns the snapshots of a mount."""
        return _snapshots.list_all(self._control, mount)

    def remove_snapshot(self, path: StrPath) -> None:
        """Removes the snapshot `/MOUNT@NAME`. Works only where `create_snapshot` does."""
        _snapshots.remove(self._control, path)
