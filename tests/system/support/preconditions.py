# SPDX-License-Identifier: Apache-2.0
"""Makes a relay enforce every precondition."""

import contextlib

from botocore.exceptions import ClientError

from support.relay import error


def with_all_conditions(lake, request):
    """Enforces the preconditions of copies and removals, as Amazon S3 does."""
    if not (request.is_copy or request.command == "DELETE") or request.query:
        return None
    etag = None
    with contextlib.suppress(ClientError):
        etag = lake.head(request.key)["ETag"]
    has_failed = etag and (request.headers.get("If-None-Match") or request.headers.get("If-Match", etag) != etag)
    return error(412, "PreconditionFailed") if has_failed else None
