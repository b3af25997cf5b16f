# SPDX-License-Identifier: Apache-2.0
# ruff: noqa: F811
"""Hugging Face as a store and as a face, and plain web servers."""

import hashlib
import os
import pathlib
import subprocess
import sys
import tempfile
import time

import huggingface_hub
import pytest
import urllib3
from support.harness import FULL, call, clean_environment, free_port, is_free, until
from support.hub_server import hub  # noqa: F401
from support.named_keys import allow, client, code, deny, get, give
from support.stores import mount, refusal, serving


def download(larder, repository, **variables):
    """What the hub's own client gets on a machine that has nothing yet, or its last word."""
    home = tempfile.mkdtemp(dir=larder.directory)
    script = f"import huggingface_hub as hub; print(hub.snapshot_download('{repository}'))"
    environment = {**clean_environment(), "HF_ENDPOINT": larder.http, "HF_HOME": home, **variables}
    done = subprocess.run([sys.executable, "-c", script], env=environment, capture_output=True, text=True)
    place = pathlib.Path(done.stdout.strip())
    return done.stderr if done.returncode else {
        str(it.relative_to(place)): it.read_bytes() for it in place.rglob("*") if it.is_file()}


def test_a_second_machine_costs_the_hub_nothing(make_larder, hub, tmp_path):
    config = mount("hf://models/org/model", endpoint=hub.url, anonymous=True)
    (larder := make_larder({}, config=config, fuse=tmp_path / "mnt")).start()
    assert download(larder, "org/model") == hub.files
    hub.requests = hub.sent = 0
    assert download(larder, "org/model") == hub.files
    assert {name: (larder.fuse / "lake" / name).read_bytes() for name in hub.files} == hub.files
    assert hub.requests == 0
    larder.stop()
    larder.config += 'freshness = "always"'
    larder.start()
    hub.files["config.json"] = b"[1]"
    assert download(larder, "org/model") == hub.files and hub.sent == 3
    assert "Larder has no mount of this repository" in download(larder, "org/other")
    wrong = make_larder({}, config=config.replace("org/model", "org/model@v9"))
    assert "the revision v9 of models/org/model does not exist" in refusal(wrong)


def test_a_private_model_is_for_keys(make_larder, hub, tmp_path):
    hub.is_private, config = True, mount("hf://models/org/model", endpoint=hub.url)
    assert "provide a token" in refusal(make_larder({}, config=config, environment={"HF_HOME": tmp_path}))
    (larder := make_larder({}, config=config, environment={"HF_TOKEN": "hf_secret"})).start()
    token = ":".join((pair := give(larder, "ana", [allow("*")])).values())
    session = client(larder, pair, "sts").get_session_token()["Credentials"]
    parts = [session[it] for it in ("AccessKeyId", "SecretAccessKey", "SessionToken")]
    tree = lambda token: urllib3.request(
        "GET", f"{larder.http}/api/models/org/model/tree/main", headers={"authorization": f"Bearer {token}"}).status
    assert [tree(":".join(it)) for it in (parts, parts[:2])] == [200, 404]
    assert download(larder, "org/model", HF_TOKEN=token) == hub.files
    assert "set HF_TOKEN" in download(larder, "org/model", HF_TOKEN=token[:-1])
    give(larder, "ana", [allow("s3:ListBucket")], verb="set")
    assert "403" in download(larder, "org/model", HF_TOKEN=token)
    hidden = deny("s3:ListBucket", Condition={"StringLike": {"s3:prefix": "in/*"}})
    give(larder, "ana", [allow("s3:ListBucket"), hidden], verb="set")
    api = huggingface_hub.HfApi(endpoint=larder.http, token=token)
    assert [it.path for it in api.list_repo_tree("org/model", recursive=True)] == ["config.json", "empty"]
    assert [it.rfilename for it in api.model_info("org/model").siblings] == ["config.json", "empty"]


def test_a_gated_model_whose_names_are_public_wants_a_token(make_larder):
    large = {"type": "file", "path": "weights", "oid": "1", "size": 1, "lfs": {"oid": "*" * 64, "size": 1}}
    about = {"sha": "a" * 40, "private": False, "gated": "manual"}
    with serving(lambda request: (200, {}, [large] if "/tree/" in request.path else about)) as url:
        assert "provide a token" in refusal(make_larder({}, config=mount("hf://models/org/model", endpoint=url, anonymous=True)))


def test_a_tree_goes_on_when_the_limit_of_the_hub_ends(make_larder):
    pages = []

    def answer(request):
        if "/tree/" not in request.path:
            return 200, {}, {"sha": "a" * 40, "private": False}
        pages.append((page := request.path.partition("?")[2], time.monotonic()))
        if len(pages) == 2:
            return 429, {"ratelimit": '"api";r=0;t=1'}, {}
        link = {} if page == "cursor=2" else {"link": '</?cursor=2>; rel="next"'}
        return 200, link, [{"type": "file", "path": page, "oid": "1"}]

    with serving(answer) as url:
        (larder := make_larder({}, config=mount("hf://datasets/org/set", endpoint=url, anonymous=True))).start()
        until(lambda: len(pages) > 2)
        assert larder.s3.list_objects_v2(Bucket="lake")["KeyCount"] == 2
        assert [page for page, _ in pages] == ["recursive=true", "cursor=2", "cursor=2"]
        assert pages[2][1] - pages[1][1] >= 1


def test_a_model_without_an_owner_in_one_commit(make_larder):
    sha, tree = "a" * 40, [{"type": "file", "path": name, "oid": "1", "size": 2} for name in ["a +ü", "b"]]

    def answer(request):
        assert request.headers["authorization"] == "Bearer hf_secret"
        return 200, {}, {f"/api/models/gpt2/revision/{sha}": {"sha": sha, "private": False},
                         f"/api/models/gpt2/tree/{sha}?recursive=true": tree, f"/gpt2/resolve/{sha}/b": b"hi"}[request.path]

    with serving(answer) as url:
        config = mount(f"hf://models/gpt2@{sha}", endpoint=url)
        (larder := make_larder({}, config=config, environment={"HF_TOKEN": "hf_secret\n"})).start()
        api = huggingface_hub.HfApi(endpoint=larder.http, token=False)
        assert api.model_info("GPT2").sha == sha
        assert [it.path for it in api.get_paths_info("gpt2", ["a +ü", "none"], revision=sha)] == ["a +ü"]
        assert call(f"{larder.http}/gpt2/resolve/{sha}/b") == "hi"
        assert not api.revision_exists("gpt2", "main")


@FULL
def test_a_real_model(make_larder):
    name = "sentence-transformers/all-MiniLM-L6-v2"
    (larder := make_larder({}, config=mount(f"hf://models/{name}", anonymous=True))).start()
    weights = download(larder, name)["model.safetensors"]
    assert hashlib.sha256(weights).hexdigest() in larder.cli("stat", "/lake/model.safetensors").stdout


@pytest.mark.parametrize("etag", ["on", "off"])
def test_a_web_server(make_larder, tmp_path, etag):
    (tmp_path / "data/d").mkdir(parents=True)
    (file := tmp_path / "data/d/a ü").write_bytes(body := os.urandom(200_000))
    port = free_port()
    (tmp_path / "names").write_text(f"\ufeff./d/a ü\r\n\r\nhttp://127.0.0.1:{port}/data/d/a%20%C3%BC\n")
    (tmp_path / "conf").write_text(f"""daemon off; master_process off; pid pid; events {{}}
        http {{ access_log off; gzip on; etag {etag}; server {{ listen 127.0.0.1:{port}; root .; }} }}""")
    with subprocess.Popen(["/usr/sbin/nginx", "-p", tmp_path, "-e", "log", "-c", "conf"]) as nginx:
        try:
            until(lambda: not is_free(port))
            url = f"http://127.0.0.1:{port}/data"
            config = mount(url, names_file=tmp_path / "names", freshness="always") + mount(url, "bare")
            (larder := make_larder({}, config=config, fuse=tmp_path / "mnt")).start()
            assert larder.s3.get_object(Bucket="bare", Key="d/a ü", Range="bytes=-9")["Body"].read() == body[-9:]
            assert [it.read_bytes() for it in (larder.fuse / "lake").glob("*/*")] == [body]
            file.write_bytes(b"new")
            assert [get(larder.s3, key) for key in ["d/a ü", "none", "../conf"]] == [b"new", "NoSuchKey", "NoSuchKey"]
            assert [code(larder.s3.get_object, Bucket=it, Key="d") for it in ["lake", "bare"]] == ["NoSuchKey"] * 2
            assert "names_file" in larder.cli("ls", "/bare", check=False).stderr
        finally:
            nginx.terminate()


def test_a_web_server_without_head_and_what_is_wrong_with_a_mount(make_larder, tmp_path):
    def answer(request):
        body = {"/my%20data/a": b"abc", "/my%20data/empty": b""}.get(request.path)
        if request.command == "HEAD" or body is None:
            return 403, {}, b""
        if request.headers["range"] != "bytes=0-0":
            return 200, {"etag": '"1"'}, body
        return (206, {"etag": '"1"', "content-range": "bytes 0-0/3"}, body[:1]) if body else (416, {}, b"")

    with serving(answer) as url:
        (names := tmp_path / "names").write_text(f"{url}/my%20data/a\nempty")
        (larder := make_larder({}, config=mount(f"{url}/my data", names_file=names))).start()
        assert [it["Size"] for it in larder.s3.list_objects_v2(Bucket="lake")["Contents"]] == [3, 0]
        names.write_text(f"a\n{url}/other/b?sig=secret")
        assert f": {url}/other/b; list only" in refusal(make_larder({}, config=larder.config))
    (tmp_path / "larder.toml").write_text(mount(url))
    said = make_larder({}).cli("doctor", "--config", tmp_path / "larder.toml", check=False).stdout
    assert "lake: the store is reachable" not in said and "check that the store is running" in said
