# SPDX-License-Identifier: Apache-2.0
"""Google Cloud Storage: a server for its data, and small ones for its credentials."""

import gzip
import json
import subprocess

import pytest
from conftest import FULL, call
from named_keys import get
from stores import conforms, is_a_whole_store, mount, refusal, serving, started


@FULL
@pytest.mark.timeout(900)
def test_a_bucket_of_google(make_larder, tmp_path):
    with started("fake-gcs.sh", tmp_path / "server") as url:
        call(f"{url}/storage/v1/b", "POST", {"name": "bucket"})
        conforms("gs://bucket/a prefix", {}, endpoint=url, anonymous=True)
        config = mount("gs://bucket/p", endpoint=url, anonymous=True, writable=True)
        is_a_whole_store(larder := make_larder({}, config=config, fuse=tmp_path / "mnt"), tmp_path)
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
        assert "no credentials work" in refusal(make_larder({}, config=config, environment=environment))


def test_hmac_keys_go_by_s3(make_larder, origin, bucket, tmp_path):
    origin.s3.put_object(Bucket=bucket, Key="a", Body=b"x")
    (tmp_path / "keys").write_text(f"[gs]\naws_access_key_id = {origin.access}\naws_secret_access_key = {origin.secret}")
    config = mount(f"gs://{bucket}", endpoint=origin.url, profile="gs", credentials_file=tmp_path / "keys")
    (larder := make_larder({}, config=config)).start()
    assert get(larder.s3, "a") == b"x"
