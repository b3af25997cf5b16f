# SPDX-License-Identifier: Apache-2.0
"""Listings. They are never cached here: the node decides how long a listing is fresh."""

from collections.abc import Iterator
from datetime import datetime
from typing import NamedTuple
from urllib.parse import unquote_plus
from xml.etree import ElementTree

from ._errors import unreachable
from ._transport import Request, Transport


class FileInfo(NamedTuple):
    """An entry of a listing. The path of a directory ends with a slash."""

    path: str
    size: int
    etag: str
    modified: datetime | None

    @property
    def is_directory(self) -> bool:
        """Whether the entry is a directory."""
        return self.path.endswith("/")


def list_prefix(
    transport: Transport, mount: str, prefix: str, *, recursive: bool, page_size: int = 1000
) -> Iterator[FileInfo]:
    """Yields the entries whose keys start with `prefix`, including directory markers."""
    query = {"list-type": "2", "prefix": prefix, "encoding-type": "url", "max-keys": str(page_size)}
    if not recursive:
        query["delimiter"] = "/"
    root = f"/{mount}/"
    while True:
        request = Request("GET", f"/{mount}", query, subject=root + prefix)
        page = _fetch(transport, request, "ListBucketResult")
        entries = [
            FileInfo(
                root + unquote_plus(it.findtext("Key", "")),
                int(it.findtext("Size", "0")),
                it.findtext("ETag", "").strip('"'),
                _parse_time(it.findtext("LastModified")),
            )
            for it in page.findall("Contents")
        ]
        for it in page.findall("CommonPrefixes"):
            entries.append(FileInfo(root + unquote_plus(it.findtext("Prefix", "")), 0, "", None))
        yield from sorted(entries, key=lambda entry: entry.path)
        token = page.findtext("NextContinuationToken")
        if not token:
            return
        query["continuation-token"] = token


def list_mounts(transport: Transport) -> list[str]:
    """Returns the names of the mounts and open snapshots that the key may see."""
    document = _fetch(transport, Request("GET", "/"), "ListAllMyBucketsResult")
    buckets = [bucket.findtext("Name", "") for bucket in document.iter("Bucket")]
    return [_user_name(bucket, buckets) for bucket in buckets]


def _user_name(bucket: str, mounts: list[str]) -> str:
    """Returns `lake@v1` for the bucket `lake--v1`. Both names reach the same mount."""
    origin, _, label = bucket.rpartition("--")
    return f"{origin}@{label}" if origin in mounts and label[:1].isalnum() else bucket


def parse_xml(body: bytes) -> ElementTree.Element:
    """Parses a document of the S3 API, and removes the namespace from its tags."""
    document = ElementTree.fromstring(body.lstrip())
    for element in document.iter():
        element.tag = element.tag.rpartition("}")[2]
    return document


def _fetch(transport: Transport, request: Request, tag: str) -> ElementTree.Element:
    try:
        document = parse_xml(transport.send(request).body)
    except ElementTree.ParseError:
        document = None
    if document is None or document.tag != tag:
        message = "the reply is not a listing; use the S3 address that `larder up` prints"
        raise unreachable(message, request.subject or request.path)
    return document


def _parse_time(text: str | None) -> datetime | None:
    return datetime.fromisoformat(text) if text else None
