# SPDX-License-Identifier: Apache-2.0
"""Requests to the peer port of a node with `tls = false`, as another node would sign them."""

import hmac
import json
import urllib.error
import urllib.request

NUMBER = 1
PROTOCOL = {"larder-protocol": str(NUMBER)}


def proof(key, purpose, body):
    return hmac.new(key.read_bytes().strip(), purpose.encode() + b"\0" + body, "sha256").hexdigest()


def post(address, key, route, message, number=NUMBER):
    """Returns the status and the text of the reply. The number `None` is that of 0.5.0."""
    body = json.dumps(message).encode()
    headers = {"larder-proof": proof(key, route if number is None else f"protocol {number} {route}", body)}
    headers |= {} if number is None else {"larder-protocol": str(number)}
    try:
        with urllib.request.urlopen(urllib.request.Request(f"http://{address}{route}", body, headers), timeout=30) as reply:
            return reply.status, reply.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()
