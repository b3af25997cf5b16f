# SPDX-License-Identifier: Apache-2.0
"""A profile gives Larder the identity that it gives botocore, or fails with both.

The services for credentials are mocks. The id of each key that they issue spells out how it was obtained.
"""

import contextlib
import hashlib
import json
import random
import subprocess
import sys
import time
import urllib.parse
from unittest import mock

import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.exceptions import BotoCoreError
from botocore.session import Session
from support.clouds import daemon
from support.harness import Larder, clean_environment, rounds, stop_all
from support.named_keys import code
from support.relay import error
from support.stores import serving

ARN, FUTURE = "arn:aws:iam::111111111111:role/", "2099-01-01T00:00:00Z"
SSO = "sso_account_id = 1\nsso_role_name = reader"
VALID = {
    "keys": "aws_access_key_id = keys\naws_secret_access_key = secret-keys",
    "role": f"role_arn = {ARN}one\nsource_profile = keys",
    "chained": f"role_arn = {ARN}two\nsource_profile = role\nexternal_id = x&y\nduration_seconds = 900\nrole_session_name = me",
    "own": f"role_arn = {ARN}three\nsource_profile = own\naws_access_key_id = own\naws_secret_access_key = secret-own",
    "over-own": f"role_arn = {ARN}four\nsource_profile = own",
    "environment": f"role_arn = {ARN}five\ncredential_source = Environment",
    "container": f"role_arn = {ARN}six\ncredential_source = EcsContainer",
    "web": f"role_arn = {ARN}seven\nweb_identity_token_file = HOME/token",
    "over-web": f"role_arn = {ARN}eight\nsource_profile = web",
    "process": "credential_process = cat HOME/process.json",
    "continued": "credential_process = cat\n  HOME/process.json",
    "literal": "credential_process = env note=(a&b) \"tool=$x\" cat HOME/process.json",
    "hash": "credential_process = sh -c 'cat HOME/process.json # keys'",
    "over-hash": f"role_arn = {ARN}one\nsource_profile = hash\nexternal_id = ab #c",
    "over-process": f"role_arn = {ARN}nine\nsource_profile = process",
    "session": f"sso_session = work\n{SSO}",
    "over-session": f"role_arn = {ARN}ten\nsource_profile = session",
    "legacy": f"sso_start_url = https://start.test\nsso_region = eu-west-1\n{SSO}",
}
# With what the error says.
INVALID = {
    "sourceless": (f"role_arn = {ARN}one", "source_profile or credential_source"),
    "orphan": (f"role_arn = {ARN}one\nsource_profile = gone", "'gone'"),
    "ping": (f"role_arn = {ARN}one\nsource_profile = pong", "cycle"),
    "pong": (f"role_arn = {ARN}one\nsource_profile = ping", "cycle"),
    "forbidden": (f"role_arn = {ARN}forbidden\nsource_profile = keys", "AccessDenied"),
    "logged-out": (f"sso_session = other\n{SSO}", "aws sso login --profile logged-out"),
}
BOTOCORE = """
import botocore.session, json, sys
def identity(profile):
    try:
        return botocore.session.Session(profile=profile).get_credentials().access_key
    except Exception as error:
        print(profile, repr(error), file=sys.stderr)
        return None
print(json.dumps({it: identity(it) for it in sys.argv[1:]}))
"""


def signer(request):
    """The id of the key that has signed a request, after checking the signature."""
    fields = dict(it.split("=") for it in request.headers["authorization"].replace(",", "").split()[1:])
    key, _, region, service, _ = fields["Credential"].split("/")
    headers = {it: request.headers[it] for it in fields["SignedHeaders"].split(";")}
    assert headers.get("x-amz-content-sha256") in (None, hashlib.sha256(request.body).hexdigest())
    signed = AWSRequest("POST", f"http://{headers['host']}{request.path}", headers, request.body)
    signed.context["timestamp"] = headers["x-amz-date"]
    auth = SigV4Auth(Credentials(key, f"secret-{key}"), service, region)
    assert service == "sts" and fields["Signature"] == auth.signature(auth.string_to_sign(signed, auth.canonical_request(signed)), signed)
    return key


class Amazon:
    """STS, single sign-on, a container's agent and the store, at one address."""

    def __init__(self):
        self.generation, self.refresh_token, self.faults, self.identities = "0", "first", [], {}
        self.hosts = set()

    def keys(self, name):
        return {"AccessKeyId": name, "SecretAccessKey": f"secret-{name}", "SessionToken": self.generation, "Expiration": FUTURE}

    def __call__(self, request):
        path, _, query = request.path.partition("?")
        if "/s3/" in request.headers.get("authorization", ""):
            if request.headers.get("x-amz-security-token", self.generation) != self.generation:
                return error(400, "ExpiredToken")
            if request.command == "PUT" and path == "/lake/a":
                return error(403, "AccessDenied")
            self.hosts.add(request.headers["host"].partition(":")[0])
            self.identities[path.split("/")[1]] = request.headers["authorization"].split("=")[1].split("/")[0]
            return 200, {}, b"<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>"
        if self.faults:
            return self.faults.pop()
        if path == "/container":
            return 200, {}, self.keys("agent") | {"Token": self.generation}
        if path == "/token":
            assert json.loads(request.body)["refreshToken"] == self.refresh_token
            self.refresh_token += "-next"
            return 200, {}, {"accessToken": "fresh", "expiresIn": 3600, "refreshToken": self.refresh_token}
        if path == "/federation/credentials":
            asked = dict(urllib.parse.parse_qsl(query))
            keys = self.keys(f"{request.headers['x-amz-sso_bearer_token']}-{asked['account_id']}-{asked['role_name']}")
            keys["Expiration"] = int(time.time() + 3600) * 1000
            return 200, {}, {"roleCredentials": {name[0].lower() + name[1:]: it for name, it in keys.items()}}
        return self.sts(request, dict(urllib.parse.parse_qsl(request.body.decode())))

    def sts(self, request, form):
        if form["RoleArn"].endswith("forbidden"):
            return sts_error(403, "AccessDenied")
        steps = [form.get("WebIdentityToken", "").strip() or signer(request), form["RoleArn"].removeprefix(ARN)]
        steps += [form.get("ExternalId", "").encode().hex(), form.get("DurationSeconds"), form["RoleSessionName"] == "me" and "me"]
        keys = "".join(f"<{name}>{it}</{name}>" for name, it in self.keys("-".join(filter(None, steps))).items())
        action = form["Action"]
        return 200, {}, f"<{action}Response><{action}Result><Credentials>{keys}</Credentials></{action}Result></{action}Response>".encode()


def sts_error(status, code):
    return status, {}, b"<ErrorResponse>%s</ErrorResponse>" % error(status, code)[2]


def write_home(home):
    (home / ".aws/sso/cache").mkdir(parents=True)
    profiles = VALID | {name: text for name, (text, _) in INVALID.items()} | {"mfa": VALID["role"] + "\nmfa_serial = device"}
    config = "".join(f"[profile {name}]\n{text}\n" for name, text in profiles.items())
    config += "".join(f"[sso-session {it}]\nsso_start_url = https://start.test\nsso_region = eu-west-1\n" for it in ("work", "other"))
    (home / ".aws/config").write_text(config.replace("HOME", str(home)))
    (home / "token").write_text("pod\n")
    (home / "process.json").write_text(json.dumps({"Version": 1, "AccessKeyId": "process", "SecretAccessKey": "secret-process"}))
    (home / "aws").write_text(f'#!/bin/sh\n[ "$*" = "configure export-credentials --format process --profile=mfa" ] && cat {home}/process.json')
    (home / "aws").chmod(0o755)
    expired = {"accessToken": "old", "expiresAt": "2020-01-01T00:00:00Z", "refreshToken": "first",
               "clientId": "id", "clientSecret": "secret", "registrationExpiresAt": FUTURE}
    for name, token in {"work": expired, "https://start.test": {"accessToken": "legacy", "expiresAt": FUTURE[:-1] + "UTC"}}.items():
        (home / f".aws/sso/cache/{hashlib.sha1(name.encode()).hexdigest()}.json").write_text(json.dumps(token))


@pytest.fixture
def site(tmp_path):
    write_home(tmp_path)
    with serving(amazon := Amazon()) as url:
        environment = {"HOME": str(tmp_path), "PATH": f"{tmp_path}:/usr/bin:/bin", "AWS_ENDPOINT_URL": url, "AWS_DEFAULT_REGION": "eu-west-1",
                       "AWS_ACCESS_KEY_ID": "variable", "AWS_SECRET_ACCESS_KEY": "secret-variable",
                       "AWS_CONTAINER_CREDENTIALS_FULL_URI": f"{url}/container", "AWS_EC2_METADATA_DISABLED": "true"}
        larder = Larder(tmp_path, {}, environment)
        try:
            larder.start()
            yield amazon, larder
        finally:
            stop_all([larder])


def add(larder, profile, check=True):
    return larder.cli("mount", "add", profile, f"s3://{profile}", "--set", f"profile={profile}", check=check)


def test_each_profile_has_the_identity_that_botocore_gives_it(site):
    amazon, larder = site
    for profile in VALID:
        add(larder, profile)
    for profile, (_, remedy) in INVALID.items():
        assert remedy in add(larder, profile, check=False).stderr
    command = [sys.executable, "-c", BOTOCORE, *VALID, *INVALID]
    expected = json.loads(subprocess.check_output(command, env=clean_environment() | larder.environment))
    assert amazon.identities | dict.fromkeys(INVALID) == expected
    assert amazon.refresh_token == "first-next", "the session was refreshed once, for all its users"
    assert "secret-" not in larder.log.read_text()


def test_a_profile_that_needs_a_person_is_left_to_the_aws_cli(site):
    amazon, larder = site
    add(larder, "mfa")
    assert amazon.identities == {"mfa": "process"}


def test_a_chain_of_roles_is_assumed_again_when_its_keys_expire(site):
    amazon, larder = site
    add(larder, "over-session")
    amazon.generation, amazon.identities = "1", {}
    larder.s3.list_objects_v2(Bucket="over-session", Prefix="new/")
    assert amazon.identities == {"over-session": "fresh-1-reader-ten"}


def test_keys_are_used_until_they_expire(site, tmp_path):
    """The program returns the same keys up to their last second."""
    amazon, larder = site
    end, file = int(time.time()) + 5, tmp_path / "process.json"
    keys = json.loads(file.read_text())
    file.write_text(json.dumps(keys | {"Expiration": time.strftime("%FT%TZ", time.gmtime(end))}))
    add(larder, "process")
    (tmp_path / "next.json").write_text(json.dumps(keys | {"AccessKeyId": "next"}))
    (tmp_path / "next.json").replace(file)
    time.sleep(max(0, end - time.time()))
    larder.s3.list_objects_v2(Bucket="process", Prefix="new/")
    assert amazon.identities["process"] == "next"


@pytest.mark.parametrize("profile", ["container", "over-web", "session"])
def test_the_first_credentials_survive_transient_faults(site, profile):
    amazon, larder = site
    amazon.faults = [(429, {}, b"rate exceeded"), sts_error(400, "IDPCommunicationError"), (500, {}, b"")]
    add(larder, profile)
    assert profile in amazon.identities and not amazon.faults


def generated(seed, home, url):
    """Returns an environment, with a default profile, in which each source is complete, half there or absent."""
    rng, elsewhere = random.Random(seed), url.replace("127.0.0.1", "localhost")
    some = lambda share, choices: {name: it for name, it in choices.items() if rng.random() < share}
    settings = some(0.25, {
        "aws_access_key_id": "config", "credential_process": f"/bin/cat {home}/process.json",
        "role_arn": f"{ARN}profile", "web_identity_token_file": f"{home}/token",
    }) | some(0.6, {"aws_secret_access_key": "secret-config", "source_profile": "keys", "services": "other"})
    settings["endpoint_url"] = url
    lines = "".join(f"{name} = {it}\n" for name, it in settings.items())
    (home / "generated").write_text(f"[default]\n{lines}[profile keys]\n{VALID['keys']}\n[services other]\ns3 =\n  endpoint_url = {elsewhere}\n")
    fixed = {"HOME": str(home), "PATH": str(home), "AWS_CONFIG_FILE": f"{home}/generated", "AWS_DEFAULT_REGION": "eu-west-1",
             "AWS_ENDPOINT_URL_STS": url, "AWS_EC2_METADATA_DISABLED": "true"}
    return fixed | some(0.4, {
        "AWS_ACCESS_KEY_ID": "variable", "AWS_WEB_IDENTITY_TOKEN_FILE": f"{home}/token", "AWS_ENDPOINT_URL": url,
    }) | some(0.5, {
        "AWS_SECRET_ACCESS_KEY": "secret-variable", "AWS_ROLE_ARN": f"{ARN}variable",
        "AWS_CONTAINER_CREDENTIALS_FULL_URI": f"{url}/container",
    })


@pytest.mark.parametrize("seed", range(rounds(12, 100)))
def test_any_environment_gives_the_identity_and_endpoint_of_botocore(tmp_path, seed):
    write_home(tmp_path)
    with serving(amazon := Amazon()) as url:
        environment = generated(seed, tmp_path, url)
        with mock.patch.dict("os.environ", environment, clear=True), contextlib.suppress(BotoCoreError):
            Session().create_client("s3").list_objects_v2(Bucket="lake")
        expected = amazon.identities, amazon.hosts
        amazon.__init__()
        with daemon(tmp_path, None, environment) as larder:
            larder.start()
            done = larder.cli("mount", "add", "lake", "s3://lake", check=False)
    assert (amazon.identities, amazon.hosts) == expected, (environment, (tmp_path / "generated").read_text(), done.stderr)
    assert (done.returncode == 0) == bool(amazon.identities)


def test_a_denied_upload_stays_denied_although_each_load_gives_new_keys(site, tmp_path):
    _, larder = site
    file, keys = tmp_path / "process.json", {"Version": 1, "SecretAccessKey": "s", "Expiration": FUTURE}
    file.write_text(json.dumps(keys | {"AccessKeyId": "first"}))
    larder.cli("mount", "add", "lake", "s3://lake", "--writable", "--set", "profile=process")
    file.write_text(json.dumps(keys | {"AccessKeyId": "second"}))
    assert code(larder.s3.put_object, Bucket="lake", Key="a", Body=bytes(2 << 20)) == "AccessDenied"


def test_the_most_detailed_log_shows_no_token(site, tmp_path):
    _, larder = site
    (tmp_path / "token").write_text("secret-token\n")
    larder.stop()
    larder.environment["LARDER_LOG"] = "trace,larder=info"
    larder.start()
    for profile in ("over-web", "over-session"):
        add(larder, profile)
    assert "secret-" not in larder.log.read_text()
