# SPDX-License-Identifier: Apache-2.0
"""Every signature algorithm of OpenID Connect tokens, signed by the `cryptography` package."""

import json
import time

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa, utils
from support.named_keys import client, code, give
from support.roles import role
from support.tokens import ISSUER, ed_signer, encode

HASHES = {"256": hashes.SHA256(), "384": hashes.SHA384(), "512": hashes.SHA512()}


def rsa_signers(bits, algorithms, sign_byte=0):
    key = rsa.generate_private_key(65537, bits)
    jwk = {"kty": "RSA", "e": "AQAB", "n": encode(key.public_key().public_numbers().n.to_bytes(bits // 8 + sign_byte))}
    for algorithm in algorithms:
        digest = HASHES[algorithm[2:]]
        scheme = padding.PSS(padding.MGF1(digest), digest.digest_size) if algorithm[0] == "P" else padding.PKCS1v15()
        yield algorithm, jwk, lambda data, scheme=scheme, digest=digest: key.sign(data, scheme, digest)


def ec_signer(bits, curve):
    key = ec.generate_private_key(curve)
    point = key.public_key().public_numbers()
    jwk = {"kty": "EC", "crv": f"P-{bits}", "x": encode(point.x.to_bytes(bits // 8)),
           "y": encode(point.y.to_bytes(bits // 8))}

    def sign(data):
        pair = utils.decode_dss_signature(key.sign(data, ec.ECDSA(HASHES[str(bits)])))
        return b"".join(number.to_bytes(bits // 8) for number in pair)

    return f"ES{bits}", jwk, sign


def test_each_algorithm_accepts_only_its_own_signature(make_larder, tmp_path):
    signers = [
        *rsa_signers(2048, [family + bits for family in ("RS", "PS") for bits in HASHES]),
        *rsa_signers(2048, ["RS256"], sign_byte=1),
        *rsa_signers(1024, ["RS256"]),
        ec_signer(256, ec.SECP256R1()), ec_signer(384, ec.SECP384R1()), ed_signer(),
    ]
    keys = [{**jwk, "kid": str(number)} for number, (_, jwk, _) in enumerate(signers)]
    (tmp_path / "jwks").write_text(json.dumps({"keys": keys}))
    (tmp_path / "lake").mkdir()
    config = (f'[[issuer]]\nurl = "{ISSUER}"\naudience = "larder"\njwks_file = "{tmp_path}/jwks"\n'
              'subjects = { "pod" = "ana" }')
    (larder := make_larder({"lake": f"file://{tmp_path}/lake"}, config=config)).start()
    sts = client(larder, give(larder, "ana", []), "sts")
    claims = {"iss": ISSUER, "aud": "larder", "sub": "pod", "exp": int(time.time()) + 600}

    for number, (algorithm, _, sign) in enumerate(signers):
        header = {"alg": algorithm, "kid": str(number)}
        message = ".".join(encode(json.dumps(part).encode()) for part in (header, claims))
        outcomes = [
            code(sts.assume_role_with_web_identity, **role("ana", WebIdentityToken=f"{message}.{encode(signature)}"))
            for signature in (sign(message.encode()), sign(b"another message"), b"")
        ]
        assert outcomes == ["ok", "InvalidIdentityToken", "InvalidIdentityToken"], (number, algorithm)
