# SPDX-License-Identifier: Apache-2.0
"""HTTP connections to nodes: one exchange at a time, and a pool of idle connections.

The pool has no lock, because `fork` could copy one while another thread holds it. It relies on
the atomic operations of `list` and `dict`. Proxy variables are ignored.
"""

import contextlib
import encodings.idna  # noqa: F401  (`socket` would import it later, when a thread may be forking)
import http.client
import os
import selectors
import socket
import ssl
import threading
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from urllib.parse import urlsplit

Body = bytes | bytearray | memoryview

CONNECT_TIMEOUT = 3.0
_SILENCE_SECONDS = 2.0
_IDLE_MAX = 32
# A socket's timeout covers a whole `sendall`, so large bodies are sent in pieces.
_SEND_MAX = 1 << 20
_NETWORK_ERRORS = (OSError, http.client.HTTPException)

# OpenSSL holds locks of its own while it loads certificates, so `fork` waits until that is done.
_LOADING_CERTIFICATES = threading.Lock()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=_LOADING_CERTIFICATES.acquire,
        after_in_parent=_LOADING_CERTIFICATES.release,
        after_in_child=_LOADING_CERTIFICATES.release,
    )


class NetworkError(Exception):
    """An exchange broke off. Unlike an `OSError`, this is never the server's answer."""

    def __init__(self, cause: BaseException, *, was_sent: bool = True) -> None:
        super().__init__(str(cause) or type(cause).__name__)
        self.cause = cause
        self.was_sent = was_sent


@dataclass(frozen=True)
class Endpoint:
    """The address of a listener. With the scheme `unix`, `host` is the path of a socket."""

    scheme: str
    host: str
    port: int = 0

    @classmethod
    def parse(cls, text: str) -> Endpoint:
        """Parses `http://HOST:PORT`, `https://HOST:PORT` or `HOST:PORT`."""
        if "@" in text:
            raise ValueError("an endpoint can't contain keys; use access_key and secret_key")
        text = text.strip()
        with contextlib.suppress(ValueError):
            url = urlsplit(text if "://" in text else f"http://{text}")
            default_port = {"http": 80, "https": 443}.get(url.scheme)
            is_bare = url.path in ("", "/") and not url.query and not url.fragment
            if default_port and url.hostname and is_bare and " " not in text:
                host = url.hostname.encode("idna").decode()
                return cls(url.scheme, host, url.port or default_port)
        raise ValueError(f"{text!r} is not an endpoint; use a URL such as http://127.0.0.1:9710")

    @property
    def authority(self) -> str:
        """The value of the `Host` header."""
        if self.scheme == "unix":
            return "localhost"
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    def __str__(self) -> str:
        return self.host if self.scheme == "unix" else f"{self.scheme}://{self.authority}"


class Response:
    """A response whose body is still to be read. A truncated body raises `NetworkError`."""

    def __init__(self, raw: http.client.HTTPResponse) -> None:
        self._raw = raw
        self.status = raw.status
        self.headers = raw.headers

    def read(self, size: int | None = None) -> bytes:
        """Returns up to `size` bytes, or all that remain. Returns none at the end."""
        try:
            data = self._raw.read(size)
        except _NETWORK_ERRORS as error:
            raise NetworkError(error) from None
        if not data and size != 0:
            self._check_complete()
        return data

    def readinto(self, buffer: memoryview) -> int:
        """Fills `buffer` as far as the body reaches, and returns the number of bytes."""
        try:
            count = self._raw.readinto(buffer)
        except _NETWORK_ERRORS as error:
            raise NetworkError(error) from None
        if not count and len(buffer):
            self._check_complete()
        return count

    def fill(self, buffer: memoryview) -> None:
        """Fills all of `buffer`."""
        count = self.readinto(buffer)
        while count < len(buffer):
            if not (more := self.readinto(buffer[count:])):
                raise NetworkError(EOFError("the reply ended early"))
            count += more

    def readline(self) -> bytes:
        """Returns the next line, which is empty at the end."""
        try:
            return self._raw.readline()
        except _NETWORK_ERRORS as error:
            raise NetworkError(error) from None

    def _check_complete(self) -> None:
        if self._raw.length:
            raise NetworkError(EOFError("the connection closed before the end of the reply"))


class Connection:
    """A connection that belongs to one thread until it is returned to the pool."""

    def __init__(self, endpoint: Endpoint, connected: socket.socket) -> None:
        self.endpoint = endpoint
        self._socket = connected
        self._http = http.client.HTTPConnection("localhost")
        self._http.sock = connected
        self._http.auto_open = 0
        self._raw: http.client.HTTPResponse | None = None

    def exchange(
        self,
        method: str,
        target: str,
        headers: Mapping[str, str],
        body: Body,
        timeout: float,
        on_silence: Callable[[], None] | None,
    ) -> Response:
        """Sends a request and receives the head of its response.

        If that takes some seconds, calls `on_silence`, which may raise an error.
        """
        self._http.putrequest(method, target, skip_host=True, skip_accept_encoding=True)
        for name, value in headers.items():
            self._http.putheader(name, value.encode())
        try:
            self._socket.settimeout(timeout)
            # A server that rejects a request may answer and close before it has read the body.
            with contextlib.suppress(BrokenPipeError, ConnectionResetError, ssl.SSLEOFError):
                self._http.endheaders()
                view = memoryview(body)
                for start in range(0, len(view), _SEND_MAX):
                    self._socket.sendall(view[start : start + _SEND_MAX])
            if on_silence is not None and self._is_silent():
                on_silence()
            self._raw = self._http.getresponse()
        except _NETWORK_ERRORS as error:
            raise NetworkError(error) from None
        # `http.client` takes a head that was cut off for that of an empty reply.
        if self._raw.length is None and not self._raw.chunked:
            raise NetworkError(EOFError("the reply has no length"))
        return Response(self._raw)

    def _is_silent(self) -> bool:
        with selectors.DefaultSelector() as selector:
            selector.register(self._socket, selectors.EVENT_READ)
            return not selector.select(_SILENCE_SECONDS)

    def finish(self) -> bool:
        """Ends the exchange, and returns whether the connection can carry another."""
        raw = self._raw
        if raw is None or raw.will_close or not (raw.isclosed() or raw.length == 0):
            return False
        raw.close()
        return True

    def abort(self) -> None:
        """Ends the connection, even if a forked process has inherited its descriptor."""
        with contextlib.suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)
        self.close()

    def close(self) -> None:
        """Closes this process's descriptor. Sends nothing, not even with TLS."""
        if self._raw is not None:
            self._raw.close()
        self._socket.close()


class Pool:
    """The idle connections of one process."""

    def __init__(self, ca_file: str | None) -> None:
        self.pid = os.getpid()
        self._ca_file = ca_file
        self._tls: ssl.SSLContext | None = None
        self._idle: dict[Endpoint, list[Connection]] = {}

    def __del__(self) -> None:
        self.close()

    def take(self, endpoint: Endpoint) -> Connection | None:
        """Returns an idle connection, which the node may have closed meanwhile."""
        try:
            return self._idle[endpoint].pop()
        except LookupError:
            return None

    def connect(self, endpoint: Endpoint, timeout: float) -> Connection:
        """Opens a connection."""
        tls = self._tls_context() if endpoint.scheme == "https" else None
        try:
            with contextlib.ExitStack() as on_failure:
                if endpoint.scheme == "unix":
                    opened = on_failure.enter_context(socket.socket(socket.AF_UNIX))
                    opened.settimeout(timeout)
                    opened.connect(endpoint.host)
                else:
                    address = (endpoint.host, endpoint.port)
                    opened = socket.create_connection(address, min(timeout, CONNECT_TIMEOUT))
                    on_failure.enter_context(opened)
                    opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                if tls is not None:
                    opened = tls.wrap_socket(opened, server_hostname=endpoint.host)
                on_failure.pop_all()
        except OSError as error:
            raise NetworkError(error, was_sent=False) from None
        return Connection(endpoint, opened)

    def release(self, connection: Connection) -> None:
        """Keeps a connection for the next request if its response was read to the end."""
        idle = self._idle.setdefault(connection.endpoint, [])
        if connection.finish() and len(idle) < _IDLE_MAX:
            idle.append(connection)
        else:
            connection.abort()

    def close(self) -> None:
        """Closes the idle connections."""
        for endpoint in list(self._idle):
            while connection := self.take(endpoint):
                connection.close()

    def _tls_context(self) -> ssl.SSLContext:
        if self._tls is None:
            try:
                with _LOADING_CERTIFICATES:
                    self._tls = ssl.create_default_context(cafile=self._ca_file)
            except OSError as error:
                raise ValueError(
                    f"failed to load the CA file {self._ca_file}: {error}; give a PEM file"
                ) from None
        return self._tls
