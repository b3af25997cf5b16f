# SPDX-License-Identifier: Apache-2.0
"""Requests that no SDK would send."""

import urllib.error
import urllib.parse
import urllib.request


def answer(request):
    try:
        reply = urllib.request.urlopen(request, timeout=30)
    except urllib.error.HTTPError as error:
        reply = error
    with reply:
        return reply.status, f"{reply.headers}{reply.read().decode(errors='replace')}"
