# SPDX-License-Identifier: Apache-2.0
"""Jobs, which run in Larder and outlive the script that starts them."""

import errno
import math
import time
import warnings
from datetime import timedelta
from typing import Any

from ._control import Control
from ._errors import api_error, unreachable
from ._paths import StrPath, absolute

_ACTIVE = ("running", "paused")
_POLL_MIN = 0.02
_POLL_MAX = 1.0


class Job:
    """A job, as `Client.load` and `Client.job` return it. `refresh` updates its attributes."""

    id: str
    """The id that `larder jobs` shows."""
    state: str
    """`running`, `paused`, `stopped`, `done`, `failed`, or `ended` if no more is known."""
    files: int
    """The files processed so far, including those that needed no work and those that failed."""
    files_found: int
    bytes: int
    bytes_found: int
    failed_files: int

    def __init__(self, control: Control, job_id: str, loaded_path: str = "") -> None:
        self.id, self.state = job_id, ""
        self._control, self._loaded_path = control, loaded_path
        self._errors: list[dict[str, str]] = []
        self._uncached_bytes = 0

    def __repr__(self) -> str:
        return f"<larder.Job {self.id}: {self.state}, {self.files} of {self.files_found} files>"

    def refresh(self) -> Job:
        """Fetches the job's progress, and returns the job."""
        if self._control.is_local:
            return self._update(self._control.get("/jobs/follow", {"id": self.id}, self.id))
        for summary in self._control.get("/overview", {"seconds": "10"}, self.id)["jobs"]:
            if summary["id"] == self.id:
                return self._update(summary)
        if not self.state:
            message = "the HTTP API shows no such job; try `larder jobs` on a node"
            raise FileNotFoundError(errno.ENOENT, message, self.id)
        # The overview omits only jobs that have ended and have no unresolved failures.
        if self.state in _ACTIVE:
            self.state = "ended"
        return self

    def wait(self, timeout: float | None = None) -> Job:
        """Waits until the job is done, and returns it.

        Raises `OSError` if it fails or is stopped. Raises `TimeoutError` after `timeout` seconds;
        the job then continues.
        """
        deadline = time.monotonic() + (float("inf") if timeout is None else timeout)
        interval = _POLL_MIN
        while self.refresh().state in _ACTIVE:
            remaining = deadline - time.monotonic()
            if remaining <= 0:
                raise TimeoutError(errno.ETIMEDOUT, f"job {self.id} is still {self.state}")
            time.sleep(min(interval, remaining))
            interval = min(interval * 1.5, _POLL_MAX)
        if error := self._failure():
            raise error
        if self._uncached_bytes:
            message = f"job {self.id} did not cache {self._uncached_bytes} bytes"
            warnings.warn(f"{message}; see `larder rules`", RuntimeWarning, stacklevel=2)
        return self

    def pause(self) -> None:
        """Pauses the job until `resume`."""
        self._order("paused")

    def resume(self) -> None:
        """Continues a paused job."""
        self._order("running")

    def stop(self) -> None:
        """Stops the job."""
        self._order("stopped")

    def _order(self, state: str) -> None:
        self._update(self._control.post("/jobs/order", {"id": self.id, "course": state}, self.id))

    def _update(self, report: dict[str, Any]) -> Job:
        """Takes a full report, or the summary that an overview has."""
        self.state, self._is_complete = report["outcome"], report["state"] == "done"
        self.files_found, self.bytes_found = report["files_found"], report["bytes_found"]
        tally = report.get("tally", report)
        self.failed_files, self.files, self.bytes = (
            tally["failed_files"],
            tally["files"],
            tally["bytes"],
        )
        if tally is not report:
            self.files += tally["same_files"] + self.failed_files - tally["removed_files"]
            self.bytes += tally["same_bytes"] + tally["moving_bytes"] - tally["removed_bytes"]
            self._errors = [report["why"]] if "why" in report else tally.get("faults", [])[:1]
            self._uncached_bytes = tally["not_kept_bytes"]
        return self

    def _failure(self) -> Exception | None:
        """Returns the exception for a job that has ended without success."""
        subject, remedy = self._loaded_path or self.id, f"see `larder jobs {self.id}`"
        if self.state == "stopped":
            return OSError(errno.ECANCELED, f"job {self.id} was stopped", subject)
        is_empty = self._is_complete and not self.failed_files and not self.files_found
        if is_empty and self._loaded_path:
            return FileNotFoundError(errno.ENOENT, "no files found at or under this path", subject)
        if self.state == "failed" and self._errors:
            first = self._errors[0]
            message = f"job {self.id} failed: {first['why']}; {remedy}"
            return api_error(first["kind"], message, first["path"] or subject)
        if self.state == "failed":
            return OSError(errno.EIO, f"job {self.id} failed; {remedy}", subject)
        return None


def start_load(control: Control, path: StrPath, pin: bool | timedelta) -> Job:
    """Starts a job that caches a file or a directory."""
    path = absolute(path)
    choice = {} if pin is False else {"pin_seconds": _pin_seconds(pin)}
    if control.is_local:
        report = control.post("/jobs", {"work": {"load": {"path": path}}, "choice": choice}, path)
    else:
        report = control.post("/load", {"path": path, **choice}, path)
    return Job(control, report["id"], path)._update(report)


def _pin_seconds(pin: bool | timedelta) -> int:
    """Returns the time of a pin as the server takes it, where 0 means that it has no end."""
    if pin is True:
        return 0
    if not isinstance(pin, timedelta) or pin <= timedelta():
        raise ValueError(f"pin must be True, False or a positive timedelta, not {pin!r}")
    return math.ceil(pin.total_seconds())


def free(control: Control, path: StrPath, *, recursive: bool, unpin: bool) -> int:
    """Evicts a file or a directory on all nodes, and returns the number of bytes freed."""
    path = absolute(path)
    reply = control.post("/free", {"path": path, "recursive": recursive, "unpin": unpin}, path)
    if nodes := reply.get("untold"):
        message = f"failed to notify {', '.join(nodes)}, which may still cache the data"
        raise unreachable(f"{message}; call free again when they are back", path)
    return int(reply["bytes"])
