# SPDX-License-Identifier: Apache-2.0
"""Runs a command through the CLI, or through the control socket, which saves a process."""

import http.client
import json
import shlex
import socket

from .places import TIMEOUT_S


class Driver:
    """Uses the mounts whose names end with the number of its lane."""

    def __init__(self, larder, root, lane):
        self.larder, self.root, self.lane = larder, root, lane

    def run(self, command):
        """Returns the exit code and the messages."""
        if command.by_cli:
            done = self.larder.cli(*self.arguments(command), check=False)
            return done.returncode, done.stdout + done.stderr
        if command.verb == "snapshot":
            snapshot = f"{self.mount(command.source)}--{command.snapshot}"
            path = command.source.key.partition("/")[2]
            return self.snapshots({"create": {"snapshot": snapshot, "path": path, "keep": True}})
        return self.job(command)

    def remove_snapshot(self, name, place):
        return self.snapshots({"remove": f"{self.mount(place)}--{name}"})

    def describe(self, command):
        line = shlex.join(["larder", *self.arguments(command)])
        return line if command.by_cli else f"{line}  # by the control socket"

    def mount(self, place):
        return f"{place.store}{'-alias' * place.is_alias}{self.lane}"

    def path(self, place):
        if place.is_local:
            return f"file://{self.root}{place.key}"
        return f"/{self.mount(place)}/{place.key.partition('/')[2]}"

    def arguments(self, command):
        if command.verb == "snapshot":
            mount, path = self.mount(command.source), command.source.key.partition("/")[2]
            return ["snapshot", "create", mount, command.snapshot, path, "--keep"]
        if command.verb == "restore":
            snapshot = f"{self.mount(command.destination)}@{command.snapshot}"
            flags = ["--delete"] * command.delete + ["--yes"] * (not command.dry_run)
            # Snapshots cover a whole tree, `STORE/HISTORY/TREE/`.
            key = command.destination.key
            path = [key.partition("/")[2]] * (key.count("/") > 3)
            return ["snapshot", "restore", snapshot, *path, *flags]
        options = [
            ("recursive", command.verb != "sync"), ("delete", command.delete),
            ("max-delete", command.max_delete), ("links", command.links),
            ("checksum", command.checksum), ("dry-run", command.dry_run),
            ("backup-dir", command.backup and self.path(command.backup)),
            ("min-size", command.min_size), ("max-size", command.max_size),
            *(("include", it) for it in command.include),
            *(("exclude", it) for it in command.exclude),
        ]
        flags = [f"--{name}" if it is True else f"--{name}={it}" for name, it in options if it]
        paths = [self.path(it) for it in (command.source, command.destination) if it]
        # With a final slash, `cp` and `mv` would copy into a directory of the source's name.
        return [command.verb, *flags, *(it.removesuffix("/") for it in paths)]

    def job_body(self, command):
        limit = command.max_delete or "50%"
        choice = {
            "include": command.include, "exclude": command.exclude, "links": command.links,
            "min_size": command.min_size, "max_size": command.max_size,
            "is_dry_run": command.dry_run, "same_by": command.checksum and "checksum",
            "backup_dir": command.backup and self.path(command.backup),
        }
        choice = {name: value for name, value in choice.items() if value}
        if command.verb == "rm":
            return {"work": {"remove": {"path": self.path(command.source)}}, "choice": choice}
        copy = {
            "from": self.path(command.source), "to": self.path(command.destination),
            "moves": command.verb == "mv", "by_date": command.verb == "sync",
        }
        if limit.endswith("files"):
            copy["removes_extra"], choice["max_delete_files"] = 100, int(limit[:-5])
        elif command.delete:
            copy["removes_extra"] = int(limit.removesuffix("%"))
        return {"work": {"copy": copy}, "choice": choice}

    def job(self, command):
        status, lines = self.request("POST", "/v1/jobs", self.job_body(command))
        if status < 300:
            status, lines = self.request("GET", f"/v1/jobs/follow?id={lines[0]['id']}")
        if status >= 300:
            return exit_code(lines[0]["kind"]), lines[0]["message"]
        report, tally = lines[-1], lines[-1]["tally"]
        assert report["state"] not in ("running", "paused"), report
        faults = [*tally.get("faults", []), *filter(None, [report.get("why")])]
        messages = "\n".join(f"{it['path']}: {it['why']}" for it in faults)
        if tally["failed_files"]:
            return 1, messages
        if report.get("why"):
            return exit_code(report["why"]["kind"]), messages
        return int(report["state"] != "done"), messages

    def snapshots(self, order):
        status, lines = self.request("POST", "/v1/snapshots", order)
        has_findings = any("finding" in it for it in lines)
        return int(status >= 300 or has_findings or lines[-1] != {"end": None}), str(lines)

    def request(self, method, path, body=None):
        connection = http.client.HTTPConnection("larder")
        connection.sock = socket.socket(socket.AF_UNIX)
        try:
            connection.sock.settimeout(TIMEOUT_S)
            connection.sock.connect(str(self.larder.state / "larder.sock"))
            headers = {"Content-Type": "application/json"}
            connection.request(method, path, body and json.dumps(body).encode(), headers)
            reply = connection.getresponse()
            return reply.status, [json.loads(it) for it in reply.read().splitlines()]
        finally:
            connection.close()


def exit_code(kind):
    return {"Invalid": 2, "NotFound": 3}.get(kind, 1)
