# SPDX-License-Identifier: Apache-2.0
"""Signed requests with retries and failover. Requests go to Larder's nodes, never to a store."""

import contextlib
import errno
import functools
import hashlib
import http.client
import json
import os
import ssl
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple
from xml.etree import ElementTree

from ._connections import CONNECT_TIMEOUT, Body, Connection, Endpoint, NetworkError, Pool, Response
from ._errors import api_error, is_throttled, s3_error, unreachable
from ._paths import bucket_of
from ._retry import Retry
from ._signing import Credentials, authorization, encode_target

__all__ = ["Reply", "Request", "Response", "Transport"]


BATCH_API = "/_larder/v1/"

# For this long, a node that failed is tried only after the others.
_PENALTY_SECONDS = 60.0
# Trying a frozen node again must cost only a small share of the time.
_PENALTY_PER_SECOND_LOST = 20
# An address that has never answered is more likely a mistake than a restart.
_FIRST_CONTACT_SECONDS = 2.0
_PATIENCE_MIN = 1.0
_SIGNED_UPLOAD_MAX = 1 << 20
_ERROR_BODY_MAX = 64 << 10
_CODES_WITHOUT_BATCH_API = ("BadRequest", "InvalidBucketName", "NoSuchBucket", "NotImplemented")


@dataclass(frozen=True)
class Request:
    """A request before encoding and signing."""

    method: str
    path: str
    query: Mapping[str, str] = field(default_factory=dict)
    headers: Mapping[str, str] = field(default_factory=dict)
    body: Body = field(default=b"", repr=False)
    # Whether it may be repeated after a node may have executed it.
    idempotent: bool = True
    # The path that errors name, if that is not `path`.
    subject: str = ""


class Reply(NamedTuple):
    """A successful response with its whole body."""

    status: int
    headers: http.client.HTTPMessage
    body: bytes


class _WrongServerError(Exception):
    """What listens at an endpoint can't serve the request, although another node may."""

    def __init__(self, cause: str, remedy: str) -> None:
        super().__init__(cause)
        self.remedy = remedy


def wrong_server(
    cause: str, remedy: str = "use the address that `larder up` prints"
) -> NetworkError:
    """Returns the failure for an endpoint that does not speak the expected protocol."""
    return NetworkError(_WrongServerError(cause, remedy))


class _Rejection(Exception):
    """A node answered with an error."""

    def __init__(self, error: Exception, response: Response, code: str) -> None:
        self.error = error
        self.is_throttled = is_throttled(response.status, code)
        self.is_transient = response.status in (500, 502, 503, 504)
        self.is_expired = code == "ExpiredToken"
        seconds = response.headers.get("retry-after", "")
        self.retry_after = float(seconds) if seconds.isdecimal() else 0.0


class Transport:
    """Sends requests to the first node that works. Safe with threads, `fork` and pickling."""

    def __init__(
        self,
        endpoints: Sequence[Endpoint],
        credentials: Credentials | None,
        *,
        timeout: float,
        ca_file: str | None = None,
        service: Literal["s3", "larder"] = "s3",
        locate: Callable[[], Endpoint] | None = None,
        renew: Callable[[], Credentials | None] | None = None,
    ) -> None:
        """Makes no request.

        `locate` finds a local node again, whose port may change with a restart. `renew` returns
        the keys to use once `credentials` have expired.
        """
        self.endpoints = tuple(endpoints)
        self.timeout = timeout
        self._credentials = credentials
        self._ca_file = ca_file
        self._service = service
        self._locate, self._renew = locate, renew
        self.was_reached = locate is not None
        self._avoided_until: dict[Endpoint, float] = {}
        self._pool: Pool | None = None

    def __getstate__(self) -> dict[str, Any]:
        return {**vars(self), "_avoided_until": {}, "_pool": None}

    def close(self) -> None:
        """Closes the idle connections. A later request opens a new one."""
        self._connections().close()

    def retry(self) -> Retry:
        """Returns a fresh retry budget."""
        return Retry(self.timeout)

    def send(self, request: Request) -> Reply:
        """Sends a request and reads the whole response."""
        return self.stream(request, lambda it: Reply(it.status, it.headers, it.read()))

    def stream[T](
        self,
        request: Request | Callable[[], Request],
        receive: Callable[[Response], T],
        retry: Retry | None = None,
    ) -> T:
        """Sends a request and returns what `receive` makes of a successful response.

        If the body breaks off, `receive` is called again with a new response. A function in
        place of the request is called before each attempt, so that it can ask for the rest.
        """
        retry = retry or self.retry()
        failures: dict[Endpoint, NetworkError] = {}
        while True:
            for endpoint in self._by_preference():
                current = request() if callable(request) else request
                # Leave time for another node if this one stays silent.
                patience = self.timeout / min(len(self.endpoints), 2)
                if failures:
                    patience = min(patience, max(retry.remaining(), _PATIENCE_MIN))
                signed_with, began = self._credentials, time.monotonic()
                try:
                    return self._attempt(endpoint, current, receive, patience)
                except NetworkError as failure:
                    failures[endpoint] = failure
                    retry.failed(self._penalize(endpoint, failure, time.monotonic() - began))
                    if failure.was_sent and not current.idempotent:
                        raise _outcome_unknown(current, endpoint, failure) from None
                    if retry.remaining() <= 0:
                        raise self._unreachable(current, failures) from None
                except _Rejection as rejection:
                    if rejection.is_expired and self._renew_credentials(signed_with):
                        continue
                    may_repeat = rejection.is_throttled or (
                        rejection.is_transient and current.idempotent
                    )
                    if not may_repeat or not retry.pause(rejection.retry_after):
                        raise rejection.error from None
            if len(failures) >= len(self.endpoints):
                if not self._may_recover(failures, retry) or not retry.pause():
                    raise self._unreachable(current, failures) from None
                self._relocate()

    def _renew_credentials(self, expired: Credentials | None) -> bool:
        """Returns whether there are other keys than `expired` now."""
        if self._renew is not None and expired is not None and expired.session_token:
            self._credentials = self._renew() or expired
        return self._credentials != expired

    def _check_alive(self, endpoint: Endpoint) -> None:
        """Tells a node that waits for its store from a dead one whose keeper holds the port."""
        request = Request("POST", BATCH_API + "info", body=b"{}")
        with contextlib.suppress(_Rejection):
            self._attempt(endpoint, request, Response.read, CONNECT_TIMEOUT)

    def _by_preference(self) -> Sequence[Endpoint]:
        """Returns the nodes in the order given, with those that failed recently at the end."""
        if not self._avoided_until:
            return self.endpoints
        now = time.monotonic()
        return sorted(self.endpoints, key=lambda it: max(self._avoided_until.get(it, now), now))

    def _penalize(self, endpoint: Endpoint, failure: NetworkError, seconds: float) -> float:
        """Avoids a node for a while. Returns the seconds that were lost waiting for it."""
        waited = min(seconds, self.timeout / 2) if isinstance(failure.cause, TimeoutError) else 0.0
        penalty = max(_PENALTY_SECONDS, _PENALTY_PER_SECOND_LOST * waited)
        self._avoided_until[endpoint] = time.monotonic() + penalty
        return waited

    def _attempt[T](
        self,
        endpoint: Endpoint,
        request: Request,
        receive: Callable[[Response], T],
        timeout: float,
    ) -> T:
        pool = self._connections()
        connection, response = self._begin(pool, endpoint, request, timeout)
        self.was_reached = True
        try:
            if response.status >= 300:
                raise self._rejection(request, response)
            result = receive(response)
        except _Rejection:
            pool.release(connection)
            raise
        except BaseException:
            connection.abort()
            raise
        pool.release(connection)
        return result

    def _begin(
        self, pool: Pool, endpoint: Endpoint, request: Request, timeout: float
    ) -> tuple[Connection, Response]:
        """Sends a request, on a new connection if the node has closed the idle one."""
        body = memoryview(request.body).cast("B")
        target, headers = self._encode(endpoint, request, body)
        idle = pool.take(endpoint) if request.idempotent else None
        can_leave = request.idempotent and len(self.endpoints) > 1 and self._service == "s3"
        on_silence = None
        if can_leave and timeout > CONNECT_TIMEOUT:
            on_silence = functools.partial(self._check_alive, endpoint)
        while True:
            connection = idle or pool.connect(endpoint, timeout)
            try:
                return connection, connection.exchange(
                    request.method, target, headers, body, timeout, on_silence
                )
            except BaseException as error:
                connection.abort()
                is_closed = isinstance(error, NetworkError) and not isinstance(
                    error.cause, TimeoutError
                )
                if idle is None or not is_closed:
                    raise
                idle = None

    def _encode(
        self, endpoint: Endpoint, request: Request, body: memoryview
    ) -> tuple[str, dict[str, str]]:
        """Returns the target and the headers of a request."""
        mount, slash, key = request.path[1:].partition("/")
        target = encode_target(f"/{bucket_of(mount)}{slash}{key}", request.query)
        headers = {name.lower(): value for name, value in request.headers.items()}
        headers["host"] = endpoint.authority
        if credentials := self._credentials:
            is_large_upload = request.method == "PUT" and len(body) > _SIGNED_UPLOAD_MAX
            digest = "UNSIGNED-PAYLOAD" if is_large_upload else hashlib.sha256(body).hexdigest()
            headers["x-amz-content-sha256"] = digest
            headers["x-amz-date"] = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
            if credentials.session_token:
                headers["x-amz-security-token"] = credentials.session_token
            signature = authorization(credentials, self._service, request.method, target, headers)
            headers["authorization"] = signature
        if body or request.method in ("PUT", "POST"):
            headers["content-length"] = str(len(body))
        headers["user-agent"] = "larder-python"
        return target, headers

    def _rejection(self, request: Request, response: Response) -> _Rejection:
        """Reads an error response."""
        path, status = request.subject or request.path, response.status
        body = response.read(_ERROR_BODY_MAX)
        code, message = _parse_problem(body) if self._service == "larder" else _parse_error(body)
        if message.startswith("This port serves"):
            raise wrong_server(message, "use the S3 port")
        if request.path.startswith(BATCH_API) and code in _CODES_WITHOUT_BATCH_API:
            cause = "it has no batch API, so it is an older release or another S3 server"
            raise wrong_server(cause, "upgrade the node, or correct the endpoint")
        if not code and status == 503 and "retry-after" in response.headers:
            code = "SlowDown"
        # The response to a HEAD has no code.
        is_temporary = self._credentials is not None and self._credentials.session_token
        if request.method == "HEAD" and status == 400 and is_temporary:
            code, message = "ExpiredToken", "the request was refused, as with an expired key"
        if not (code or request.method == "HEAD" or status in (304, 429)):
            if status in (502, 503, 504):
                raise NetworkError(ConnectionError(f"a proxy answered with status {status}"))
            name = "S3 endpoint" if self._service == "s3" else "HTTP API"
            raise wrong_server(f"it answered with status {status}, and is not Larder's {name}")
        if code and self._service == "larder":
            return _Rejection(api_error(code, message, path), response, code)
        message = message or http.client.responses.get(status, "")
        if status == 403 and self._credentials is None:
            message += "; no keys were found: set LARDER_ACCESS_KEY and LARDER_SECRET_KEY"
        return _Rejection(s3_error(status, code, message, path), response, code)

    def _may_recover(self, failures: Mapping[Endpoint, NetworkError], retry: Retry) -> bool:
        """Returns whether it is worth waiting although every node has failed."""
        if all(_remedy(failure) for failure in failures.values()):
            return False
        return self.was_reached or retry.elapsed() < _FIRST_CONTACT_SECONDS

    def _relocate(self) -> None:
        if self._locate is not None:
            try:
                self.endpoints = (self._locate(),)
            except OSError:
                return  # It is still down.

    def _unreachable(self, request: Request, failures: Mapping[Endpoint, NetworkError]) -> OSError:
        causes = ", ".join(f"{endpoint} ({failure})" for endpoint, failure in failures.items())
        remedy = next(filter(None, map(_remedy, failures.values())), None)
        path = request.subject or request.path
        if all(isinstance(failure.cause, TimeoutError) for failure in failures.values()):
            message = f"Larder did not answer in time at {causes}; see `larder status`"
            return TimeoutError(errno.ETIMEDOUT, f"{message}, or raise the Client's timeout", path)
        remedy = remedy or "check that it is running, and the endpoint's scheme, host and port"
        return unreachable(f"failed to reach Larder at {causes}; {remedy}", path)

    def _connections(self) -> Pool:
        """Returns this process's pool. A child process must not use its parent's sockets."""
        pool = self._pool
        if pool is None or pool.pid != os.getpid():
            pool = self._pool = Pool(self._ca_file)
        return pool


def _remedy(failure: NetworkError) -> str | None:
    """Returns the remedy for a failure that waiting does not cure."""
    cause = failure.cause
    if isinstance(cause, _WrongServerError):
        return cause.remedy
    if isinstance(cause, ssl.SSLCertVerificationError):
        return "use a host name that is in the certificate, and set ca_file or LARDER_CA_FILE"
    if isinstance(cause, ssl.SSLError) and getattr(cause, "reason", "") == "WRONG_VERSION_NUMBER":
        return "the port does not use TLS; try http://"
    # A status line that was merely cut off begins like a whole one.
    if type(cause) is http.client.BadStatusLine and not "HTTP/".startswith(str(cause)[:5]):
        return "the port does not use plain HTTP; check its number, or try https://"
    if isinstance(cause, PermissionError):
        return "this user may not connect to it"
    return None


def _outcome_unknown(request: Request, endpoint: Endpoint, failure: NetworkError) -> OSError:
    message = f"lost the connection to {endpoint} ({failure}); check whether the change was made"
    return unreachable(message, request.subject or request.path)


def _parse_error(body: bytes) -> tuple[str, str]:
    """Returns the code and the message of an S3 error document, or empty strings."""
    try:
        document = ElementTree.fromstring(body)
    except ElementTree.ParseError:
        return "", ""
    return document.findtext("Code", ""), document.findtext("Message", "")


def _parse_problem(body: bytes) -> tuple[str, str]:
    """Returns the kind and the message of an error of the HTTP API, or empty strings."""
    try:
        problem = json.loads(body)
        return str(problem["kind"]), str(problem["message"])
    except (ValueError, LookupError, TypeError):
        return "", ""
