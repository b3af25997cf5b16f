# SPDX-License-Identifier: Apache-2.0
# ruff: noqa: F811
"""Larder between the hub's own client and a hub that behaves as documented."""

import concurrent.futures
import json
import random
import time
import types

import huggingface_hub
import pytest
import urllib3
from huggingface_hub.errors import HfHubHTTPError, RepositoryNotFoundError
from support.harness import FULL, Larder, stop_all
from support.hub_mock import Repository, Zeros, running_hub
from support.hub_site import (
    hub,  # noqa: F401
    new_larder,  # noqa: F401
)
from support.named_keys import allow, code, deny, give
from support.nodes import Cluster
from support.stores import mount, refusal

WEIGHTS, HUGE = random.Random(1).randbytes(8 << 20), 60_000_000_000
DESCRIPTION = {
    "tags": ["base_model:mistralai/Mistral-Small"], "pipeline_tag": "text-generation", "library_name": "transformers",
    "cardData": {"configs": [{"data_files": "in/secret.csv"}]}, "aFieldOfTomorrow": [1],
}


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """One Larder that asks the hub at every request."""
    with running_hub() as hub:
        files = {"config.json": b"{}", "in/secret.csv": b"1", "weights": WEIGHTS, "huge": Zeros(HUGE)}
        hub.repositories = {
            "models/org/model": (model := Repository(files, **DESCRIPTION, resourceGroup={"name": "a team"})),
            "models/org/private": Repository(files, **DESCRIPTION, private=True, echo="Bearer hf_secret"),
            "models/org/unmounted": Repository(files),
            **{f"models/{name}": Repository({"a": b"0"}) for name in ["gpt2", "org/refs", "org/busy", "org/pinned"]},
        }
        model.push({"config.json": b"[]"}, "refs/pr/1")
        pinned = hub.repositories["models/org/pinned"].push({"a": b"1"})
        names = {"lake": "org/model", "request": "org/model@refs%2Fpr%2F1", "private": "org/private", "gpt": "gpt2",
                 "refs": "org/refs", "busy": "org/busy"}
        config = "".join(mount(f"hf://models/{it}", name, endpoint=hub.url, freshness="always") for name, it in names.items())
        config += mount(f"hf://models/org/pinned@{pinned}", "pinned", endpoint=hub.url)
        larder = Larder(tmp_path_factory.mktemp("hub"), {}, {"HF_TOKEN": "hf_secret"}, config=config)
        try:
            larder.start()
            api = huggingface_hub.HfApi(endpoint=larder.http, token=False)
            yield types.SimpleNamespace(hub=hub, larder=larder, api=api, model=model)
        finally:
            stop_all([larder])


def fetch(larder, path, method="GET", **headers):
    return urllib3.request(method, f"{larder.http}/{path}", headers=headers, retries=False, timeout=60)


def read(larder, repository, revision, file="a"):
    """The content, or the code of the refusal."""
    reply = fetch(larder, f"{repository}/resolve/{revision}/{file}")
    return reply.data if reply.status == 200 else reply.headers.get("x-error-code", reply.status)


def test_the_whole_description_is_passed_on(site):
    direct, through = (fetch(it, "api/models/org/model").json() for it in [types.SimpleNamespace(http=site.hub.url), site.larder])
    names = [{it["rfilename"] for it in about.pop("siblings")} for about in [direct, through]]
    del direct["resourceGroup"]
    assert (through, names[1]) == (direct, names[0])
    files = {it.rfilename: it for it in site.api.model_info("org/model", files_metadata=True).siblings}
    assert files["weights"].lfs.size == len(WEIGHTS) and files["config.json"].blob_id
    # It changes without a commit.
    site.model.description["pipeline_tag"] = "fill-mask"
    assert site.api.model_info("org/model").pipeline_tag == "fill-mask"


def test_a_description_shows_no_hidden_name_and_no_token(site):
    hidden = deny("s3:ListBucket", "private", Condition={"StringLike": {"s3:prefix": "in/*"}})
    for name, more in {"all": [], "some": [hidden]}.items():
        token = ":".join(give(site.larder, name, [allow("s3:ListBucket", "private"), *more]).values())
        reply = fetch(site.larder, "api/models/org/private", authorization=f"Bearer {token}")
        assert (reply.json()["tags"], reply.json()["private"]) == (DESCRIPTION["tags"], True)
        assert b"hf_secret" not in reply.data and (b"secret.csv" in reply.data) == (not more)
    # `transformers` ignores a refusal here, but logs this header.
    reply = fetch(site.larder, "api/models/org/private", **{"user-agent": "transformers/5.0"})
    assert reply.status == 404 and "tokenization" in reply.headers["x-hf-warning"]


def test_refs_and_auth_check_show_what_is_mounted(site):
    api, branches = site.api, site.model.branches
    site.model.push({}, "unmounted")
    refs = api.list_repo_refs("org/model", include_pull_requests=True)
    assert [(it.ref, it.target_commit) for it in refs.branches + refs.pull_requests + refs.tags] == [
        ("refs/heads/main", branches["main"][0]), ("refs/pr/1", branches["refs/pr/1"][0])]
    for name in ["gpt2", "org/refs", "org/pinned"]:
        api.auth_check(name)
        # The requests of llama.cpp.
        [branch] = api.list_repo_refs(name).branches
        assert [it.path for it in api.list_repo_tree(name, revision=branch.target_commit, recursive=True)] == ["a"]
    assert api.model_info("org/refs").id == "org/refs"
    for name in ["org/private", "org/unmounted", "unmounted"]:
        for ask in [api.auth_check, api.list_repo_refs]:
            with pytest.raises(RepositoryNotFoundError):
                ask(name)
    api.auth_check("org/private", token=f"{site.larder.access}:{site.larder.secret}")
    with pytest.raises(HfHubHTTPError, match="only reads from Hugging Face"):
        api.auth_check("org/model", write=True)


def test_only_recent_commits_of_the_mounted_revision_are_served(site):
    larder, hub, busy = site.larder, site.hub, site.hub.repositories["models/org/busy"]
    commits = [busy.push({"a": b"%d" % at}) for at in range(210)]
    other = busy.push({"a": b"other"}, "refs/pr/2")
    assert [read(larder, "org/busy", commits[at]) for at in [208, 10]] == [b"208", b"10"]
    assert read(larder, "org/pinned", hub.repositories["models/org/pinned"].branches["main"][1]) == "RevisionNotFound"
    before, unknown = hub.count("/commits/"), [commits[9], other, "refs%2Fpr%2F2", *(f"{at:040}" for at in range(5))]
    with concurrent.futures.ThreadPoolExecutor(len(unknown)) as pool:
        assert set(pool.map(lambda it: read(larder, "org/busy", it), unknown)) == {"RevisionNotFound"}
    assert hub.count("/commits/") - before <= 3 and hub.count(other) == 0
    assert code(larder.s3.get_object, Bucket="busy", Key="a", VersionId=other) == "InvalidArgument"


@pytest.mark.parametrize("has_history", [True, pytest.param(False, marks=FULL)])
def test_a_commit_of_another_node_or_from_before_a_restart(hub, new_larder, has_history):
    hub.repositories["models/org/model"] = model = Repository({"a": b"old"}, tags=["tag"])
    hub.has_history, [old] = has_history, model.commits
    first, second = (new_larder({}, config=mount("hf://models/org/model", endpoint=hub.url, anonymous=True)) for _ in "12")
    first.start()
    assert read(first, "org/model", "main") == b"old"
    new = model.push({"a": b"new"})
    second.start()
    assert [read(it, "org/model", "main") for it in [first, second]] == [b"old", b"new"]
    assert [read(first, "org/model", new), read(second, "org/model", old)] == [b"new", b"old"]
    second.stop()
    second.start()
    about = fetch(second, f"api/models/org/model/revision/{old}").json()
    assert (about["sha"], about["tags"], read(second, "org/model", old)) == (old, ["tag"], b"old")


@FULL
def test_nodes_of_a_cluster_serve_each_commit(hub, new_larder, tmp_path):
    hub.repositories["models/org/model"] = model = Repository({"a": b"old"}, tags=["tag"])
    (key := tmp_path / "key").write_text("k" * 64)
    key.chmod(0o600)
    cluster, [old] = Cluster(new_larder, key, {}), model.commits
    cluster.more = mount("hf://models/org/model", endpoint=hub.url, anonymous=True, shared=True)
    cluster.add()
    new = model.push({"a": b"new"})
    cluster.add()
    cluster.agree()
    for node in cluster.nodes:
        assert [read(node, "org/model", it) for it in [new, old]] == [b"new", b"old"]
        assert fetch(node, f"api/models/org/model/revision/{new}").json()["tags"] == ["tag"]


def test_a_silent_hub_costs_one_timeout(hub, new_larder):
    hub.repositories["models/org/model"] = model = Repository({"a": b"0"}, **DESCRIPTION)
    model.push({"a": b"1"}, "other")
    settings = {"endpoint": hub.url, "freshness": "always", "stale_if_error": "1h"}
    config = mount("hf://models/org/model", **settings) + mount("hf://models/org/model@other", "other", **settings)
    (larder := new_larder({}, config=config)).start()
    paths = ["api/models/org/model/revision/main", "org/model/resolve/main/a"]
    before = [fetch(larder, it).data for it in paths]
    assert b"pipeline_tag" in before[0] and before[1] == b"0"
    hub.reachable.clear()
    try:
        began = time.monotonic()
        with concurrent.futures.ThreadPoolExecutor() as pool:
            assert list(pool.map(lambda it: fetch(larder, it).data, paths)) == before
        assert time.monotonic() - began < 9
    finally:
        hub.reachable.set()


def test_the_address_at_the_cdn_is_kept_while_it_is_valid(site):
    hub, places = site.hub, iter(random.Random(2).sample(range(128), 128))

    def cost(reads):
        """How often cold reads make Larder ask for the address, and the CDN refuse one."""
        def one(at):
            reply = fetch(site.larder, "org/model/resolve/main/weights", range=f"bytes={at}-{at + 99}")
            assert reply.data == WEIGHTS[at:at + 100]

        before = hub.count("/resolve/"), hub.cdn_refusals
        with concurrent.futures.ThreadPoolExecutor(4) as pool:
            list(pool.map(one, [next(places) << 16 for _ in range(reads)]))
        return hub.count("/resolve/") - before[0], hub.cdn_refusals - before[1]

    assert cost(24) == (1, 0)
    hub.signing_key += 1
    assert cost(12)[0] == 1
    hub.signing_key, hub.address_seconds = hub.signing_key + 1, 2
    cost(1)
    hub.address_seconds = 3600
    time.sleep(2)
    assert cost(4) == (1, 0)


def test_a_file_above_50_gb(site, tmp_path):
    class Enough(Exception):
        pass

    class Progress(huggingface_hub.utils.tqdm):
        def update(self, count=1):
            raise Enough(self.total, count)

    with pytest.raises(Enough) as stopped:
        site.api.hf_hub_download("org/model", "huge", cache_dir=tmp_path, tqdm_class=Progress)
    assert stopped.value.args[0] == HUGE and stopped.value.args[1] > 0
    assert fetch(site.larder, "org/model/resolve/main/huge", range=f"bytes={HUGE - 3}-").data == bytes(3)
    for agent in ["curl/8.0", "unknown/None; hf_hub/0.29.0"]:
        headers = fetch(site.larder, "org/model/resolve/main/huge", "HEAD", **{"user-agent": agent}).headers
        assert int(headers.get("x-linked-size", headers["content-length"])) == HUGE


def test_a_login_token_that_expires(hub, new_larder, tmp_path):
    def log_in(token, seconds):
        expiry = f"refresh_token = r\nexpires_at = {int(time.time()) + seconds}"
        (tmp_path / "stored_tokens").write_text(f"[other]\nhf_token = hf_other\n\n[oauth]\nhf_token = {token}\n{expiry}\n")
        (tmp_path / "token").write_text(token)

    kinds = {"public": {}, "private": {"private": True}, "gated": {"gated": "auto"}}
    hub.repositories = {f"models/org/{name}": Repository({"a": b"1", "b": b"2"}, **it) for name, it in kinds.items()}
    config = {name: mount(f"hf://models/org/{name}", name, endpoint=hub.url, freshness="always") for name in kinds}
    log_in("hf_secret", 30 * 86_400 + 3600)
    (larder := new_larder({}, config="".join(config.values()), environment={"HF_HOME": tmp_path})).start()
    larder.wait_for_log("days_left=30")
    get = lambda name: fetch(larder, f"org/{name}/resolve/main/a", authorization=f"Bearer {larder.access}:{larder.secret}")

    hub.tokens = {"hf_refreshed"}
    log_in("hf_secret", -1)
    assert get("public").data == b"1"
    larder.wait_for_log("reading without a token")
    said = [get(name).headers["x-error-message"] for name in ["private", "gated"]]
    said.append(refusal(new_larder({}, config=config["private"], environment={"HF_HOME": tmp_path})))
    for it in said:
        assert "Hugging Face" in it and "`hf auth login` has expired;" in it and "credentials_file" in it

    log_in("hf_refreshed", 3600)
    assert [get(name).data for name in kinds] == [b"1"] * 3
    (tmp_path / "token").unlink()
    assert get("public").data == b"1"
    assert "hf_secret" not in larder.log.read_text() + json.dumps(said)


@pytest.mark.parametrize(("name", "token", "cause", "remedy"), [
    ("org/model", "hf_revoked", "the token in HF_TOKEN is expired, revoked", "restart Larder"),
    ("org/typo", "hf_secret", "models/org/typo is not visible", "check the name"),
    ("org/model@v9", "hf_secret", "the revision v9", "mount an existing branch"),
])
def test_a_refusal_names_the_store_the_cause_and_the_remedy(hub, new_larder, name, token, cause, remedy):
    hub.repositories["models/org/model"] = Repository({"a": b"1"})
    said = refusal(new_larder({}, config=mount(f"hf://models/{name}", endpoint=hub.url), environment={"HF_TOKEN": token}))
    assert "Hugging Face" in said and cause in said and remedy in said and token not in said
