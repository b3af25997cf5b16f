# SPDX-License-Identifier: Apache-2.0
"""Creates, lists and removes snapshots."""

import errno
import re
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from ._control import Control
from ._errors import api_error, unreachable
from ._paths import StrPath, bucket_of, split, split_directory


@dataclass(frozen=True)
class Snapshot:
    """A snapshot. Its files are read under `path`, such as `/lake@v1/train`."""

    name: str
    path: str
    created: datetime
    files: int
    bytes: int
    unprotected_files: int
    """The files that are lost if they change, because the store keeps no version or copy."""


def create(control: Control, path: StrPath, name: str, *, keep: bool, no_keep: bool) -> Snapshot:
    """Creates a snapshot of a directory and waits for it."""
    mount, prefix = split_directory(path)
    if "@" in mount:
        raise ValueError(f"{mount} is a snapshot; give a directory of a mount")
    if "--" in name or name.startswith("-") or not re.fullmatch(r"[a-z0-9._-]+", name):
        raise ValueError(f"{name!r} is not a snapshot name; use a-z, 0-9, '.', '_' and single '-'")
    request = {"snapshot": f"{mount}--{name}", "path": prefix, "keep": keep, "no_keep": no_keep}
    (info,) = _run(control, {"create": request}, f"/{mount}@{name}/{prefix}")
    return _snapshot(mount, info)


def list_all(control: Control, path: StrPath) -> list[Snapshot]:
    """Returns the snapshots of a mount."""
    mount = split(path)[0]
    if control.is_local:
        infos = _run(control, {"list": mount}, f"/{mount}")
    else:
        infos = control.get("/snapshots", {"path": f"/{mount}/"}, f"/{mount}")
    return [_snapshot(mount, info) for info in infos]


def remove(control: Control, path: StrPath) -> None:
    """Removes a snapshot, given as `/MOUNT@NAME` or by its `path`."""
    mount, key = split(path)
    if "@" not in mount:
        raise ValueError(f"{mount!r} is not a snapshot; use /MOUNT@NAME")
    if key:
        (info,) = _run(control, {"show": bucket_of(mount)}, f"/{mount}")
        if key.rstrip("/") != info["path"].rstrip("/"):
            raise ValueError(f"a part of a snapshot can't be removed; to remove all, use /{mount}")
    _run(control, {"remove": bucket_of(mount)}, f"/{mount}")


def _run(control: Control, request: dict[str, Any], subject: str) -> list[dict[str, Any]]:
    """Runs an operation on the control socket, and returns the snapshots that it describes."""
    if not control.is_local:
        message = (
            "snapshots are created and removed through the control socket; run this on a node, "
            "as Larder's user, with Client(state=...) and no other keys"
        )
        raise PermissionError(errno.EACCES, message, subject)
    is_query = "list" in request or "show" in request
    lines = control.post_for_lines("/snapshots", request, subject, idempotent=is_query)
    events = [line for line in lines if isinstance(line, dict)]
    if not events or "end" not in events[-1]:
        raise unreachable("Larder shut down before it finished; see `larder jobs`", subject)
    if failure := events[-1]["end"]:
        raise api_error(failure[0], failure[1], subject)
    findings = [event["finding"] for event in events if "finding" in event]
    if findings and "create" in request:
        first = findings[0]
        message = (
            f"the snapshot was created, but {len(findings)} of the files changed meanwhile or "
            f"were left out, such as {first['path']} ({first['what']}); create another one"
        )
        raise OSError(errno.ESTALE, message, subject)
    return [event["snapshot"] for event in events if "snapshot" in event]


def _snapshot(mount: str, info: dict[str, Any]) -> Snapshot:
    return Snapshot(
        name=info["name"],
        path=f"/{mount}@{info['name']}/{info['path']}".rstrip("/"),
        created=datetime.fromtimestamp(info["created"] / 1000, UTC),
        files=info["files"],
        bytes=info["bytes"],
        unprotected_files=info["unprotected_files"],
    )
