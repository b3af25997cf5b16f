# SPDX-License-Identifier: Apache-2.0
"""How the Python package is installed, finds Larder, signs, and reports a wrong setting."""

import importlib
import importlib.metadata
import os
import pickle
import subprocess
import sys
import time
import tomllib
import urllib.parse

import pytest
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from support.harness import FULL, ROOT, free_port, until
from support.named_keys import allow, client, give
from support.python_nodes import Relay, keys_of, node_over_directory, run_script, write_files

NAMES = ["a b+c", "100%", "q?x=1&y#z", "é/日本語", "<&>\"'", "line\nbreak", "a@b", "~*"]
LIST = "import larder; print(len(list(larder.Client().list('/lake'))))"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with node_over_directory(tmp_path_factory.mktemp("node")) as node:
        write_files(node.store, {name: name.encode() for name in NAMES})
        node.start()
        yield node


def count(client):
    return len(list(client.list("/lake")))


def test_the_package_is_typed_and_needs_nothing_else(package, package_path):
    assert package.__file__.startswith(str(package_path))
    assert (package_path / "larder" / "py.typed").exists()
    assert all("extra ==" in it for it in importlib.metadata.requires("larder-client"))
    workspace = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]
    assert package.__version__ == workspace["package"]["version"]
    # Without site-packages, only the standard library can be imported.
    script = "import larder, threading; print(threading.active_count())"
    assert run_script(package_path, "-S", "-c", script) == "1\n"


@FULL
def test_the_package_installs_from_a_git_url(tmp_path):
    if not (ROOT / ".git").exists():
        pytest.skip("this is not a git checkout")
    command = [sys.executable, "-m", "pip", "install", "--no-index", "--no-build-isolation"]
    url = f"git+file://{ROOT}#subdirectory=python"
    subprocess.run([*command, "--target", tmp_path, url], check=True, capture_output=True)
    assert run_script(tmp_path, "-c", "import larder; print(larder.Client.__name__)") == "Client\n"


@pytest.mark.parametrize("token", [None, "a/token+="])
def test_signatures_equal_those_of_botocore(package, token):
    signing = importlib.import_module("larder._signing")
    for name in NAMES:
        query = {"prefix": name, "uploads": "", "a-b": "1", "a": "2"}
        encoded = urllib.parse.urlencode(query, quote_via=urllib.parse.quote)
        url = f"http://node:9710/lake/{urllib.parse.quote(name)}?{encoded}"
        request = AWSRequest("PUT", url, {"x-amz-meta-note": " two  spaces "}, name.encode())
        S3SigV4Auth(Credentials("key", "secret", token), "s3", "us-east-1").add_auth(request)
        headers = {key.lower(): value for key, value in request.headers.items()}
        expected = headers.pop("authorization")
        target, keys = signing.encode_target(f"/lake/{name}", query), ("key", "secret", token)
        headers["host"] = "node:9710"
        signed = signing.authorization(signing.Credentials(*keys), "s3", "PUT", target, headers)
        assert signed == expected


def test_settings_come_from_the_environment_or_the_state_directory(package_path, node, tmp_path):
    with Relay(node) as decoy:
        misleading = dict.fromkeys(["http_proxy", "HTTP_PROXY", "AWS_ENDPOINT_URL"], decoy.url)
        misleading |= {"AWS_ACCESS_KEY_ID": "of", "AWS_SECRET_ACCESS_KEY": "the store"}
        (tmp_path / "larder").symlink_to(node.state)
        (tmp_path / "larder.toml").write_text('state = "larder"\n')
        for environment in [
            {"LARDER_STATE": node.state},
            {"XDG_STATE_HOME": tmp_path, "XDG_CONFIG_HOME": tmp_path},
            {"LARDER_CONFIG": tmp_path / "larder.toml"},
            {"LARDER_STATE": tmp_path, "LARDER_ENDPOINT": node.url}
            | {f"LARDER_{name.upper()}": value for name, value in keys_of(node).items()},
        ]:
            printed = run_script(package_path, "-c", LIST, **misleading, **environment)
            assert int(printed) == len(NAMES)
        assert not decoy.connections


def test_arguments_outrank_the_environment(package, node, monkeypatch):
    monkeypatch.setenv("LARDER_ENDPOINT", f"127.0.0.1:{free_port()}")
    for name in ["ACCESS_KEY", "SECRET_KEY", "SESSION_TOKEN"]:
        monkeypatch.setenv(f"LARDER_{name}", "wrong")
    assert count(package.Client(node.url, **keys_of(node))) == len(NAMES)
    assert count(package.Client(state=node.state)) == len(NAMES)


def test_listings_keep_unusual_names(package, node):
    lake = package.Client(state=node.state)
    listed = {it.path: it.size for it in lake.list("larder://lake")}
    assert listed == {f"/lake/{name}": len(name.encode()) for name in NAMES}
    directories = [it.path for it in lake.list("lake", recursive=False) if it.is_directory]
    assert directories == ["/lake/é/"]
    assert [it.path for it in lake.list("/", recursive=False)] == ["/lake/"]
    (file,), head = lake.list("/lake/é"), node.s3.head_object(Bucket="lake", Key="é/日本語")
    assert (file.etag, file.modified.date()) == (
        head["ETag"].strip('"'),
        head["LastModified"].date(),
    )
    with pytest.raises(FileNotFoundError, match="no mount"):
        list(lake.list("/pond"))


@pytest.mark.parametrize("source", ["variables", "file"])
def test_expired_keys_are_read_again_from_their_source(package, node, monkeypatch, tmp_path, source):
    sts = client(node, give(node, source, [allow("*")]), "sts")
    # boto3 would insist on a quarter of an hour.
    sts.meta.events.register("before-call", lambda params, **_: params["body"].update(DurationSeconds=lifetime))

    def export():
        keys = sts.get_session_token()["Credentials"]
        values = [keys[it] for it in ("AccessKeyId", "SecretAccessKey", "SessionToken")]
        if source == "file":
            monkeypatch.setenv("LARDER_STATE", str(tmp_path))
            profile = "[default]\naws_access_key_id={}\naws_secret_access_key={}\naws_session_token={}"
            (tmp_path / "credentials").write_text(profile.format(*values))
        else:
            for variable, value in zip(["ACCESS_KEY", "SECRET_KEY", "SESSION_TOKEN"], values, strict=True):
                monkeypatch.setenv(f"LARDER_{variable}", value)

    lifetime = 1
    export()
    lake = pickle.loads(pickle.dumps(package.Client(node.url)))  # as a worker process gets it
    time.sleep(2)
    with pytest.raises(PermissionError, match="LARDER_"):
        count(lake)
    with pytest.raises(PermissionError, match="expired"):
        importlib.import_module("larder.fsspec").LarderFileSystem(node.url, skip_instance_cache=True).exists("lake/a")
    lifetime = 900
    export()
    assert count(lake) == len(NAMES)


def test_temporary_keys_work_and_secrets_are_never_shown(package, node):
    sts = client(node, give(node, "ana", [allow("*")]), "sts")
    role = {"RoleArn": "arn:aws:iam::000000000000:role/ana", "RoleSessionName": "job"}
    pair = sts.assume_role(**role)["Credentials"]
    secret, token = pair["SecretAccessKey"], pair["SessionToken"]
    keys = {"access_key": pair["AccessKeyId"], "secret_key": secret, "session_token": token}
    lake = package.Client(node.url, **keys)
    assert count(pickle.loads(pickle.dumps(lake))) == len(NAMES)
    shown = [repr(lake), repr(vars(lake._transport))]
    for wrong, kind in [
        ({"secret_key": secret + "x"}, PermissionError),
        ({"session_token": token[:-2]}, PermissionError),
        ({"session_token": token + "\nx"}, ValueError),
        ({"access_key": None}, ValueError),
        ({"endpoint": f"http://key:{secret}@127.0.0.1:{node.s3_port}"}, ValueError),
    ]:
        with pytest.raises(kind) as raised:
            count(package.Client(**{"endpoint": node.url, **keys, **wrong}))
        shown.append(repr(raised.value))
    assert secret not in str(shown) and token[:-2] not in str(shown)


def test_a_wrong_address_is_explained(package, node, tmp_path):
    for endpoint, words in [
        (node.http, f"S3 is at {node.url}"),
        (node.url.replace("http:", "https:"), "try http://"),
        (f"127.0.0.1:{free_port()}", "refused.*check that it is running"),
    ]:
        with pytest.raises(ConnectionError, match=words):
            count(package.Client(endpoint, **keys_of(node), timeout=0.3 if "ref" in words else 60))
    with pytest.raises(ConnectionError, match="start `larder up`"):
        package.Client(state=tmp_path)
    with pytest.raises(PermissionError, match="no keys were found"):
        count(package.Client(node.url, state=tmp_path))
    for endpoint in ["", [], "ftp://node", "http://node/lake", "node:port", "http://"]:
        with pytest.raises(ValueError, match="use a URL"):
            package.Client(endpoint, state=tmp_path)


def test_tls_is_verified_against_the_ca_file(package, tmp_path):
    command = """openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=node
        -addext subjectAltName=IP:127.0.0.1 -keyout key.pem -out ca.pem"""
    subprocess.run(command.split(), cwd=tmp_path, check=True, capture_output=True)
    config = f'[s3]\ncertificate_file = "{tmp_path}/ca.pem"\nkey_file = "{tmp_path}/key.pem"\n'
    with node_over_directory(tmp_path, config=config) as node:
        files = write_files(node.store, {"a": os.urandom(1 << 20)})
        until(node.spawn().ready)
        lake = package.Client(state=node.state, ca_file=tmp_path / "ca.pem")
        assert count(lake) == 1
        assert pickle.loads(pickle.dumps(lake)).read("/lake/a") == files["/lake/a"]
        with pytest.raises(ConnectionError, match="certificate.*ca_file"):
            count(package.Client(state=node.state))
        with pytest.raises(ConnectionError, match="https://|scheme"):
            count(package.Client(f"127.0.0.1:{node.s3_port}", state=node.state))


def test_the_address_of_a_store_is_explained_and_skipped(package, node, minio):
    with pytest.raises(ConnectionError, match="another S3 server"):
        package.Client(minio.url, **keys_of(node)).read("/lake/missing")
    with pytest.raises(FileNotFoundError, match="/lake/missing"):
        package.Client([minio.url, node.url], **keys_of(node)).read("/lake/missing")
