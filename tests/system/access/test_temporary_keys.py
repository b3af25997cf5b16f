# SPDX-License-Identifier: Apache-2.0
"""STS at the S3 endpoint, as SDKs call it."""

import base64
import functools
import http.server
import json
import subprocess
import sys
import threading
import time

import pytest
import urllib3
from support.harness import call, clean_environment, until
from support.named_keys import allow, client, code, get, give
from support.roles import role


@pytest.fixture(autouse=True)
def files(origin, bucket):
    for key in ["a/1", "a/2", "b"]:
        origin.s3.put_object(Bucket=bucket, Key=key, Body=b"x")


def test_a_session_may_what_both_policies_allow_on_any_node(make_cluster, stored):
    first, second = make_cluster(2, writable=["lake"]).nodes
    sts = client(first, give(first, "ana", [allow("*", "lake/a/*")]), "sts")
    pair = sts.assume_role(**role("any", allow("*", "lake/a/1"), allow("*", "lake/b")))["Credentials"]
    s3 = client(second, pair)
    assert [get(s3, key) for key in ["a/1", "a/2", "b"]] == [b"x", "AccessDenied", "AccessDenied"]
    assert call(s3.generate_presigned_url("get_object", {"Bucket": "lake", "Key": "a/1"})) == "x"
    form = s3.generate_presigned_post("lake", "a/1")
    post = lambda url: urllib3.request("POST", url, fields={**form["fields"], "file": ("f", b"new")}).status
    assert post(form["url"]) == 204 and stored()["a/1"] == b"new"
    assert post(f"{second.url}/?Action=GetCallerIdentity") == post(f"{form['url']}/a/1?uploads") == 403
    wider = sts.assume_role(**role("ana"))["Credentials"]["SessionToken"]
    for token in [None, wider, pair["SessionToken"][:-2]]:
        assert get(client(second, {**pair, "SessionToken": token}), "a/1") == "InvalidToken"
    assert client(second, pair, "sts").get_caller_identity()["Arn"].endswith("assumed-role/ana/job")
    assert code(client(second, pair, "sts").assume_role, **role("ana")) == "AccessDenied"
    assert code(sts.assume_role, **role("ana", {"NotAction": "*"})) == "MalformedPolicyDocument"
    # No SDK asks for less than 15 minutes.
    sts.meta.events.register("before-call", lambda params, **_: params["body"].update(DurationSeconds=2))
    short = client(second, sts.assume_role(**role("ana"))["Credentials"])
    until(lambda: get(short, "a/1") == "ExpiredToken")
    first.cli("keys", "rotate", "ana")
    assert get(s3, "a/1") == "InvalidAccessKeyId"


def test_another_key_is_assumed_only_while_that_is_allowed(larder):
    give(larder, "reader", [allow("*")])
    sts = client(larder, give(larder, "ana", [allow("*", "*")]), "sts")
    give(larder, "ana", [allow("s3:*")], verb="set")
    assert code(sts.assume_role, **role("reader")) == "AccessDenied"
    give(larder, "ana", [allow("sts:AssumeRole", Resource=role("reader")["RoleArn"])], verb="set")
    s3 = client(larder, sts.assume_role(**role("reader"))["Credentials"])
    assert get(s3, "b") == b"x"
    give(larder, "ana", [allow("*", "*")], verb="set")
    assert get(s3, "b") == "AccessDenied", "all buckets are not all keys"


@pytest.fixture
def issuer(tmp_path):
    """Its address, and what makes its tokens."""
    text = lambda data: base64.urlsafe_b64encode(data).decode().rstrip("=")
    openssl = lambda words, data=None: subprocess.check_output(["openssl", *words.split()], cwd=tmp_path, input=data)
    openssl("genrsa -out own 2048")
    openssl("genrsa -out other 2048")
    modulus = bytes.fromhex(openssl("rsa -in own -noout -modulus").decode().split("=")[1])

    class Handler(http.server.SimpleHTTPRequestHandler):
        def do_GET(self):
            """Like an API server, it wants a token if the test has made one."""
            bearer = tmp_path / "bearer"
            if bearer.exists() and self.headers["Authorization"] != f"Bearer {bearer.read_text().strip()}":
                return self.send_error(403)
            return super().do_GET()

    handler = functools.partial(Handler, directory=tmp_path / "web")
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler)
    url = f"http://127.0.0.1:{server.server_port}"
    (tmp_path / "web/.well-known").mkdir(parents=True)
    (tmp_path / "web/.well-known/openid-configuration").write_text(json.dumps({"jwks_uri": f"{url}/keys"}))
    (tmp_path / "web/keys").write_text(json.dumps({"keys": [{"kty": "RSA", "n": text(modulus), "e": "AQAB"}]}))

    def token(key="own", alg="RS256", **claims):
        claims = {"iss": url, "aud": ["larder"], "sub": "team:pod", "exp": int(time.time()) + 600, **claims}
        signed = ".".join(text(json.dumps(part).encode()) for part in [{"alg": alg}, claims])
        return f"{signed}.{text(openssl(f'dgst -sha256 -sign {key}', signed.encode()))}"

    threading.Thread(target=server.serve_forever).start()
    yield url, token
    server.shutdown()


def test_the_aws_cli_comes_in_by_the_token_of_an_issuer(make_larder, bucket, issuer, tmp_path):
    url, token = issuer
    config = f'[[issuer]]\nurl = "{url}"\naudience = "larder"\nsubjects = {{ "team:*" = "ana" }}'
    (tmp_path / "bearer").write_text("reader\n")
    config += f'\ntoken_file = "{tmp_path}/bearer"'
    larder = make_larder({"lake": f"s3://{bucket}"}, config=config)
    larder.start()
    sts = client(larder, give(larder, "ana", [allow("s3:GetObject")]), "sts")
    (tmp_path / "token").write_text(token())
    environment = {**clean_environment(), "HOME": tmp_path, "AWS_ENDPOINT_URL": larder.url,
                   "AWS_ROLE_ARN": role("ana")["RoleArn"], "AWS_WEB_IDENTITY_TOKEN_FILE": tmp_path / "token"}
    command = [sys.executable, "-m", "awscli", "s3", "cp", "s3://lake/b", "-"]
    assert subprocess.check_output(command, env=environment) == b"x"
    ask = lambda **wrong: code(sts.assume_role_with_web_identity, **role("ana", WebIdentityToken=token(**wrong)))
    for wrong in [{"key": "other"}, {"alg": "none"}, {"alg": "HS256"}, {"aud": "x"}, {"exp": 1}, {"iss": f"{url}/x"}]:
        assert ask(**wrong) == "InvalidIdentityToken", wrong
    assert ask(sub="others:pod") == "AccessDenied"


def test_the_keys_of_an_unreachable_issuer_come_from_their_own_url(make_larder, bucket, issuer):
    (url, token), name = issuer, "https://127.0.0.1:1/cluster"
    config = f'[[issuer]]\nurl = "{name}"\njwks_url = "{url}/keys"\naudience = "larder"\nsubjects = {{ "team:*" = "ana" }}'
    (larder := make_larder({"lake": f"s3://{bucket}"}, config=config)).start()
    sts = client(larder, give(larder, "ana", []), "sts")
    ask = lambda **claims: code(sts.assume_role_with_web_identity, **role("ana", WebIdentityToken=token(**claims)))
    assert [ask(iss=name), ask(iss=name, key="other"), ask()] == ["ok", "InvalidIdentityToken", "InvalidIdentityToken"]


def test_each_table_of_one_issuer_counts_with_its_own_audience(make_larder, bucket, issuer):
    url, token = issuer
    table = lambda team: f'[[issuer]]\nurl = "{url}"\naudience = "{team}"\nsubjects = {{ "{team}:*" = "{team}" }}\n'
    (larder := make_larder({"lake": f"s3://{bucket}"}, config=table("red") + table("blue"))).start()
    give(larder, "red", [])
    sts = client(larder, give(larder, "blue", []), "sts")

    def ask(team, audience):
        signed = token(aud=audience, sub=f"{team}:pod")
        return code(sts.assume_role_with_web_identity, **role(team, WebIdentityToken=signed))

    for own, other in [("red", "blue"), ("blue", "red")]:
        answers = [ask(own, it) for it in (own, [other, own], other, "x")]
        assert answers == ["ok", "ok", "AccessDenied", "InvalidIdentityToken"]
