# SPDX-License-Identifier: Apache-2.0
"""The S3 requests behind the fsspec file system, each on one object or one multipart upload.

Names have fsspec's form, `MOUNT/KEY`, without a leading slash.
"""

import base64
import errno
import hashlib
import os
import re
import stat
from collections.abc import Callable, Mapping, Sequence
from email.utils import parsedate_to_datetime
from http.client import HTTPMessage
from typing import Any, NamedTuple
from urllib.parse import quote
from xml.etree.ElementTree import Element, ParseError
from xml.sax.saxutils import escape

from ._errors import code_of, s3_error
from ._listing import parse_xml
from ._paths import bucket_of, split
from ._transport import Reply, Request, Response, Transport

Headers = Mapping[str, str]

# The condition of a write that must not replace a file.
IF_ABSENT: Headers = {"if-none-match": "*"}
DELETE_KEYS_MAX = 1000

_CHUNK = 1 << 20
_STORE_ATTRIBUTES = {
    "x-amz-tagging-count": "tags",
    "x-amz-server-side-encryption-aws-kms-key-id": "encryption",
    "x-amz-object-lock-mode": "object lock",
    "x-amz-object-lock-legal-hold": "legal hold",
    "x-amz-storage-class": "storage class",
    "x-amz-website-redirect-location": "website redirect",
}
# The ETag of a local file: its mtime, length, inode and optional ctime.
_FINGERPRINT = re.compile('"?[0-9a-f]+(-[0-9a-f]+){2,3}"?')
_CONTENT_HEADERS = (
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-type",
    "expires",
    "x-amz-meta-",
)
# XML either can't carry these characters, or parsers normalize them.
_NOT_IN_XML = re.compile("[\x00-\x1f\x7f-\x9f\ufffe\uffff]")
# An error inside a successful reply has no status of its own.
_STATUS_OF_CODE = {
    "AccessDenied": 403,
    "NoSuchKey": 404,
    "NoSuchUpload": 404,
    "PreconditionFailed": 412,
    "NotImplemented": 501,
    "ServiceUnavailable": 503,
}


class Entry(NamedTuple):
    """A file or a directory. The size is None for a name that has not been looked up."""

    name: str
    is_directory: bool = False
    size: int | None = None
    etag: str = ""
    mtime: float | None = None

    @classmethod
    def directory(cls, name: str) -> Entry:
        """Returns a directory of which only the name is known."""
        return cls(name, True, 0)

    @classmethod
    def from_info(cls, info: Mapping[str, Any]) -> Entry:
        """The inverse of `info`."""
        version = info.get("ETag", "").strip('"'), info.get("mtime")
        return cls(info["name"], info["type"] == "directory", info["size"], *version)

    @property
    def object_name(self) -> str:
        """The name of the file's object, or of the directory's marker."""
        return self.name + "/" if self.is_directory else self.name

    def info(self) -> dict[str, Any]:
        """Returns the entry as fsspec describes it."""
        if self.is_directory:
            return {"name": self.name, "size": 0, "type": "directory"}
        version = {"ETag": f'"{self.etag}"', "mtime": self.mtime}
        return {"name": self.name, "size": self.size, "type": "file", **version}


def os_error(number: int, name: str, message: str = "") -> OSError:
    """Returns the built-in exception for an error number."""
    return OSError(number, message or os.strerror(number), f"/{name}")


def if_unchanged(entry: Entry) -> Headers:
    """Returns the condition that a file still has the version in `entry`."""
    return {"if-match": f'"{entry.etag}"'}


def head(transport: Transport, name: str) -> tuple[Entry, Headers]:
    """Returns a file, and the headers that a copy of it must keep."""
    headers = transport.send(Request("HEAD", f"/{name}")).headers
    names = (it.lower() for it in headers if it.lower().startswith(_CONTENT_HEADERS))
    kept = {it: headers[it] for it in names}
    return _entry_of(name, headers), kept


def store_attributes(transport: Transport, name: str) -> set[str]:
    """Returns the kinds of attribute that a file has, of those that a copy may silently lack."""
    headers = transport.send(Request("HEAD", f"/{name}")).headers
    present = {it.lower() for it in headers if headers[it] not in ("0", "OFF", "STANDARD")}
    kinds = {kind for header, kind in _STORE_ATTRIBUTES.items() if header in present}
    # A directory store keeps the metadata of a link, but in a regular file.
    is_link = _is_link_mode(headers.get("x-amz-meta-mode", ""))
    if is_link and not is_in_directory_store(_entry_of(name, headers)):
        kinds.add("type (symbolic link)")
    return kinds


def is_in_directory_store(file: Entry) -> bool:
    """Returns whether a file is in a `file://` mount, as its ETag shows."""
    return _FINGERPRINT.fullmatch(file.etag or "") is not None


def _is_link_mode(mode: str) -> bool:
    """Tools write a mode in octal or in decimal."""
    if re.fullmatch("0*12[0-7]{4}", mode):
        return True
    return re.fullmatch("[0-9]{5}", mode) is not None and stat.S_ISLNK(int(mode) & 0xFFFF)


def read(transport: Transport, name: str, start: int, end: int | None) -> bytes:
    """Reads from the current version of a file. The range may reach past its end."""
    span = {"range": f"bytes={start}-{'' if end is None else end - 1}"} if start or end else {}
    try:
        return transport.send(Request("GET", f"/{name}", headers=span)).body
    except OSError as error:
        if code_of(error) != "InvalidRange":
            raise
        return b""


def read_start(transport: Transport, name: str, length: int) -> tuple[Entry, bytes]:
    """Returns the current version of a file with its first bytes, usually in one request."""
    try:
        reply = transport.send(Request("GET", f"/{name}", headers=_range(0, length)))
    except OSError as error:
        if code_of(error) != "InvalidRange":
            raise
        # An empty file has no first byte.
        return head(transport, name)[0], b""
    return _entry_of(name, reply.headers), reply.body


def read_range(transport: Transport, file: Entry, start: int, end: int) -> bytes:
    """Reads from one version of a file. The range must be inside it, and not empty."""
    request = Request("GET", f"/{file.name}", headers={**_range(start, end), **if_unchanged(file)})
    try:
        return transport.send(request).body
    except OSError as error:
        raise _explain_stale(error, file.name) from None


def download(
    transport: Transport,
    name: str,
    begin: Callable[[Entry], object],
    write: Callable[[bytes], object],
) -> None:
    """Streams one version of a file. `begin` is called once, before the first `write`."""
    file: Entry | None = None
    received = 0
    retry = transport.retry()

    def request() -> Request:
        if file is None:
            return Request("GET", f"/{name}")
        rest = {"range": f"bytes={received}-"} if received else {}
        return Request("GET", f"/{name}", headers={**rest, **if_unchanged(file)})

    def receive(response: Response) -> None:
        nonlocal file, received
        if file is None:
            file = _entry_of(name, response.headers)
            begin(file)
        while chunk := response.read(_CHUNK):
            write(chunk)
            received += len(chunk)
            retry.progressed()

    try:
        transport.stream(request, receive, retry)
    except OSError as error:
        raise (error if file is None else _explain_stale(error, name)) from None


def put(
    transport: Transport, name: str, body: bytes | bytearray, headers: Headers, condition: Headers
) -> None:
    """Writes a file with one request."""
    request = Request("PUT", f"/{name}", {}, {**headers, **condition}, body, not condition)
    _send_conditional(transport, request, condition)


def put_marker(transport: Transport, directory: str, condition: Headers | None = None) -> None:
    """Writes the empty object that keeps a directory in the store, as the FUSE mount does."""
    headers = {"content-type": "application/x-directory"}
    put(transport, f"{directory}/", b"", headers, condition or {})


def copy(transport: Transport, source: Entry, target: str) -> None:
    """Copies a file on the server: the version with its ETag, if `source` has one."""
    request = Request("PUT", f"/{target}", headers=_copy_source(source))
    _send_copy(transport, request, source)


def delete(transport: Transport, name: str, condition: Headers | None = None) -> None:
    """Deletes one object, which may be missing."""
    transport.send(Request("DELETE", f"/{name}", headers=condition or {}))


def delete_many(transport: Transport, names: Sequence[str]) -> dict[str, Exception]:
    """Deletes up to `DELETE_KEYS_MAX` objects of one mount, and returns the failures by name."""
    failures: dict[str, Exception] = {}
    in_bulk = [name for name in names if len(names) > 1 and not _NOT_IN_XML.search(name)]
    for name in set(names).difference(in_bulk):
        try:
            delete(transport, name)
        except (OSError, ValueError) as error:
            failures[name] = error
    if not in_bulk:
        return failures
    mount = split(in_bulk[0])[0]
    keys = "".join(f"<Object><Key>{escape(split(name)[1])}</Key></Object>" for name in in_bulk)
    body = f"<Delete><Quiet>true</Quiet>{keys}</Delete>".encode()
    digest = base64.b64encode(hashlib.md5(body, usedforsecurity=False).digest()).decode()
    request = Request("POST", f"/{mount}", {"delete": ""}, {"content-md5": digest}, body)
    try:
        reply = transport.send(request)
        # Some stores send no document if nothing failed.
        refused = _document(reply, mount).findall("Error") if reply.body.strip() else []
    except (OSError, ValueError) as error:
        return failures | dict.fromkeys(in_bulk, error)
    for element in refused:
        name = f"{mount}/{element.findtext('Key', '')}"
        failures[name] = _error_of(element, name)
    return failures


class MultipartUpload:
    """An upload at the server. Its parts are numbered from 1, and may be sent by any thread."""

    def __init__(self, transport: Transport, name: str, headers: Headers) -> None:
        self._transport, self._name = transport, name
        request = Request("POST", f"/{name}", {"uploads": ""}, headers)
        upload_id = _document(transport.send(request), name).findtext("UploadId", "")
        self._query = {"uploadId": upload_id}

    def put_part(self, number: int, body: bytearray) -> str:
        """Sends a part and returns its ETag."""
        query = {**self._query, "partNumber": str(number)}
        reply = self._transport.send(Request("PUT", f"/{self._name}", query, body=body))
        return reply.headers.get("etag", "")

    def copy_part(self, number: int, source: Entry, start: int, end: int) -> str:
        """Copies a range of one version of a file on the server, and returns the part's ETag."""
        query = {**self._query, "partNumber": str(number)}
        headers = {**_copy_source(source), "x-amz-copy-source-range": f"bytes={start}-{end - 1}"}
        request = Request("PUT", f"/{self._name}", query, headers)
        return _send_copy(self._transport, request, source).findtext("ETag", "")

    def complete(self, etags: Sequence[str], condition: Headers) -> None:
        """Publishes the file."""
        parts = "".join(
            f"<Part><PartNumber>{number}</PartNumber><ETag>{escape(etag)}</ETag></Part>"
            for number, etag in enumerate(etags, 1)
        )
        body = f"<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>".encode()
        request = Request("POST", f"/{self._name}", self._query, condition, body, idempotent=False)
        _send_conditional(self._transport, request, condition)

    def abort(self) -> None:
        """Removes the upload and its parts."""
        try:
            self._transport.send(Request("DELETE", f"/{self._name}", self._query))
        except FileNotFoundError:
            pass


def _range(start: int, end: int) -> Headers:
    return {"range": f"bytes={start}-{end - 1}"}


def _entry_of(name: str, headers: HTTPMessage) -> Entry:
    size = headers.get("content-range", "").rpartition("/")[2] or headers.get("content-length", "0")
    modified = headers.get("last-modified")
    mtime = parsedate_to_datetime(modified).timestamp() if modified else None
    return Entry(name, False, int(size), headers.get("etag", "").strip('"'), mtime)


def _explain_stale(error: OSError, name: str) -> OSError:
    if code_of(error) not in ("PreconditionFailed", "NoSuchKey", "InvalidRange"):
        return error
    message = "the file was replaced or removed after it was opened; open it again"
    return os_error(errno.ESTALE, name, message)


def _copy_source(source: Entry) -> Headers:
    mount, key = split(source.object_name)
    condition = {"x-amz-copy-source-if-match": f'"{source.etag}"'} if source.etag else {}
    return {"x-amz-copy-source": quote(f"{bucket_of(mount)}/{key}"), **condition}


def _send_copy(transport: Transport, request: Request, source: Entry) -> Element:
    try:
        return _document(transport.send(request), request.path[1:])
    except OSError as error:
        if code_of(error) == "PreconditionFailed":
            message = "the file changed while it was being copied; try again"
            raise os_error(errno.ESTALE, source.name, message) from None
        if code_of(error) == "NoSuchKey":
            raise os_error(errno.ENOENT, source.name) from None
        raise


def _send_conditional(transport: Transport, request: Request, condition: Headers) -> None:
    name = request.path[1:]
    try:
        reply = transport.send(request)
        if request.method == "POST":
            _document(reply, name)
    except OSError as error:
        conflicts = ("PreconditionFailed", "ConditionalRequestConflict", "NoSuchKey")
        if not condition or code_of(error) not in conflicts:
            raise
        if condition == IF_ABSENT:
            raise os_error(errno.EEXIST, name) from None
        message = "another writer changed the file, so nothing was appended; open it again"
        raise os_error(errno.ESTALE, name, message) from None


def _document(reply: Reply, name: str) -> Element:
    """Parses a reply. A slow operation sends the status 200 first, and may still fail."""
    try:
        document = parse_xml(reply.body)
    except ParseError:
        message = "the reply is incomplete; check whether the change was made"
        raise os_error(errno.EIO, name, message) from None
    if document.tag == "Error":
        raise _error_of(document, name)
    return document


def _error_of(element: Element, name: str) -> Exception:
    code = element.findtext("Code", "")
    return s3_error(
        _STATUS_OF_CODE.get(code, 500), code, element.findtext("Message", ""), f"/{name}"
    )
