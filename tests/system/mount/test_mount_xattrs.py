# SPDX-License-Identifier: Apache-2.0
"""`user.*` extended attributes behave as on a local disk, and are stored with their files."""

import json
import os
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from support import clouds
from support.backends import Hdfs, azurite, fake_gcs, minicluster, new_larder, store  # noqa: F401
from support.harness import ROOT
from support.idle import until_idle
from support.proxied_lake import error_of
from support.queuing_lake import unmounted  # noqa: F401
from support.stores import mount

LABELS = {"user.empty": b"", "user.Case": b"upper", "user.case": b"  =?lower?=\r\n", "user.größe \udcff": bytes(range(256))}


def labels(path):
    return {name: os.getxattr(path, name) for name in os.listxattr(path)}


def label(path, wanted=LABELS):
    for name, value in wanted.items():
        os.setxattr(path, name, value)


def labels_below(top):
    return {str(it.relative_to(top)): labels(it) for it in [top, *top.rglob("*")] if not it.is_symlink()}


def sh(script, place):
    # With `cwd`, Python would wait for the mount while it blocks a mock behind it.
    subprocess.run(["sh", "-ec", f'cd "$1"; {script}', "-", place], check=True)


def edit(path):
    """Returns the results of calls that leave `LABELS` on `path`."""
    label(path, dict.fromkeys([*LABELS, "user.gone"], b"first"))
    label(path)
    return [error_of(call, path, *arguments) for call, *arguments in [
        (os.setxattr, "user.gone", b"", os.XATTR_CREATE), (os.setxattr, "user.gone", b"", os.XATTR_REPLACE),
        (os.removexattr, "user.gone"), (os.removexattr, "user.gone"), (os.getxattr, "user.gone"),
        (os.setxattr, "user.gone", b"", os.XATTR_REPLACE), (os.setxattr, "user.gone", b"", os.XATTR_CREATE),
        (os.removexattr, "user.gone"), (os.setxattr, "user.", b""), (os.setxattr, "unknown.name", b""),
    ]]


def work(top):
    """Labels files and directories, and then changes them. Returns all that it has seen."""
    sh("mkdir tree tree/bare; for f in closed replaced bare/f; do echo old > tree/$f; done", top)
    with open(top / "tree/open", "wb", 0) as file, open(top / "removed", "wb", 0) as removed:
        file.write(b"old"), (top / "removed").unlink()
        seen = [edit(it) for it in [top / "tree/closed", file.fileno(), removed.fileno(), top, top / "tree"]]
    for cleared in top / "tree/replaced", top / "tree/bare":
        os.setxattr(cleared, "user.only", b"1"), os.removexattr(cleared, "user.only")
    os.setxattr(top / "tree/replaced", "user.old", b"1")
    sh("""cd tree; cp -a closed copied; cp closed plain; ln open linked; cp -a closed new; mv new replaced
        echo new > closed; echo more >> copied; printf N | dd of=open conv=notrunc status=none
        chmod 600 replaced; touch . closed; cd ..; cp -a tree twin; mv twin moved""", top)
    return seen, labels_below(top)


@pytest.fixture
def local(tmp_path):
    (tmp_path / "local").mkdir()
    return tmp_path / "local"


def test_attributes_are_those_of_a_local_disk_and_outlast_the_node(store, new_larder, local, tmp_path):  # noqa: F811
    def start(name, **settings):
        config = mount(store.uri, **settings, **store.settings)
        (larder := new_larder({}, store.environment, config=config, fuse=tmp_path / name)).start()
        return larder.fuse / "lake"

    lake = start("writer", writable=True)
    if isinstance(store, Hdfs):
        sh("mkdir d; echo x > f", lake)
        assert [(error_of(label, lake / it), labels(lake / it)) for it in "df"] == [("ENOTSUP", {})] * 2
        return
    seen = work(lake)
    assert seen == work(local) and seen[1]["moved/replaced"] == LABELS
    reader = start("reader")
    assert labels_below(reader) == seen[1]
    assert error_of(label, reader / "tree/plain") == "EROFS"


@pytest.mark.parametrize("kind", [clouds.Azure, clouds.Hierarchy, clouds.Google])
def test_attributes_reach_another_mount_of_a_cloud(kind, tmp_path):
    service = kind()
    uri, environment, settings = ("gs://bucket", {}, {"anonymous": True}) if kind is clouds.Google else ("az://box", clouds.AZURE_KEY, {})
    with clouds.mounted(tmp_path, service, uri, environment, fuse=True, **settings) as larder:
        sh("mkdir d; echo old > d/f", lake := larder.fuse / "lake")
        label(lake / "d"), label(lake / "d/f")
        sh("echo more >> d/f; mv d e", lake)
    with clouds.mounted(tmp_path, service, uri, environment, fuse=True, **settings) as larder:
        assert labels_below(larder.fuse / "lake/e") == {".": LABELS, "f": LABELS}


def test_copies_keep_attributes(either, local):
    lake = either.fuse / "lake"
    sh("mkdir d; echo x > d/f", local)
    label(local / "d"), label(local / "d/f")
    sh(f"rsync -aX d/ {lake}/from; tar --xattrs -cC d . | (mkdir {lake}/tar; tar --xattrs -xC {lake}/tar)", local)
    either.cli("cp", "-r", "/lake/from", "/lake/job")
    either.cli("cp", "-r", "/lake/from", "/lake/old"), either.cli("mv", "-r", "/lake/old", "/lake/moved")
    for name in "from", "tar", "job", "moved":
        assert labels_below(lake / name) == {".": LABELS, "f": LABELS}, name
    either.cli("cp", "/lake/from/f", "/lake/single")
    either.s3.copy_object(Bucket="lake", Key="by-s3", CopySource="lake/from/f")
    assert labels(lake / "single") == labels(lake / "by-s3") == LABELS


def test_a_job_to_another_kind_of_store_keeps_those_of_files_and_reports_those_of_directories(make_larder, bucket, local, tmp_path):
    mounts = {"lake": f"s3://{bucket}", "disk": f"file://{local}"}
    (larder := make_larder(mounts, writable=list(mounts), fuse=tmp_path / "mnt")).start()
    for source, target in ("lake", "disk"), ("disk", "lake"):
        sh("mkdir d; echo x > d/f", top := larder.fuse / source)
        label(top / "d"), label(top / "d/f")
        assert "extended attributes" in larder.cli("cp", "-r", f"/{source}/d", f"/{target}/copy").stderr
        assert labels(larder.fuse / target / "copy/f") == LABELS
        assert larder.cli("mv", "-r", f"/{source}/d", f"/{target}/moved", check=False).returncode == 1
        assert labels(top / "d") == LABELS


@pytest.mark.parametrize("name", ["closed", "open", "directory"])
def test_an_attribute_that_does_not_fit_fails_at_once_and_leaves_room_for_other_changes(make_cluster, either, name):
    # Only the uploads of a cluster have all of Larder's own fields.
    larder = either if either.is_directory else make_cluster(1, mounted=True, writable=["lake"]).nodes[0]
    sh("mkdir directory; echo x > closed", lake := larder.fuse / "lake")
    with open(lake / "open", "wb", 0) as file:
        file.write(b"x")
        length = next(it for it in range(1200, 0, -10) if not error_of(os.setxattr, lake / name, "user.a", bytes(it)))
        assert length >= 1100
        assert error_of(os.setxattr, lake / name, "user.b", bytes(20)) == "ENOSPC"
    larder.wait_for_log(f"/lake/{name}{'/' * (name == 'directory')}: user.b does not fit")
    sh(f"""chmod 2750 {name}; touch -d @4000000000.5 {name}; touch -a -d @1.5 {name}
        if [ $(id -u) = 0 ]; then chown 4000000000:4000000000 {name}; fi
        if [ -f {name} ]; then echo y >> {name}; ln {name} linked; fi; mv {name} moved""", lake)
    assert labels(lake / "moved") == {"user.a": bytes(length)}


def test_the_metadata_of_other_tools_counts_towards_the_limit(mounted, lake):
    mounted.s3.put_object(Bucket="lake", Key="f", Body=b"x", Metadata={"note": "n" * 1600})
    assert error_of(os.setxattr, lake / "f", "user.a", b"") == "ENOSPC"
    assert error_of(os.setxattr, lake / "f", "user.larder.uri", b"") == "ENOTSUP"


def test_an_attribute_that_the_store_denies_fails_its_call_and_does_not_show(mounted, lake, proxy):
    sh("mkdir directory; echo x > closed", lake)
    with open(lake / "open", "wb", 0) as file:
        file.write(b"x"), os.fsync(file)
        proxy.faults({"match": {"method": "PUT"}, "action": {"status": {"code": 403}}})
        seen = [(error_of(label, it), labels(it)) for it in lake.iterdir()]
        proxy.faults()
    assert seen == [("EACCES", {})] * 3


def test_queued_attributes_outlast_a_crash(unmounted, local):  # noqa: F811
    lake = unmounted.start()
    # Each upload fails, so all stays in the queue.
    lake.refuse(403)
    sh("mkdir d; echo x > d/f", lake.root), sh("mkdir d; echo x > d/f", local)
    assert edit(lake.root / "d/f") == edit(local / "d/f")
    assert error_of(os.setxattr, lake.root / "d/f", "user.large", bytes(2000)) == "ENOSPC"
    lake.larder.kill(), lake.proxy.faults(), lake.larder.start(), lake.release()
    assert labels(lake.root / "d/f") == LABELS and "larderxattr" in map(str.lower, lake.head("d/f")["Metadata"])


def test_write_back_gives_what_a_local_disk_gives(unmounted, local):  # noqa: F811
    lake = unmounted.start()
    (top := lake.root / "top").mkdir()
    seen = work(top)
    assert seen == work(local)
    lake.release(), lake.larder.stop(), shutil.rmtree(lake.larder.state), lake.larder.start()
    assert labels_below(top) == seen[1]


def test_two_nodes_see_and_keep_each_others_attributes(make_cluster):
    one, other = lakes = [it.fuse / "lake" for it in make_cluster(2, mounted=True, writable=["lake"]).nodes]
    sh("mkdir d; echo x > f", one)
    for name in "f", "d", ".":
        held = os.open(other / name, os.O_RDONLY)
        assert labels(held) == labels(other / name) == {}
        os.setxattr(one / name, "user.first", b"1")
        assert labels(held) == labels(other / name) == {"user.first": b"1"}, name
        os.close(held)

        def compete(lake, name=name):
            label(lake / name, {f"user.{lakes.index(lake)}-{at}": b"" for at in range(3)})
            return error_of(os.setxattr, lake / name, "user.lock", b"", os.XATTR_CREATE)

        with ThreadPoolExecutor(2) as pool:
            assert set(pool.map(compete, lakes)) == {None, "EEXIST"}, name
        assert len(labels(one / name)) == len(labels(other / name)) == 8, name


def test_an_edit_keeps_the_attributes_that_another_node_sets_meanwhile(make_cluster):
    one, other = (it.fuse / "lake/f" for it in make_cluster(2, mounted=True, writable=["lake"]).nodes)
    one.write_text("old"), label(one, {"user.gone": b""})
    with open(one, "r+b", 0) as file:
        file.write(b"new"), label(file.fileno(), {"user.one": b"1"})
        label(other, {"user.other": b"2"}), os.removexattr(other, "user.gone")
        file.write(b"!")
    assert (other.read_text(), labels(other)) == ("new!", {"user.one": b"1", "user.other": b"2"}) and labels(one) == labels(other)


def test_listing_attributes_costs_no_request(origin, bucket, mounted, lake, proxy):
    for key in "bare/f", "marked/", "marked/f":
        origin.s3.put_object(Bucket=bucket, Key=key)
    for path in lake, *lake.rglob("*"):
        path.stat(), until_idle(mounted), proxy.reset()
        assert (labels(path), error_of(os.getxattr, path, "user.a"), proxy.requests()) == ({}, "ENODATA", 0)


def test_packed_attributes_are_understood(make_larder, origin, bucket, tmp_path):
    subprocess.run(["tar", "--xattrs", "-xf", ROOT / "tests/system/formats/xattrs-1.tar.gz", "-C", tmp_path], check=True)
    for key, metadata in json.loads((tmp_path / "objects.json").read_text()).items():
        origin.s3.put_object(Bucket=bucket, Key=key, Metadata=metadata)
    (larder := make_larder({"lake": f"s3://{bucket}", "disk": f"file://{tmp_path}/disk"}, fuse=tmp_path / "mnt")).start()
    for name in "lake", "disk":
        assert labels_below(larder.fuse / name) == {".": LABELS, "d": LABELS, "d/f": LABELS}, name
