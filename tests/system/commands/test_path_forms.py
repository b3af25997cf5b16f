# SPDX-License-Identifier: Apache-2.0
"""Commands accept S3 URIs, store URIs and paths under the mount point, and refuse ambiguous ones."""

import subprocess

import pytest
from support.harness import BINARIES, Larder, clean_environment, stop_all


def run(larder, *arguments, cwd=None, code=0, stdin=subprocess.DEVNULL):
    command = [BINARIES / "larder", "--state", larder.state, *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, cwd=cwd, env=clean_environment(),
                          stdin=stdin)
    assert done.returncode == code, (arguments, done.stderr)
    return done


def files(directory):
    return {str(it.relative_to(directory)): it.read_text(errors="replace")
            for it in directory.rglob("*") if it.is_file()}


@pytest.fixture
def mounted(tmp_path):
    """The mounts `lake` and `logs`, and one that is named like the start of the mount point."""
    names = ["lake", "logs", tmp_path.parts[1]]
    for name in names:
        (tmp_path / "stores" / name).mkdir(parents=True)
    for path in ["lake/d/a", "lake/d/B.txt", "lake/logs/x", "logs/x"]:
        (tmp_path / "stores" / path).parent.mkdir(exist_ok=True)
        (tmp_path / "stores" / path).write_text(path)
    made = []

    def start(count=2):
        mounts = {name: f"file://{tmp_path}/stores/{name}" for name in names[:count]}
        made.append(Larder(tmp_path, mounts, {}, writable=list(mounts), fuse=tmp_path / "mount point"))
        made[0].start()
        return made[0], tmp_path / "stores"

    yield start
    stop_all(made)


def test_every_form_names_the_same_file(mounted):
    larder, stores = mounted()
    point = larder.fuse
    for path in ["lake/d/a", "s3://lake/d/a", "s3a://lake/d/a", f"{point}/lake/d/a",
                 f"file://{point}/lake/d/a", f"file://{stores}/lake/d/a"]:
        assert run(larder, "cat", path).stdout == "lake/d/a", path
    for path in ["a", "./a", "../d/a", "lake/d/a", "/lake/d/a"]:
        assert run(larder, "cat", path, cwd=point / "lake/d").stdout == "lake/d/a", path
    assert run(larder, "ls", ".", cwd=point / "lake/d").stdout == "B.txt\na\n"
    assert run(larder, "ls", point).stdout == run(larder, "ls", cwd=point / "lake").stdout == "lake/\nlogs/\n"
    for command in ["stat", "bench", "load", "explain", "free", "verify --allow-unchecked", "purge"]:
        for path in ["s3://lake/d/a", point / "lake/d/a"]:
            run(larder, *command.split(), path)
    assert "not under Larder's mount point" in run(larder, "cat", "./lake/d/a", cwd=stores, code=2).stderr
    assert "file:///PATH" in run(larder, "cp", stores / "logs/x", "/lake/", code=3).stderr
    assert "not in any mount" in run(larder, "cat", "gs://lake/d/a", code=2).stderr


def test_changes_reach_the_files_that_were_named(mounted, tmp_path):
    larder, stores = mounted()
    here = larder.fuse / "lake/d"
    (tmp_path / "new").write_text("new")
    run(larder, "put", tmp_path / "new", ".", cwd=here)
    run(larder, "mv", "B.txt", "s3://logs/", cwd=here)
    run(larder, "cp", "-r", ".", "../e/", cwd=here)
    run(larder, "rm", "a", cwd=here)
    run(larder, "sync", "--delete", "s3://lake/d", larder.fuse / "logs/copy")
    run(larder, "cp", "s3://lake/d/new", "./back", cwd=tmp_path)
    assert (tmp_path / "back").read_text() == "new"
    assert files(stores) == {
        "lake/d/new": "new", "lake/e/a": "lake/d/a", "lake/e/new": "new", "lake/logs/x": "lake/logs/x",
        "logs/B.txt": "lake/d/B.txt", "logs/copy/new": "new", "logs/x": "logs/x",
    }
    run(larder, "snapshot", "create", "s3://lake", "v1", here, "--keep")
    assert run(larder, "ls", "-r", "s3://lake@v1").stdout == "d/new\n"
    assert "not in the mount lake" in run(larder, "snapshot", "restore", "lake@v1", "s3://logs/d", code=2).stderr


def test_ambiguous_and_overlapping_paths_change_nothing(mounted):
    larder, stores = mounted()
    lake, before = larder.fuse / "lake", files(stores)
    for command in [["rm", "-r", "logs"], ["rm", "logs/x"], ["purge", "logs"], ["mv", "logs/x", "/lake/y"]]:
        assert "is ambiguous; write /logs" in run(larder, *command, cwd=lake, code=2).stderr
    assert "is ambiguous" in run(larder, "mv", "a", "logs", cwd=lake / "d", code=2).stderr
    assert "`..`" in run(larder, "rm", "-r", "d/../logs", cwd=lake, code=2).stderr
    run(larder, "rm", "-r", larder.fuse, code=2)
    for command in [["mv", "-r", lake / "d", "s3://lake/d"], ["sync", "--delete", "./d", "."]]:
        run(larder, *command, cwd=lake, code=2)
    assert files(stores) == before
    read = run(larder, "cat", "logs/x", cwd=lake)
    assert read.stdout == "logs/x" and "write /lake/logs/x" in read.stderr


def test_a_relative_path_confines_a_snapshot_and_a_restore(mounted):
    larder, stores = mounted()
    lake = larder.fuse / "lake"
    (stores / "lake/t/d").mkdir(parents=True)
    (stores / "lake/t/d/x").write_text("x")
    run(larder, "snapshot", "create", ".", "all", "--keep", cwd=lake)
    assert "1 file, 1 B of /t/d/" in run(larder, "snapshot", "create", "lake", "one", "./d", "--no-keep", cwd=lake / "t").stdout
    bare = run(larder, "snapshot", "create", "lake", "bare", "d", "--no-keep", cwd=lake / "t")
    assert " of /d/" in bare.stdout and "write ./d" in bare.stderr
    for path in ["d/new", "t/new", "t/d/new"]:
        run(larder, "cp", "/logs/x", f"/lake/{path}")
    before = files(stores)

    def restore(*words, cwd=lake / "t", code=0):
        return run(larder, "snapshot", "restore", "lake@all", *words, cwd=cwd, code=code)

    assert restore(".").stdout == ""
    preview = restore(".", "--delete")
    assert sorted(preview.stdout.splitlines()) == ["- /lake/t/d/new", "- /lake/t/new"]
    assert "2 others would be removed" in preview.stderr
    for path in ["d", "../../logs", "../..", "../../.."]:
        restore(path, "--delete", "--yes", code=2)
    restore("./d", "--delete", "--yes", cwd=larder.fuse / "logs", code=2)
    assert files(stores) == before
    restore("./d", "--delete", "--yes")
    assert before.keys() - files(stores).keys() == {"lake/t/d/new"}
    assert restore("./d", "--delete", cwd=stores).stdout == "- /lake/d/new\n"


def test_a_local_path_under_the_mount_point_is_the_larder_path(mounted, tmp_path):
    larder, stores = mounted()
    here, before = larder.fuse / "lake/d", files(stores)
    for command in [["mv", "/lake/d/a", "."], ["mv", "./a", "/lake/d/"], ["cp", "/lake/d/a", "./a"],
                    ["mv", "-r", "/lake/d", "."], ["mv", "-r", ".", "/lake/d/"], ["cp", "-r", "/lake/d", "./in"],
                    ["sync", "--delete", "/lake/d", ".."], ["sync", "--delete", ".", "/lake/d"],
                    ["sync", "/logs", "logs/copy"]]:
        run(larder, *command, cwd=here, code=2)
    for options in [[], ["--no-overwrite"]]:
        refusal = run(larder, "cp", *options, "./a", f"{tmp_path}/", cwd=here, code=3).stderr
        assert refusal.count("a local path") == 1, refusal
    assert files(stores) == before
    for command in [["cp", "/logs/x", "."], ["cp", "/logs/x", "./y"], ["sync", "/logs", "./s"],
                    ["sync", "/lake/d/a", "./s"], ["cp", "-r", "/logs", "./s"], ["cp", "-r", "/logs", "./"],
                    ["cp", "/logs/x", f"file://{here}/z"], ["cp", "--no-overwrite", "./a", "/logs/a"]]:
        run(larder, *command, cwd=here)
    added = {f"lake/d/{it}": "logs/x" for it in ["x", "y", "z", "s/x", "logs/x"]}
    assert files(stores) == before | added | {"lake/d/s/a": "lake/d/a", "logs/a": "lake/d/a"}


def test_refusals_suggest_only_what_applies(mounted):
    larder, _ = mounted()
    assert "--recursive" not in run(larder, "free", "/lake/d/a").stderr
    assert "--recursive /lake/d/" in run(larder, "free", "/lake/d").stderr
    for command in [["free", "-r", "/"], ["rm", "-r", "/"], ["load", "/"]]:
        assert "needs a mount" in run(larder, *command, code=2).stderr
    assert "no files" in run(larder, "snapshot", "create", "lake@v9", "missing", "--no-keep", code=3).stderr


def test_a_mount_name_wins_over_the_mount_point(mounted):
    larder, stores = mounted(3)
    path = larder.fuse / "lake/d/a"
    twin = stores / path.relative_to("/")
    twin.parent.mkdir(parents=True)
    twin.write_text("twin")
    read = run(larder, "cat", path)
    assert read.stdout == "twin" and "write /lake/d/a" in read.stderr
    assert f"write s3:/{path}" in run(larder, "rm", path, code=2).stderr
    run(larder, "rm", f"s3:/{path}")
    assert not twin.exists() and (stores / "lake/d/a").exists()


def test_a_store_uri_needs_exactly_one_mount(minio, larder_on):
    bucket = minio.bucket()
    keys = ["prod/x", "prod/hot/x", "own/x", "x"]
    for key in keys:
        minio.s3.put_object(Bucket=bucket, Key=key, Body=key.encode())
    mounts = {"lake": f"s3://{bucket}/prod", "hot": f"s3://{bucket}/prod/hot"}
    larder = larder_on(minio, mounts, writable=list(mounts))
    larder.start()
    assert run(larder, "cat", f"s3://{bucket}/prod/x").stdout == "prod/x"
    assert "write /hot/x or /lake/hot/x" in run(larder, "rm", f"s3://{bucket}/prod/hot/x", code=2).stderr
    run(larder, "rm", "-r", f"s3://{bucket}/", code=2)
    namesake = larder_on(minio, {bucket: f"s3://{bucket}/own"}, writable=[bucket])
    namesake.start()
    for command in [["rm", f"s3://{bucket}/x"], ["sync", "--delete", f"/{bucket}/a", f"s3://{bucket}/own"]]:
        assert "is ambiguous" in run(namesake, *command, code=2).stderr
    assert {it["Key"] for it in minio.s3.list_objects_v2(Bucket=bucket)["Contents"]} == set(keys)
