# SPDX-License-Identifier: Apache-2.0
"""Identities that a platform provides. Each test names a loopback address for the metadata service."""

import time

import pytest
from support.clouds import Azure, Blob, Google, daemon, parse
from support.harness import FULL
from support.named_keys import get
from support.stores import mount, refusal, serving


def token():
    return 200, {}, {"access_token": "good", "expires_in": 3600, "expires_on": str(int(time.time()) + 3600)}


@pytest.mark.parametrize(("variables", "header", "version", "client"), [
    (("IDENTITY_ENDPOINT", "IDENTITY_HEADER"), "x-identity-header", "2019-08-01", "client_id"),
    (("MSI_ENDPOINT", "MSI_SECRET"), "secret", "2017-09-01", "clientid"),
])
def test_the_identity_endpoint_of_an_azure_platform(tmp_path, variables, header, version, client):
    azure, paths = Azure(), []
    azure.blobs["a"] = Blob(b"x")

    def answer(request):
        path, query = parse(request)
        if path.startswith("/box"):
            return azure(request) if request.headers["authorization"] == "Bearer good" else (401, {}, b"")
        paths.append(path)
        expected = {"api-version": version, "resource": "https://storage.azure.com/", client: "ours"}
        return token() if (query, request.headers[header]) == (expected, "hush") else (400, {}, b"")

    with serving(answer) as url:
        environment = {"PATH": "/none", "AZURE_IMDS_ENDPOINT": f"{url}/machine", variables[0]: f"{url}/msi", variables[1]: "hush"}
        config = mount("az://box", endpoint=url)
        with daemon(tmp_path, config, {**environment, "AZURE_CLIENT_ID": "ours"}) as larder:
            larder.start()
            assert (get(larder.s3, "a"), paths) == (b"x", ["/msi"])
        with daemon(tmp_path, config, {**environment, "AZURE_CLIENT_ID": "theirs"}) as larder:
            said = refusal(larder)
            assert variables[0] in said and "AZURE_CLIENT_ID" in said and "hush" not in said
            assert set(paths) == {"/msi"}


def late_service(store, is_up):
    def answer(request):
        if "token" not in request.path:
            return store(request)
        if not is_up:
            raise ConnectionAbortedError("closes the connection without a reply")
        return token()

    return serving(answer)


def metadata_at(url, home):
    return {"PATH": "/none", "HOME": home, "GCE_METADATA_HOST": url[7:], "AZURE_IMDS_ENDPOINT": f"{url}/token"}


@pytest.mark.parametrize("uri", ["gs://bucket", "az://box"])
def test_a_metadata_service_may_be_late_for_a_new_pod(tmp_path, uri):
    google, azure, is_up = Google(), Azure(), []
    google.store("a", b"x")
    azure.blobs["a"] = Blob(b"x")
    with (late_service(google if uri.startswith("gs") else azure, is_up) as url,
          daemon(tmp_path, mount(uri, endpoint=url), metadata_at(url, tmp_path)) as larder):
        larder.start()
        larder.wait_for_log("metadata service")
        is_up.append(True)
        assert get(larder.s3, "a") == b"x"


@FULL
def test_a_metadata_service_that_never_answers_ends_the_start(tmp_path):
    with (late_service(Google(), []) as url,
          daemon(tmp_path, mount("gs://bucket", endpoint=url), metadata_at(url, tmp_path)) as larder):
        assert "no usable credentials" in refusal(larder)
