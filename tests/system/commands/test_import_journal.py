# SPDX-License-Identifier: Apache-2.0
"""`larder import-journal`, with lines in the format of Alluxio 2.9.6."""

import grp
import json
import pwd
import types

import pytest
from support.harness import until
from support.stores import mount


def line(permissions, path, owner="root", group="root"):
    share = "DIR" if permissions.startswith("d") else "100%"
    return f"{permissions:<12}{owner:<15}{group:<15}{2:>15}{'PERSISTED':>16} 01-09-2027 20:40:47:086{share:>5} {path:<5}\n"


@pytest.fixture
def site(minio, larder_on, tmp_path):
    outer, inner, frozen = minio.bucket(), minio.bucket(), minio.bucket()
    config = mount(f"s3://{outer}", "/", writable=True) + mount(f"s3://{inner}", "/d/in", writable=True) + mount(f"s3://{frozen}/ro", "ro")
    config += mount(f"s3://{frozen}/rw", "/ro/rw", writable=True)
    for bucket, keys in {outer: ["d/a", "d/b", "d/c", "d/ x /y é ", "p/f", "p/g/h"], inner: ["f"], frozen: ["ro/f", "rw/f"]}.items():
        for key in keys:
            minio.s3.put_object(Bucket=bucket, Key=key, Body=b"ab")
    (larder := larder_on(minio, {}, config=config, fuse=tmp_path / "mnt")).start()

    def run(listing, *flags, code=0, encoding="utf-8", **files):
        for name, text in {"listing": listing, **files}.items():
            (tmp_path / name).write_text(text, encoding)
        options = [f"--{it.replace('_', '-')}={tmp_path / it}" for it in files]
        done = larder.cli("import-journal", tmp_path / "listing", *options, *flags, check=False)
        assert done.returncode == code, done.stdout + done.stderr
        return done

    def shown(path):
        it = (larder.fuse / path).stat()
        return f"{it.st_mode & 0o7777:o} {pwd.getpwuid(it.st_uid).pw_name}:{grp.getgrgid(it.st_gid).gr_name}"

    return types.SimpleNamespace(larder=larder, run=run, shown=shown)


def test_a_dry_run_lists_what_apply_changes(site):
    listing = (line("drwxr-x---", "/d", group="daemon") + line("-rw-------", "/d/a", "nobody", "nogroup") + line("-rw-r--r--", "/d/b")
               + line("-rwxr-xr-x", "/d/ x /y é ") + line("-rw-------", "/d/in/f") + line("drwx------", "/e") + line("drwxr-xr-x", "/e/f"))
    files = {"pinned": line("drwxr-xr-x", "/p") + line("-rw-r--r--", "/p/f"), "path_conf": "/d\nalluxio.user.file.metadata.sync.interval=5min\n"}
    paths = lambda done: [json.loads(it)["path"] for it in done.stdout.splitlines()]
    expected = ["/d", "/e", "/d/a", "/e/f", "/d/ x /y é ", "/d/in/f", "/d", "/p"]
    dry = site.run(listing.replace("\n", "\r\n"), "--json", encoding="utf-16", **files)
    assert paths(dry) == expected and "8 changes" in dry.stderr
    assert site.shown("d/a") == "644 root:root" and not (site.larder.fuse / "e").exists() and site.larder.cli("--json", "rules").stdout == ""
    assert paths(site.run(listing, "--json", "--apply", **files)) == expected
    site.larder.stop(), site.larder.start()
    assert list(map(site.shown, ["d", "d/a", "d/ x /y é ", "d/in/f", "e", "e/f"])) == [
        "750 root:daemon", "600 nobody:nogroup", "755 root:root", "600 root:root", "700 root:root", "755 root:root"]
    assert "/d: freshness 5m" in site.larder.cli("explain", "/d/a").stdout
    until(lambda: "pinned     /p" in site.larder.cli("explain", "/p/g/h").stdout)
    assert site.run(listing, "--apply").stdout == ""


def test_permissions_that_cannot_be_kept_become_narrower(site):
    listing = (line("-rw-r--r--+", "/d/a") + line("-rw-r-----", "/d/b", "a-stranger", "domain users") + line("-rw----r--", "/d/c", "", "")
               + line("-rw-r-----", "/p/f", "a-name-longer-than-its-column", "daemon"))
    done = site.run(listing, "--apply")
    assert {site.shown(it) for it in ["d/a", "d/b", "d/c", "p/f"]} == {"600 root:root"}
    assert "/d/a: mode 600 instead of 644" in done.stdout and "a-stranger" in done.stderr


def test_what_cannot_come_is_named_and_fails_the_command(site, tmp_path):
    (outside := tmp_path / "outside").touch(0o600)
    (site.larder.fuse / "link").symlink_to(outside), (site.larder.fuse / "up").symlink_to(tmp_path)
    failing = {"/ro/f": "-rw-------", "/gone": "-rw-r--r--", "/link": "-rwxrwxrwx", "/up/outside": "-rwxrwxrwx", "/d/b": "drwx------", "/ro": "drwx------"}
    listing = "".join(line(permissions, path) for path, permissions in failing.items())
    listing += line("-rw-r--r--", "/ro/rw/f") + line("-rwxrwxrwx", "/../outside") + "rest of a name\n" + line("-rw-------", "/d/a")
    done = site.run(listing, "--apply", "--json", code=1, path_conf="/p\nalluxio.user.file.writetype.default=THROUGH\n")
    problems = {it["path"]: it["problem"] for it in map(json.loads, done.stdout.splitlines()) if "problem" in it}
    assert problems.keys() == {*failing, "/p", f"{tmp_path}/listing:8", f"{tmp_path}/listing:9"}
    assert "read-only" in problems["/ro/f"] and "persist" in problems["/gone"]
    assert site.shown("d/a") == site.shown("ro/rw/f") == "600 root:root" and outside.stat().st_mode & 0o777 == 0o600


def test_bad_input_changes_nothing(site):
    good = line("-rw-------", "/d/a")
    for listing, files, message in [
        ("", {}, "is empty"),
        ("Failed to connect to master\n", {}, "is not the output of"),
        (good + line("-rw-rw-rw-", "/d/a"), {}, "listing:2: \"/d/a\" is listed twice"),
        (good, {"path_conf": "a=b\n"}, "path_conf:1: expected a path"),
        (good, {"path_conf": "/d\nalluxio.user.file.metadata.sync.interval=soon\n"}, "is not a duration"),
    ]:
        assert message in site.run(listing, "--apply", code=2, **files).stderr
    assert site.shown("d/a") == "644 root:root"
