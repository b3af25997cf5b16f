# SPDX-License-Identifier: Apache-2.0
"""The state directory of a Larder on this machine: its keys and its control socket."""

import configparser
import contextlib
import errno
import json
import os
import socket
import tomllib
from dataclasses import dataclass, replace
from pathlib import Path

from ._connections import Endpoint
from ._errors import unreachable
from ._paths import StrPath
from ._signing import Credentials
from ._transport import Request, Transport

_SERVICE_STATE = Path("/var/lib/larder")
_SYSTEM_MOUNTS = Path("/var/lib/larder-mounts")
_LOOPBACK_OF = {"0.0.0.0": "127.0.0.1", "::": "::1"}


@dataclass(frozen=True)
class StateDirectory:
    """A state directory, which need not exist."""

    path: Path

    @classmethod
    def find(cls, argument: StrPath | None) -> StateDirectory:
        """Returns the directory of the argument, or else the one that `larder` would use."""
        if named := argument or os.environ.get("LARDER_STATE") or _configured_state():
            path = Path(named).expanduser().absolute()
            return cls(_standalone_state(path) or path)
        main = _of_this_machine(_user_directory("XDG_STATE_HOME", ".local/state"))
        if not os.path.exists(main) and os.path.exists(_SERVICE_STATE):
            main = _SERVICE_STATE
        if _has_socket(main):
            return cls(main)
        mounts = _standalone_mounts()
        here = (state for point, state in mounts.items() if Path.cwd().is_relative_to(point))
        only = next(iter(mounts.values())) if len(mounts) == 1 else main
        return cls(next(here, only))

    @property
    def socket(self) -> Endpoint:
        """The control socket."""
        return Endpoint("unix", str(self.path / "larder.sock"))

    def credentials(self, *, for_any_node: bool) -> Credentials | None:
        """Returns this node's keys. With `for_any_node`, prefers those of its cluster."""
        names = ["cluster-credentials", "credentials"] if for_any_node else ["credentials"]
        for path in (self.path / name for name in names):
            parser = configparser.ConfigParser(interpolation=None)
            try:
                # This skips a file that is missing or belongs to another user.
                if parser.read(path, encoding="utf-8-sig"):
                    keys = parser["default"]
                    access, secret = keys["aws_access_key_id"], keys["aws_secret_access_key"]
                    return Credentials(access, secret, keys.get("aws_session_token") or None)
            except (configparser.Error, KeyError, UnicodeError):
                # The parser's message would quote the secret.
                raise ValueError(
                    f"{path} has no valid [default] profile; pass access_key and secret_key"
                ) from None
        return None

    def locate(self, timeout: float) -> Endpoint:
        """Asks the running node for its S3 endpoint."""
        remedy = "or set LARDER_ENDPOINT, LARDER_ACCESS_KEY and LARDER_SECRET_KEY"
        if os.path.isdir(self.path) and not os.access(self.path, os.X_OK):
            message = (
                f"Larder's state directory belongs to another user; run as that user, {remedy}"
            )
            raise PermissionError(errno.EACCES, message, str(self.path))
        if not _has_socket(self.path):
            message = (
                "no Larder is running with this state directory; start `larder up`, "
                f"name its state directory in LARDER_STATE, {remedy}"
            )
            raise unreachable(message, str(self.path))
        transport = Transport([self.socket], None, timeout=timeout, service="larder")
        status = json.loads(
            transport.send(Request("GET", "/v1/status", subject=str(self.path))).body
        )
        addresses = {face["face"]: face["address"] for face in status["faces"]}
        endpoint = Endpoint.parse(addresses["s3"])
        return replace(endpoint, host=_LOOPBACK_OF.get(endpoint.host, endpoint.host))


def _has_socket(state: Path) -> bool:
    """The keeper's socket stays while a node restarts."""
    return any(os.path.exists(state / name) for name in ("larder.sock", "keeper.sock"))


def _of_this_machine(usual: Path) -> Path:
    """In a shared home, each machine but the first has a directory with its name."""
    own = usual.with_name(f"{usual.name}-{os.uname().nodename.replace('/', '_')}")
    return own if os.path.exists(own) else usual


def _standalone_mounts() -> dict[Path, Path]:
    """Returns the state directories of this user's `larder mount` and fstab, by mount point."""
    in_home = _user_directory("XDG_STATE_HOME", ".local/state").with_name("larder.mounts")
    parents = [_of_this_machine(in_home), *([_SYSTEM_MOUNTS] if os.geteuid() == 0 else [])]
    found: dict[Path, Path] = {}
    for state in (it for parent in parents for it in parent.glob("*")):
        with contextlib.suppress(OSError, ValueError, KeyError):
            if not _is_kept(state):
                continue
            flags = json.loads((state / "settings.json").read_bytes())["flags"]
            points = (it.removeprefix("--fuse=") for it in flags if it.startswith("--fuse="))
            found |= {Path(point): state for point in points}
    return found


def _standalone_state(directory: Path) -> Path | None:
    """Returns the state directory of the mount on `directory`, which is not accessed."""
    return _standalone_mounts().get(directory.parent.resolve() / directory.name)


def _is_kept(state: Path) -> bool:
    """Returns whether a keeper holds the node. A socket alone may be left from the last boot."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK) as probe:
        return probe.connect_ex(str(state / "keeper.sock")) in (0, errno.EAGAIN)


def _user_directory(variable: str, default: str) -> Path:
    parent = os.environ.get(variable, "")
    return Path(parent if os.path.isabs(parent) else os.path.expanduser(f"~/{default}"), "larder")


def _configured_state() -> Path | None:
    """Returns the setting `state` of the configuration file."""
    default = _user_directory("XDG_CONFIG_HOME", ".config") / "larder.toml"
    file = Path(os.environ.get("LARDER_CONFIG") or default)
    try:
        state = tomllib.loads(file.read_text(encoding="utf-8")).get("state")
    except (OSError, ValueError):
        return None
    if not isinstance(state, str):
        return None
    literal = file.parent / os.path.expanduser(state)
    expanded = file.parent / os.path.expanduser(os.path.expandvars(state))
    return literal if os.path.exists(literal) else expanded
