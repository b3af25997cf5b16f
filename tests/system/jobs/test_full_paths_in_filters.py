# SPDX-License-Identifier: Apache-2.0
"""Patterns and file lists take full paths in each form that arguments take."""

import pytest
from support.harness import until
from support.job_places import plant, tree
from support.servers import Lake

FILES = ["keep/a", "old/b", "old/keep/c"]


@pytest.fixture
def store(minio, larder_on):
    store = Lake(minio, larder_on)
    fill(store)
    return store


@pytest.fixture
def node(store, tmp_path):
    nested = f'[[mount]]\nname = "nested"\nuri = "s3://{store.bucket}/runs/keep"\n'
    other = f'[[mount]]\nname = "old"\nuri = "s3://{store.bucket}/elsewhere"\n'
    return store.start(nested + other, fuse=tmp_path / "mnt")


def fill(store):
    for name in FILES:
        store.put(f"runs/{name}", b"x")


def option(name, entry, directory):
    if not name.endswith("-from"):
        return [name, entry]
    (directory / "list").write_text(f"{entry}\n")
    return [name, directory / "list"]


def test_each_spelling_selects_the_same_files(node, store, tmp_path, monkeypatch):
    monkeypatch.chdir(node.directory)
    roots = ["/lake", "s3://lake", f"s3a://{store.bucket}", f"{node.fuse}//lake", f"file://{node.fuse}/lake", "../mnt/lake"]
    for keep in [*(f"{root}/runs/keep" for root in roots), "s3://nested"]:
        for name, end, left in ("--exclude-from", "/", FILES[:1]), ("--include", "/*", FILES[1:]), ("--files-from", "/a", FILES[1:]):
            node.cli("rm", "-r", "/lake/runs", *option(name, keep + end, tmp_path))
            assert store.keys("runs/") == left, (name, keep)
            fill(store)


def test_a_path_outside_the_job_is_refused_before_any_change(node, store, tmp_path):
    outside = ["/lake/runs2/a", "/lake/", "/lake/*/keep", "/lake/runs/../a", "gs://acme/runs/a", f"{node.fuse}/lake/a", "../a"]
    options = [(name, entry) for name in ("--exclude", "--include", "--files-from") for entry in outside]
    options += [("--exclude", "a,s3://lake/runs/keep"), ("--exclude", "{/lake/runs/keep,/lake/runs/old}")]
    for name, entry in options:
        done = node.cli("rm", "-r", "/lake/runs", *option(name, entry, tmp_path), check=False)
        assert (done.returncode, store.keys("runs/")) == (2, FILES) and name in done.stderr, (entry, done.stderr)


def test_a_leading_slash_still_anchors_beside_a_mount_of_that_name(node, store, tmp_path):
    node.cli("sync", "/lake/runs", "/lake/copy", *option("--files-from", "/keep/a\n/old/b", tmp_path))
    assert store.keys("copy/") == ["keep/a", "old/b"]
    node.cli("rm", "-r", "/lake/runs/keep", "--exclude", "/old/")
    node.cli("rm", "-r", "/lake/runs", "--exclude", "/old/keep/")
    assert store.keys("runs/") == ["old/keep/c"]


def test_a_removal_does_not_guess_between_two_readings(node, store, tmp_path):
    assert "ambiguous" in node.cli("rm", "-r", "/lake", "--include", "/lake/", check=False).stderr
    store.put("lake/runs/keep/a", b"x")
    listed = option("--files-from", "/lake/runs/keep/a", tmp_path)
    assert "ambiguous" in node.cli("rm", "-r", "/lake", *listed, check=False).stderr
    node.cli("rm", "-r", "--yes", "/lake", "--exclude", "/lake/runs/keep/")
    assert store.keys() == ["lake/runs/keep/a", "runs/keep/a"]


def test_a_removal_spares_what_an_exclude_names_locally(node, store, tmp_path, monkeypatch):
    (tmp_path / "link").symlink_to(node.fuse / "lake")
    for directory, pattern in [
        (node.fuse / "lake/runs/old", "./b"), (node.fuse / "lake", "./runs/old/b"),
        (tmp_path, "mnt/lake/runs/old/b"), (tmp_path, f"{tmp_path}/link/runs/old/b"),
    ]:
        with monkeypatch.context() as patch:
            patch.chdir(directory)
            node.cli("rm", "-r", "/lake/runs", "--exclude", pattern)
        assert store.keys("runs/") == ["old/b"], pattern
        fill(store)


def test_a_path_can_name_either_side_of_a_copy(node, tmp_path):
    copy = tmp_path / "copy [1]"
    node.cli("snapshot", "create", "lake", "v", "--no-keep")
    node.cli("sync", "/lake@v/runs", f"file://{copy}", "--exclude", "/lake@v/runs/keep", "--exclude", f"{copy}/old/keep")
    assert tree(copy) == {"old/b": "x"}


def test_a_scheduled_sync_spares_a_uri(store, tmp_path):
    plant(tmp_path / "source", {"new": "x"})
    table = f'[[sync]]\nfrom = "file://{tmp_path}/source"\nto = "/lake/runs"\nevery = "1h"\ndelete = true\n'
    node = store.start(f'{table}max_delete = "100%"\nexclude = ["s3://{store.bucket}/runs/keep/"]\n')
    until(lambda: '"state":"done"' in node.cli("--json", "jobs").stdout)
    assert store.keys("runs/") == ["keep/a", "new"]


def test_a_local_path_with_a_doubled_slash_is_spared(node, tmp_path):
    plant(tmp_path / "source", dict.fromkeys(FILES, "x"))
    node.cli("mv", "-r", f"file://{tmp_path}/source", "/lake/moved", "--exclude", f"{tmp_path}//source/keep")
    assert (tmp_path / "source/keep/a").exists() and not (tmp_path / "source/old/b").exists()
