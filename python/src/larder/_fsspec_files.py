# SPDX-License-Identifier: Apache-2.0
"""Open files: a reader is pinned to one version, and a writer publishes all or nothing.

fsspec, pandas, PyArrow, gzip and text wrappers close the file below them in the same way after
success, after an exception and when they are collected. A writer therefore has to find out by
itself why it is being closed: see `_is_leaving_with_block` and `Writer._dealloc_warn`.
"""

import dis
import errno
import inspect
import io
import logging
import sys
import warnings
import weakref
from collections.abc import Iterator
from contextlib import contextmanager
from typing import IO, TYPE_CHECKING, Any

from fsspec.spec import AbstractBufferedFile

from . import _fsspec_objects as objects
from ._fsspec_objects import Entry, os_error
from ._fsspec_upload import Upload

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

    from .fsspec import LarderFileSystem

_READ_AHEAD = 2 << 20
_LINE_CHUNK = 8 << 10
_WITH_EXCEPT_START = dis.opmap.get("WITH_EXCEPT_START")

_log = logging.getLogger("larder")


class Reader(AbstractBufferedFile):  # type: ignore[misc]
    """A file that reads the version it was opened at, or fails with `ESTALE`."""

    def __init__(
        self,
        fs: LarderFileSystem,
        file: Entry,
        first_bytes: bytes,
        block_size: int | None,
        cache_type: str,
        cache_options: dict[str, Any] | None,
    ) -> None:
        self._file, self._first_bytes = file, first_bytes
        self._options = (block_size, cache_type, cache_options)
        self.details = file.info()
        super().__init__(
            fs,
            file.name,
            block_size=block_size or _READ_AHEAD,
            cache_type=cache_type,
            cache_options=cache_options,
        )

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.fs, self._file, b"", *self._options), {"loc": self.loc}

    def read(self, length: int | None = -1) -> bytes:
        """Returns up to `length` bytes, or all that remain."""
        end = self.size if length is None or length < 0 else min(self.loc + length, self.size)
        if self.closed or end > max(len(self._first_bytes), self.loc):
            data: bytes = super().read(end - self.loc)
            return data
        data = self._first_bytes[self.loc : end]
        self.loc += len(data)
        return data

    def readline(self, size: int | None = -1) -> bytes:
        """Returns the next line, or its first `size` bytes."""
        limit = sys.maxsize if size is None or size < 0 else size
        line = bytearray()
        while not line.endswith(b"\n") and (
            chunk := self.read(min(limit - len(line), _LINE_CHUNK))
        ):
            used = chunk.find(b"\n") + 1 or len(chunk)
            line += chunk[:used]
            self.loc -= len(chunk) - used
        return bytes(line)

    def readlines(self, hint: int = -1) -> list[bytes]:
        """Returns the remaining lines."""
        return io.IOBase.readlines(self, hint)

    def _fetch_range(self, start: int, end: int) -> bytes:
        end = min(end, self.size)
        known = self._first_bytes[start:end]
        if start + len(known) >= end:
            return known
        return known + objects.read_range(self.fs._transport, self._file, start + len(known), end)


class Writer(AbstractBufferedFile):  # type: ignore[misc]
    """A file that appears when it is closed, or in a transaction when that is committed."""

    def __init__(
        self,
        fs: LarderFileSystem,
        name: str,
        mode: str,
        upload: Upload,
        *,
        autocommit: bool,
    ) -> None:
        self._upload = upload
        # Alive until the upload is published or aborted. Also runs when the interpreter exits.
        self._pending = weakref.finalize(self, _abandon, upload, name)
        self._is_abandoned = False
        # A file that is opened by an exception handler is not a victim of that exception.
        self._handled_at_open = sys.exc_info()[1]
        super().__init__(fs, name, "wb", autocommit=autocommit)
        self.mode, self.loc = mode, upload.initial_size

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is None:
            self._close()
        else:
            self.discard()

    def __del__(self) -> None:
        self._dealloc_warn(self)

    def __hash__(self) -> int:
        return id(self)

    def write(self, data: ReadableBuffer) -> int:
        """Appends bytes. After an error, the file can't be published."""
        if self.closed:
            raise ValueError("I/O operation on closed file.")
        view = memoryview(data)
        view = view.cast("B") if view.nbytes and view.c_contiguous else memoryview(view.tobytes())
        if not self._is_abandoned:
            with self._changing() as upload:
                upload.write(view)
        self.loc += len(view)
        return len(view)

    def flush(self, force: bool = False) -> None:
        """Does nothing: parts are sent as they fill, and only `close` publishes them."""

    def close(self) -> None:
        """Publishes the file, unless an exception is ending a `with` block."""
        error = sys.exc_info()[1]
        is_new = error is not None and error is not self._handled_at_open
        if not self.closed and is_new and _is_leaving_with_block():
            _log.warning("/%s was not written: %s ended its block", self.path, type(error).__name__)
            self.discard()
        else:
            self._close()

    def commit(self) -> None:
        """Publishes a closed file of a transaction, unless it was discarded."""
        if not self.closed:
            self.discard()
            raise ValueError(f"/{self.path} is still open; close it before the transaction ends")
        if self._pending.alive:
            with self._changing() as upload:
                upload.publish()
            self._pending.detach()

    def discard(self) -> None:
        """Closes the file without publishing it."""
        self.closed = True
        self._handled_at_open = None
        self._abort()

    def _dealloc_warn(self, source: object) -> None:
        """Abandons the file. The wrappers of `io` call this if they are collected while open."""
        if self.closed or self._is_abandoned:
            return
        self._is_abandoned = True
        self._pending()

    def _abort(self) -> None:
        if self._pending.detach():
            self._upload.abort()

    def _close(self) -> None:
        if self.closed:
            return
        if self._is_abandoned or self._upload.is_inherited:
            self.discard()
            return
        self.closed = True
        self._handled_at_open = None
        with self._changing() as upload:
            upload.finish(is_deferred=not self.autocommit)
        if self.autocommit:
            self.commit()

    @contextmanager
    def _changing(self) -> Iterator[Upload]:
        """Aborts the upload if a step fails, because some of its bytes may be missing."""
        if self._upload.is_inherited:
            raise os_error(errno.EBADF, self.path, "only the process that opened it can write it")
        if not self._pending.alive:
            message = "the upload was aborted by an earlier error or at exit; write the file again"
            raise os_error(errno.EIO, self.path, message)
        try:
            yield self._upload
        except BaseException:
            self._abort()
            raise


class CompressedWriter(io.BufferedIOBase):
    """Closes a writer together with its compressor, which most compressors leave open."""

    def __init__(self, compressor: IO[bytes], writer: Writer) -> None:
        self._compressor, self._writer = compressor, writer

    def __del__(self) -> None:
        self._dealloc_warn(self)
        self.close()

    def writable(self) -> bool:
        """Returns True."""
        return True

    def write(self, data: ReadableBuffer, /) -> int:
        """Compresses and appends bytes."""
        self._compressor.write(data)
        return memoryview(data).nbytes

    def tell(self) -> int:
        """Returns the compressor's position."""
        return self._compressor.tell()

    def close(self) -> None:
        """Ends the compressed stream and closes the file."""
        if self.closed:
            return
        super().close()
        try:
            self._compressor.close()
        except BaseException:
            self._writer.discard()
            raise
        self._writer.close()

    def _dealloc_warn(self, source: object) -> None:
        self._writer._dealloc_warn(source)


def _abandon(upload: Upload, name: str) -> None:
    """Aborts the upload of a file that was neither published nor discarded, and says so."""
    if not upload.is_inherited:
        upload.abort()
        message = f"/{name} was never closed or committed, so it was not written; use `with`"
        warnings.warn(message, RuntimeWarning, stacklevel=1)


def _is_leaving_with_block() -> bool:
    """Returns whether a caller is a `with` statement that passes an exception to `__exit__`.

    `sys.exc_info` alone would also match a deliberate `close` in an `except` clause.
    """
    frame = inspect.currentframe()
    while frame is not None and frame.f_code.co_code[frame.f_lasti] != _WITH_EXCEPT_START:
        frame = frame.f_back
    return frame is not None
