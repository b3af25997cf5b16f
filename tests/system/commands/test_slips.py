# SPDX-License-Identifier: Apache-2.0
"""An empty variable, a missing slash or a forgotten flag destroys nothing, on any route."""

import importlib
import json
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.harness import Proxy, until
from support.overviews import api, own
from support.snapshots import lines, refusal, upload_in_one_part

FILES = ["train-v2/a", "train/a", "train/b"]


@pytest.fixture
def node(larder_on, minio, tmp_path):
    bucket = minio.bucket()
    (tmp_path / "disk").mkdir()
    node = larder_on(minio, {"lake": f"s3://{bucket}", "disk": f"file://{tmp_path}/disk"}, writable=["lake", "disk"])
    node.bucket = bucket
    node.put = lambda key, body=b"rows": minio.s3.put_object(Bucket=bucket, Key=key, Body=body)
    node.stored_keys = lambda: [it["Key"] for it in minio.s3.list_objects_v2(Bucket=bucket).get("Contents", [])]
    for key in FILES:
        node.put(key)
    node.start()
    return node


def post(node, route, body):
    """The last line of the control socket's reply."""
    command = ["curl", "-sS", "--unix-socket", node.state / "larder.sock", f"http://larder/v1/{route}"]
    command += ["-H", "Content-Type: application/json", "-d", json.dumps(body)]
    return json.loads(subprocess.check_output(command).splitlines()[-1])


def run_job(node, work, **more):
    node.cli("jobs", post(node, "jobs", {"work": work, **more})["id"], "--follow")


def is_warm(node, path):
    return node.cli("explain", path, "--warm", check=False).returncode == 0


def pins(node):
    return [it["path"] for it in lines(node, "pins")]


def test_a_whole_mount_is_emptied_only_if_that_is_confirmed(node, package, tmp_path):
    for command in [["rm", "-r", "/lake/"], ["rm", "-r", "lake", "--detach"], ["rm", "-r", "/lake", "--include", "a"],
                    ["mv", "-r", "/lake/", "/disk/moved"], ["mv", "-r", "/lake//", f"file://{tmp_path}/moved"]]:
        assert "is a whole mount" in refusal(node, *command)
    for work in [{"remove": {"path": "/lake"}}, {"copy": {"from": "/lake/", "to": "/disk/moved/", "moves": True}}]:
        assert "is a whole mount" in post(node, "jobs", {"work": work})["message"]
    fs = importlib.import_module("larder.fsspec").LarderFileSystem(state=node.state)
    for call in [lambda: fs.rm("lake/", recursive=True), lambda: fs.mv("larder://lake", "disk/moved")]:
        with pytest.raises(ValueError, match="is a whole mount"):
            call()
    assert "3 files" in node.cli("rm", "-r", "/lake", "--dry-run").stderr and node.stored_keys() == FILES
    node.cli("mv", "-r", "--yes", "/lake", "/disk/moved")
    assert node.stored_keys() == []
    node.put("a")
    fs.rm("lake", recursive=True, yes=True)
    run_job(node, {"remove": {"path": "/disk"}}, yes=True)
    assert node.stored_keys() == [] and not node.cli("ls", "-r", "/disk").stdout


def test_the_root_of_a_directory_store_has_no_other_spelling(node, tmp_path):
    (tmp_path / "disk/file").write_text("stays")
    for path in ["/disk//", "/disk///", "/disk/.", "/disk/./", "/disk/none/.."]:
        refusal(node, "rm", "-r", path)
    assert (tmp_path / "disk/file").exists()


def test_free_spares_siblings_and_pins(node, package):
    node.cli("load", "/lake/train"), node.cli("load", "/lake/train-v2", "--pin")
    assert lines(node, "free", "-r", "/lake/train")[0]["files"] == 2
    assert not is_warm(node, "/lake/train")
    for words in [["/lake"], ["/lake/train-v2/", "--detach"], ["/lake/train-v2/a"]]:
        assert "has pinned files: /lake/train-v2;" in refusal(node, "free", "-r", *words)
    assert api(node, "free", own(node), {"path": "/lake/", "recursive": True}) == 400
    client = package.Client(state=node.state)
    with pytest.raises(ValueError, match="has pinned files"):
        client.free("/lake/train-v2", recursive=True)
    assert is_warm(node, "/lake/train-v2") and pins(node) == ["/lake/train-v2"]
    node.cli("load", "/lake/train", "--pin")
    assert client.free("/lake/train", recursive=True, unpin=True) and pins(node) == ["/lake/train-v2"]
    node.cli("free", "-r", "--unpin", "/lake")
    assert not is_warm(node, "/lake/train-v2") and not pins(node)


@pytest.mark.parametrize("slash", ["", "/"])
def test_a_path_means_one_directory_with_or_without_a_slash(node, slash):
    node.put("train/", b""), node.put("empty/", b"")
    train = f"/lake/train{slash}"
    node.cli("load", f"/lake/empty{slash}")
    node.cli("load", train, "--pin")
    node.cli("stat", "/lake/train/")
    assert lines(node, "explain", train, "--warm")[0]["is_directory"] and not is_warm(node, "/lake/train-v2")
    assert api(node, f"explain?path=%2Flake%2Ftrain{'%2F' * len(slash)}", own(node)) == 409
    for command in [["rm", train], ["mv", train, "/lake/moved"], ["cp", train, "/lake/copy"]]:
        assert "--recursive" in refusal(node, *command)
    node.cli("pins", "--release", train)
    node.cli("rules", "set", "/lake/train", "--priority", "low")
    assert post(node, "rules/remove", {"path": train}) is None
    assert post(node, "snapshots", {"create": {"snapshot": "lake--v", "path": f"train{slash}", "keep": True}}) == {"end": None}
    assert "train-v2" not in node.cli("ls", "-r", "/lake@v").stdout
    run_job(node, {"scan": {"path": train}})
    run_job(node, {"copy": {"from": train, "to": f"/lake/copy{slash}"}})
    run_job(node, {"verify": {"from": train, "to": f"/lake/copy{slash}"}})
    run_job(node, {"remove": {"path": train}})
    assert [it for it in node.stored_keys() if it.startswith("train")] == ["train-v2/a"]


def test_a_snapshot_that_could_not_be_restored_is_refused(node, minio, package, tmp_path):
    (tmp_path / "disk/file").write_text("a month of work")
    for words in [["lake", "v"], ["lake", "v", "--detach"], ["disk", "v"], ["disk", "v", "--detach"]]:
        assert "add --keep" in refusal(node, "snapshot", "create", *words)
    assert "versioning is off" in post(node, "jobs", {"work": {"snapshot": {"path": "/lake/", "name": "v"}}})["message"]
    client = package.Client(state=node.state)
    with pytest.raises(ValueError, match="add --keep"):
        client.create_snapshot("/lake/train", "v")
    assert client.create_snapshot("/lake/train", "bare", no_keep=True).unprotected_files == 2

    # The files are older than the versioning, so their version id is `null`.
    minio.s3.put_bucket_versioning(Bucket=node.bucket, VersioningConfiguration={"Status": "Enabled"})
    assert client.create_snapshot("/lake/train", "v").unprotected_files == 0
    node.put("train/a", b"oops")
    node.cli("snapshot", "restore", "lake@v", "--yes")
    assert minio.s3.get_object(Bucket=node.bucket, Key="train/a")["Body"].read() == b"rows"

    rule = {"ID": "old", "Status": "Enabled", "Filter": {"Prefix": "train/"}, "NoncurrentVersionExpiration": {"NoncurrentDays": 1}}
    minio.s3.put_bucket_lifecycle_configuration(Bucket=node.bucket, LifecycleConfiguration={"Rules": [rule]})
    assert "expires old versions" in refusal(node, "snapshot", "create", "lake", "w", "train")
    node.cli("snapshot", "create", "lake", "w", "train-v2")


def test_python_is_told_of_files_that_a_snapshot_lacks(node, package, tmp_path):
    (tmp_path / "disk/file").write_text("1")
    (tmp_path / "disk/dangling").symlink_to("nowhere")
    with pytest.raises(OSError, match="dangling"):
        package.Client(state=node.state).create_snapshot("/disk", "v", keep=True)


def test_python_is_told_of_a_load_that_did_not_fit(node, package):
    node.put("train/large", bytes(3 << 20))
    node.cli("rules", "set", "/lake/train", "--quota", "1MiB")
    with pytest.raises(OSError, match="not fit"):
        package.Client(state=node.state).load("/lake", wait=True)


def test_a_report_that_lacks_lines_is_an_error(larder_on, minio, node, tmp_path):
    proxy = Proxy(minio.url, tmp_path / "requests.log")
    try:
        (slow := larder_on(minio, {"lake": f"s3://{node.bucket}"}, environment={"AWS_ENDPOINT_URL": proxy.url})).start()
        proxy.faults({"match": {"method": "GET", "path_contains": "train"}, "action": {"status": {"code": 503}}})
        with ThreadPoolExecutor() as pool:
            loading = pool.submit(slow.cli, "load", "/lake/train/", "--report", tmp_path / "report", check=False)
            [job] = until(lambda: lines(slow, "jobs"))
            (slow.state / f"jobs/{job['id']}.files").symlink_to("/dev/full")
            proxy.faults()
        assert loading.result().returncode and "the list of files is incomplete" in loading.result().stderr
    finally:
        proxy.stop()


def test_verify_passes_a_file_without_a_checksum_only_on_request(node, minio):
    upload_in_one_part(minio.s3, node.bucket, "train/parts", b"rows")
    assert "/lake/train/parts: the store has no checksum" in refusal(node, "verify", "/lake/train")
    assert lines(node, "jobs")[-1]["outcome"] == "failed"
    assert "2 files, 8 B verified (1 other" in node.cli("verify", "/lake/train", "--allow-unchecked").stderr


def test_free_spares_a_pinned_file(node):
    node.cli("load", "/lake/train", "--pin")
    assert "has pinned files: /lake/train;" in refusal(node, "free", "/lake/train/a")
    assert is_warm(node, "/lake/train")
    assert lines(node, "free", "--unpin", "/lake/train/a")[0]["files"] == 1 and pins(node) == ["/lake/train"]


def test_a_verify_that_checks_no_file_fails(node):
    for paths in [["/lake/train", "/lake/train-v2"], ["/lake/train"]]:
        assert "nothing was verified" in refusal(node, "verify", *paths, "--include", "*.parquet")


def test_set_keeps_the_settings_of_a_rule_that_it_does_not_name(node):
    def settings(*words):
        [rule] = lines(node, "rules", "set", "/lake/train/", *words)
        return rule["quota_bytes"], rule.get("write_back"), rule["priority"], rule["cache"]

    assert settings("--write-back", "--priority", "low") == (None, True, "low", True)
    assert settings("--quota", "1MiB") == (1 << 20, True, "low", True)
    assert settings("--unset", "write-back", "--unset", "priority") == (1 << 20, None, "normal", True)


def test_the_pin_of_a_rule_is_a_pin_like_any_other(node):
    node.config = '[[rules]]\npath = "/lake/train-v2"\npin = "1MiB"'
    node.stop(), node.start()
    node.cli("rules", "set", "/lake/train", "--pin", "100MiB", "--priority", "low")
    node.cli("load", "/lake")
    assert pins(node) == ["/lake/train", "/lake/train-v2"]
    assert "pinned     /lake/train, up to 100 MiB, by its rule" in node.cli("explain", "/lake/train").stdout
    assert "pinned     /lake/train, up to 100 MiB" in node.cli("explain", "/lake/train/a").stdout
    assert "left for pins" in refusal(node, "rules", "set", "/lake/train", "--pin", "1PiB")
    assert "has pinned files" in refusal(node, "free", "-r", "/lake/train") and is_warm(node, "/lake/train")
    assert "stays pinned by a rule of the configuration" in refusal(node, "pins", "--release", "/lake/train-v2")
    node.cli("pins", "--release", "/lake/train")
    assert pins(node) == ["/lake/train-v2"] and "priority low" in node.cli("rules").stdout


@pytest.mark.parametrize("text", ["train/\ntrain-v2/a", "./train/\n./train-v2/", ".\n./train\n./train/a\n./train/b\n./train-v2\n./train-v2/a"])
def test_a_list_to_load_names_directories_in_any_spelling(node, tmp_path, text):
    (tmp_path / "list").write_text(text)
    node.cli("load", "/lake", "--files-from", tmp_path / "list")
    assert is_warm(node, "/lake")


@pytest.mark.parametrize("entry", ["laek/runs", "runs", "/mnt/larder/lake/runs", "lake/*"])
def test_write_back_for_nothing_is_refused(node, tmp_path, entry):
    flags = ["--mount", f"lake=file://{tmp_path}/disk", "--writable", "lake", "--fuse", tmp_path / "mnt"]
    (tmp_path / "check.toml").write_text(f'[fuse]\nwrite_back = ["{entry}"]')
    assert f"write-back for '{entry}'" in refusal(node, "--config", tmp_path / "check.toml", "config", "check", *flags)
