# SPDX-License-Identifier: Apache-2.0
"""Google Cloud Storage: a server for its data, and small ones for its credentials."""

import email
import gzip
import json
import subprocess
import urllib.parse

import pytest
from support.harness import FULL, call
from support.named_keys import code, get
from support.stores import conforms, mount, refusal, serving, started


@FULL
@pytest.mark.timeout(900)
def test_a_bucket_of_google(make_larder, tmp_path):
    with started("fake-gcs.sh", tmp_path / "server") as url:
        call(f"{url}/storage/v1/b", "POST", {"name": "bucket"})
        conforms("gs://bucket/a prefix", {}, endpoint=url, anonymous=True)
        config = mount("gs://bucket/p", endpoint=url, anonymous=True, writable=True)
        (larder := make_larder({}, config=config)).start()
        packed = gzip.compress(bytes(100_000))
        larder.s3.put_object(Bucket="lake", Key="z", Body=packed, ContentEncoding="gzip", Metadata={"a": "b"})
        larder.cli("free", "/lake/z")
        got = larder.s3.get_object(Bucket="lake", Key="z", Range="bytes=5-")
        assert (got["Body"].read(), got["ContentEncoding"], got["Metadata"]) == (packed[5:], "gzip", {"a": "b"})
        assert "gs://none/ does not exist" in refusal(make_larder({}, config=config.replace("bucket", "none")))


@pytest.mark.parametrize("source", ["service_account", "external_account", "machine"])
def test_a_token_is_kept_until_it_is_refused(make_larder, tmp_path, source):
    tokens, trouble = [], []

    def answer(request):
        if "token" in request.path:
            tokens.append(f"token-{len(tokens)}")
            return 200, {}, {"access_token": tokens[-1], "expires_in": 3600, "token_type": "Bearer"}
        if request.headers["authorization"] != f"Bearer {tokens[-1]}" or trouble:
            return trouble.pop() if trouble else 401, {}, {}
        return 200, {"x-goog-generation": 7}, {}

    with serving(answer) as url:
        key = subprocess.check_output(["openssl", "genpkey", "-quiet", "-algorithm", "RSA"], text=True)
        (tmp_path / "subject").write_text("of the pod")
        (tmp_path / "file").write_text(json.dumps({
            "type": source, "private_key": key, "client_email": "a@example.com", "audience": "pool",
            "subject_token_type": "urn:ietf:params:oauth:token-type:jwt", "token_url": f"{url}/token",
            "credential_source": {"file": str(tmp_path / "subject"), "format": {"type": "text"}}}))
        environment = {"HOME": tmp_path, "GCE_METADATA_HOST": url[7:], "CLOUDSDK_AUTH_TOKEN_HOST": f"{url}/token",
                       "GOOGLE_APPLICATION_CREDENTIALS": "" if source == "machine" else tmp_path / "file"}
        larder = make_larder({}, config=mount("gs://bucket", endpoint=url), environment=environment)
        larder.start()
        trouble += [429, 503]
        assert (get(larder.s3, "a"), get(larder.s3, "b"), len(tokens)) == (b"{}", b"{}", 1)
        tokens.append("revoked")
        assert (get(larder.s3, "c"), len(tokens)) == (b"{}", 3)
        config = mount("gs://bucket", endpoint=url, credentials_file=larder.state / "credentials")
        assert "no usable credentials" in refusal(make_larder({}, config=config, environment=environment))


def test_hmac_keys_go_by_s3(make_larder, origin, bucket, tmp_path):
    origin.s3.put_object(Bucket=bucket, Key="a", Body=b"x")
    (tmp_path / "keys").write_text(f"[gs]\naws_access_key_id = {origin.access}\naws_secret_access_key = {origin.secret}")
    config = mount(f"gs://{bucket}", endpoint=origin.url, profile="gs", credentials_file=tmp_path / "keys")
    (larder := make_larder({}, config=config)).start()
    assert get(larder.s3, "a") == b"x"


@pytest.mark.parametrize("source", ["file", "machine"])
def test_a_busy_token_service_ends_no_start(make_larder, tmp_path, source):
    trouble = [503, 429]

    def answer(request):
        if "token" in request.path:
            return trouble.pop() if trouble else 200, {}, {"access_token": source, "expires_in": 3600}
        assert "computeMetadata" not in request.path and request.headers["authorization"] == f"Bearer {source}"
        return 200, {"x-goog-generation": 7}, {}

    with serving(answer) as url:
        login = {"type": "authorized_user", "client_id": "a", "client_secret": "b", "refresh_token": "c"}
        file = tmp_path / "application_default_credentials.json"
        if source == "file":
            file.write_text(json.dumps(login), encoding="utf-8-sig")
        environment = {"HOME": tmp_path, "CLOUDSDK_CONFIG": tmp_path, "GCE_METADATA_HOST": url[7:],
                       "CLOUDSDK_AUTH_TOKEN_HOST": f"{url}/token"}
        make = lambda **more: make_larder({}, config=mount("gs://bucket", endpoint=url, **more), environment=environment)
        (larder := make()).start()
        assert get(larder.s3, "a") == b"{}"
        # Neither makes it the machine.
        file.write_text("[default]")
        assert "failed to parse credential file" in refusal(make())
        assert "cannot read /none" in refusal(make(credentials_file="/none"))


def test_what_google_minds_and_its_emulator_does_not(make_larder, tmp_path):
    objects, removals = {"./odd": 1, "from/a": 1}, []
    about = lambda name: {"name": name, "size": "1", "generation": str(objects[name]), "updated": "2026-01-01T00:00:00Z"}

    def answer(request):
        path, _, query = urllib.parse.unquote(request.path).partition("?")
        query = dict(urllib.parse.parse_qsl(query, keep_blank_values=True))
        if request.headers["x-goog-user-project"] != "payer":
            return 400, {}, {"error": {"message": "no user project provided"}}
        if request.command == "POST":
            message = email.message_from_bytes(f"content-type: {request.headers['content-type']}\n\n".encode() + request.body)
            resource, media = message.get_payload()
            told = json.loads(resource.get_payload())
            if told["contentType"] not in (None, media["content-type"]):
                return 400, {}, {"error": {"message": "Content-Type specified in the upload does not match"}}
            objects[told["name"]] = 1
            return 200, {}, about(told["name"])
        if request.command == "DELETE":
            removals.append(query.get("ifGenerationMatch"))
            return 412, {}, {}
        if path.endswith("/o"):
            names = [it for it in sorted(objects) if it.startswith(query["prefix"]) and it >= query.get("startOffset", "")]
            return 200, {}, {"items": [about(it) for it in names]}
        if path == "/bucket/secret":
            return 403, {}, b"<Error><Code>AccessDenied</Code><Details>ana lacks storage.objects.get</Details></Error>"
        told = {"x-goog-generation": 1, "last-modified": "Thu, 01 Jan 2026 00:00:00 GMT"}
        return (200, told, b"x") if path[8:] in objects else (404, {}, b"")

    with serving(answer) as url:
        config = mount("gs://bucket", endpoint=url, anonymous=True, writable=True, requester_pays=True)
        (larder := make_larder({}, config=config, environment={"GOOGLE_CLOUD_QUOTA_PROJECT": "payer"})).start()
        assert code(larder.s3.put_object, Bucket="lake", Key="a.csv", Body=b"x") == "ok"
        assert "ana lacks" in larder.cli("cat", "/lake/secret", check=False).stderr
        # Somebody replaces it between the copy and the removal.
        moved = larder.cli("mv", "-r", "/lake/from", f"file://{tmp_path}/to", check=False)
        assert moved.returncode != 0 and set(removals) == {"1"}, moved.stderr
        synced = larder.cli("sync", "/lake", f"file://{tmp_path}/all", check=False)
        assert synced.returncode != 0 and "`..` segment are left out: /lake/./odd" in synced.stdout + synced.stderr
