# SPDX-License-Identifier: Apache-2.0
"""Starts and stops the demo's servers.

Each has a PID file that also holds the start time of its process. Together they identify the
process, so the next run stops exactly what a killed run left behind and nothing else.
"""

import json
import os
import signal
import socket
import subprocess
import time
import urllib.error
import urllib.request
from pathlib import Path

READY_SECONDS = 60
STOP_SECONDS = 15


class Broken(Exception):
    """A server did not start or is not responding; the message is shown to the user."""


def born(pid: int) -> str | None:
    """The start time of a process in clock ticks; None when there is no such process."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except OSError:
        return None
    return None if fields[0] == "Z" else fields[19]


class Server:
    """One process with its log and its PID file in `room`."""

    def __init__(self, room: Path, name: str):
        self.name, self.process = name, None
        self.pid_file, self.log = room / f"{name}.pid", room / f"{name}.log"

    def start(self, command: list, *addresses: str, environment: dict | None = None) -> None:
        """Starts the server if `addresses` are free, so no other process is mistaken for it."""
        self.stop()
        for address in addresses:
            host, _, port = address.rpartition(":")
            with socket.socket() as probe:
                if probe.connect_ex((host, int(port))) == 0:
                    raise Broken(f"cannot start the {self.name}: {address} is already in use")
        with self.log.open("wb") as log:
            # A separate session: Ctrl-C reaches only the demo, which stops the servers in order.
            self.process = subprocess.Popen(
                [str(word) for word in command],
                stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True,
                env={**os.environ, **(environment or {})},
            )
        self.pid_file.write_text(f"{self.process.pid} {born(self.process.pid)}\n")

    def wait_until(self, url: str) -> None:
        """Waits until `url` returns 200."""
        end = time.monotonic() + READY_SECONDS
        while time.monotonic() < end:
            if self.process.poll() is not None:
                raise Broken(f"{self.name} exited during startup: {self.last_words()}")
            try:
                with urllib.request.urlopen(url, timeout=2):
                    return
            except (urllib.error.URLError, OSError):
                time.sleep(0.1)
        raise Broken(f"{self.name} is not ready after {READY_SECONDS} s; see {self.log}")

    def last_words(self) -> str:
        lines = self.log.read_text(errors="replace").strip().splitlines()
        return lines[-1] if lines else f"it said nothing; see {self.log}"

    def stop(self) -> None:
        """Stops the process in the PID file: SIGTERM, a bounded wait, SIGKILL."""
        try:
            pid, start = self.pid_file.read_text().split()
        except (OSError, ValueError):
            return
        for signal_number in (signal.SIGTERM, signal.SIGKILL):
            end = time.monotonic() + STOP_SECONDS
            if born(int(pid)) == start:
                os.kill(int(pid), signal_number)
            while born(int(pid)) == start and time.monotonic() < end:
                if self.process is not None:
                    self.process.poll()
                time.sleep(0.05)
        self.pid_file.unlink(missing_ok=True)


class Counter:
    """The control port of the store proxy."""

    def __init__(self, address: str):
        self.url = f"http://{address}"

    def limit_streams(self, bytes_per_second: int) -> None:
        """Limits the rate of each download."""
        rule = {"match": {"method": "GET"}, "action": {"slow": {"bytes_per_s": bytes_per_second}}}
        request = urllib.request.Request(f"{self.url}/faults", json.dumps([rule]).encode())
        urllib.request.urlopen(request, timeout=10).close()

    def reset(self) -> None:
        request = urllib.request.Request(f"{self.url}/reset", data=b"", method="POST")
        urllib.request.urlopen(request, timeout=10).close()

    def requests(self) -> int:
        """Returns the number of requests since the last reset."""
        with urllib.request.urlopen(f"{self.url}/stats", timeout=10) as reply:
            return json.load(reply)["requests"]
