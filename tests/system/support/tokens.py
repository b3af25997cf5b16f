# SPDX-License-Identifier: Apache-2.0
"""Signed OpenID Connect tokens."""

import base64

from cryptography.hazmat.primitives.asymmetric import ed25519

ISSUER = "https://issuer.invalid"


def encode(data):
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def ed_signer():
    key = ed25519.Ed25519PrivateKey.generate()
    return "EdDSA", {"kty": "OKP", "crv": "Ed25519", "x": encode(key.public_key().public_bytes_raw())}, key.sign
