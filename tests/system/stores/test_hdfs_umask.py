# SPDX-License-Identifier: Apache-2.0
"""The permissions of what Larder creates in HDFS, against Hadoop's own client."""

import os
import re
import urllib.parse

import pytest
from support.harness import FULL
from support.hdfs import hdfs
from support.stores import mount, refusal, serving

UMASK = "fs.permissions.umask-mode"


def setting(value, more=""):
    return f"<property><name>{UMASK}</name><value>{value}</value>{more}</property>"


def configure(directory, **files):
    directory.mkdir(exist_ok=True)
    for name, text in files.items():
        whole = text if text.startswith("<!") else f"<configuration xmlns:xi='http://www.w3.org/2001/XInclude'>{text}</configuration>"
        (directory / f"{name}-site.xml").write_text(whole)
    return {"HADOOP_CONF_DIR": str(directory)}


def namenode(modes):
    """Keeps the mode that it is sent, and gives missing parents that of `/lake`, as HDFS does."""
    directories = {"/lake"}

    def answer(request):
        url = urllib.parse.urlsplit(request.path)
        path, query = url.path.removeprefix("/webhdfs/v1"), dict(urllib.parse.parse_qsl(url.query))
        match query["op"]:
            case "CREATE" if "data" not in query:
                return 307, {"location": f"http://{request.headers['host']}{request.path}&data=true"}, b""
            case "CREATE":
                directories.add(parent := path.rpartition("/")[0])
                modes.setdefault(parent, modes["/lake"])
                modes[path] = query.get("permission", "644")
            case "MKDIRS":
                directories.add(path)
                modes.setdefault(path, query.get("permission", "755"))
            case "RENAME":
                modes[query["destination"]] = modes.pop(path)
            case "LISTSTATUS_BATCH":
                return 200, {}, {"DirectoryListing": {"partialListing": {"FileStatuses": {"FileStatus": []}}}}
            case _ if path not in modes:
                return 404, {}, {"RemoteException": {"exception": "FileNotFoundException", "message": path}}
            case _:
                kind = "DIRECTORY" if path in directories else "FILE"
                return 200, {}, {"FileStatus": {"pathSuffix": "", "type": kind, "length": 0, "modificationTime": 1, "permission": modes[path]}}
        return 200, {}, b""

    return answer


@pytest.mark.parametrize("files, file, directory", [
    ({}, "644", "755"),
    ({"core": setting("000"), "hdfs": setting("\n 0027 ")}, "640", "750"),
    ({"core": setting("u=rwx,g=rwx,o=", "<final>true</final>"), "hdfs": setting("022")}, "660", "770"),
    ({"core": "<xi:include href='own-site.xml'/><xi:include href='none'><xi:fallback/></xi:include>",
      "own": "<!DOCTYPE c [<!ENTITY e SYSTEM 'last-site.xml'>]><configuration>&e;</configuration>",
      "last": "<!-- private -->" + setting("077")}, "600", "700"),
])
def test_the_umask_comes_from_hadoops_configuration(make_larder, tmp_path, files, file, directory):
    modes = {"/lake": "777", "/lake/old": "606"}
    with serving(namenode(modes)) as url:
        larder = make_larder({"lake": f"webhdfs://{url[7:]}/lake"}, writable=["lake"], environment=configure(tmp_path / "conf", **files))
        larder.start()
        for key in ("a/f", "b/", "old"):
            larder.s3.put_object(Bucket="lake", Key=key)
    assert modes == {"/lake": "777", "/lake/old": "606", "/lake/a": directory, "/lake/a/f": file, "/lake/b": directory}


@pytest.mark.parametrize("text, said", [(setting("089"), f'{UMASK} is "089"'), ("<xi:include href='core-site.xml'/>", "includes itself")])
def test_an_unknown_umask_stops_writes_only(make_larder, tmp_path, text, said):
    modes = {"/lake": "777"}
    with serving(namenode(modes)) as url:
        larder = make_larder({"lake": f"webhdfs://{url[7:]}/lake"}, writable=["lake"], environment=configure(tmp_path / "conf", core=text))
        larder.start()
        assert larder.s3.list_objects_v2(Bucket="lake")["KeyCount"] == 0
        with pytest.raises(larder.s3.exceptions.ClientError, match=said):
            larder.s3.put_object(Bucket="lake", Key="f")
    assert modes == {"/lake": "777"}


def test_an_acl_is_kept_in_its_mount_and_reported_elsewhere(make_larder, tmp_path):
    acl = "user::rw-,user:auditor:r--,group::---,mask::r--,other::---"
    modes, acls = {"/lake": "755", "/lake/pay": "640"}, {"/lake/pay": acl}
    plain = namenode(modes)

    def answer(request):
        url = urllib.parse.urlsplit(request.path)
        path, query = url.path.removeprefix("/webhdfs/v1"), dict(urllib.parse.parse_qsl(url.query))
        match query["op"]:
            case "GETACLSTATUS":
                return 200, {}, {"AclStatus": {"entries": acls[path].split(",")[1:-2]}}
            case "SETACL":
                acls[path] = query["aclspec"]
                # The mode follows the ACL, with the mask as its group bits.
                bits = [re.search(f"{it}::(...)", acls[path])[1] for it in ("user", "mask", "other")]
                modes[path] = "".join(str(sum(4 >> at for at in range(3) if it[at] != "-")) for it in bits)
                return 200, {}, b""
            case "RENAME":
                acls[query["destination"]] = acls.pop(path, None)
        status, headers, body = plain(request)
        if "FileStatus" in list(body):
            body["FileStatus"]["aclBit"] = bool(acls.get(path))
        return status, headers, body

    with serving(answer) as url:
        (larder := make_larder({"lake": f"webhdfs://{url[7:]}/lake"}, writable=["lake"])).start()
        larder.s3.put_object(Bucket="lake", Key="pay")
        larder.cli("cp", "/lake/pay", "/lake/copy")
        assert acls == {"/lake/pay": acl, "/lake/copy": acl}
        assert "ACL" in larder.cli("cp", "/lake/pay", f"file://{tmp_path}/out/pay").stderr


def with_owners(files, is_superuser):
    """A NameNode with `files`, as `name: (owner, group, mode)`. The client is `larder`, of the group `staff`."""
    modes = {"/lake": "777"} | {f"/lake/{name}": it[2] for name, it in files.items()}
    owners = {f"/lake/{name}": it[:2] for name, it in files.items()}
    plain = namenode(modes)

    def answer(request):
        url = urllib.parse.urlsplit(request.path)
        path, query = url.path.removeprefix("/webhdfs/v1"), dict(urllib.parse.parse_qsl(url.query))
        owner, group = owners.get(path, ("larder", "all"))
        match query["op"]:
            case "GETHOMEDIRECTORY":
                return 200, {}, {"Path": "/user/larder"}
            case "SETOWNER" if not is_superuser and ("owner" in query or query["group"] != "staff"):
                return 403, {}, {"RemoteException": {"exception": "AccessControlException", "message": "User larder is not a super user"}}
            case "SETOWNER":
                owners[path] = query.get("owner", owner), query.get("group", group)
                return 200, {}, b""
            case "RENAME":
                owners[query["destination"]] = owners.pop(path, (owner, group))
            case "DELETE":
                del modes[path]
                owners.pop(path, None)
                return 200, {}, {"boolean": True}
            case "LISTSTATUS_BATCH":
                listed = [{"pathSuffix": it.rpartition("/")[2], "type": "FILE", "length": 0, "modificationTime": 1, "permission": modes[it]} for it in sorted(owners) if path == "/lake"]
                return 200, {}, {"DirectoryListing": {"partialListing": {"FileStatuses": {"FileStatus": listed}}, "remainingEntries": 0}}
        status, headers, body = plain(request)
        if "FileStatus" in list(body):
            body["FileStatus"] |= {"owner": owner, "group": group}
        return status, headers, body

    return answer, owners


def test_a_superuser_keeps_owners(make_larder, tmp_path):
    answer, owners = with_owners({"a": ("ana", "hr", "660")}, is_superuser=True)
    with serving(answer) as url:
        (larder := make_larder({"lake": f"webhdfs://{url[7:]}/lake"}, writable=["lake"], fuse=tmp_path / "mnt")).start()
        larder.s3.put_object(Bucket="lake", Key="a")
        larder.cli("mv", "/lake/a", "/lake/b")
        (larder.fuse / "lake/b").rename(larder.fuse / "lake/c")
        assert owners == {"/lake/c": ("ana", "hr")}


def test_another_user_moves_only_what_keeps_its_owners(make_larder, tmp_path):
    files = {"foreign": ("ana", "staff", "664"), "own": ("larder", "hr", "644"), "private": ("larder", "hr", "640"), "shared": ("larder", "staff", "640")}
    answer, owners = with_owners(files, is_superuser=False)
    with serving(answer) as url:
        (larder := make_larder({"lake": f"webhdfs://{url[7:]}/lake"}, writable=["lake"], fuse=tmp_path / "mnt")).start()
        lake = larder.fuse / "lake"
        refused = larder.cli("mv", "/lake/private", "/lake/copy", check=False)
        assert refused.returncode != 0 and "group" in refused.stderr
        # A file that is open for writing is renamed by a copy.
        with open(lake / "foreign", "r+"), pytest.raises(OSError):
            (lake / "foreign").rename(lake / "renamed")
        for to in "/lake/copy", f"file://{tmp_path}/out/moved":
            refused = larder.cli("mv", "/lake/foreign", to, check=False)
            assert refused.returncode != 0 and "owner" in refused.stderr
        larder.cli("cp", "/lake/foreign", "/lake/copy")
        larder.cli("mv", "/lake/shared", "/lake/kept")
        larder.cli("mv", "/lake/own", "/lake/moved")
        larder.cli("mv", "/lake/moved", f"file://{tmp_path}/out/own")
        with pytest.raises(OSError), open(lake / "foreign", "a") as file:
            file.write("x")
        assert owners == {"/lake/foreign": ("ana", "staff"), "/lake/private": ("larder", "hr"), "/lake/copy": ("larder", "staff"), "/lake/kept": ("larder", "staff")}


@FULL
def test_both_protocols_keep_an_acl(make_larder, tmp_path):
    with hdfs(tmp_path) as (environment, web, order):
        config = mount("hdfs://both/lake", "rpc", trust_times=True, writable=True)
        config += mount("webhdfs://both/web", "web", writable=True, endpoint=",".join(web))
        (larder := make_larder({}, config=config, environment=environment)).start()
        for name, top in ("rpc", "lake"), ("web", "web"):
            larder.s3.put_object(Bucket=name, Key="pay", Body=b"old")
            order(f"acl /{top}/pay user:auditor:r--")
            larder.s3.put_object(Bucket=name, Key="pay", Body=b"new")
            assert "ACL" in larder.cli("cp", f"/{name}/pay", f"file://{tmp_path}/out/{name}").stderr


def test_the_native_protocol_alone_needs_consent(make_larder):
    said = refusal(make_larder({}, config=mount("hdfs://both/lake")))
    assert "WebHDFS" in said and "trust_times" in said


def test_the_mount_refuses_what_it_cannot_keep(make_larder, tmp_path):
    with serving(namenode({"/lake": "755"})) as url:
        (larder := make_larder({"lake": f"webhdfs://{url[7:]}/lake"}, writable=["lake"], fuse=tmp_path / "mnt")).start()
        (lake := larder.fuse / "lake").chmod(0o755)
        for change in (lambda: lake.chmod(0o700)), (lambda: os.chown(lake, 5, 5)):
            with pytest.raises(PermissionError):
                change()
        larder.wait_for_log('fuse.owners = "off"')


@FULL
@pytest.mark.timeout(600)
def test_each_way_to_write_gives_the_modes_of_hadoops_client(make_larder, tmp_path):
    (tmp_path / "tree/d").mkdir(parents=True)
    (tmp_path / "tree/d/f").write_text("1")
    (tmp_path / "tree/d/f").chmod(0o666)
    with hdfs(tmp_path) as (environment, web, order):
        modes = lambda directory: order(f"mode {directory}") + order(f"mode {directory}/f")
        order("acl /web default:user:bob:rwx,default:other::---")
        for at, umask in enumerate(["027", "u=rwx,g=,o=", "a+rwx,o-w"]):
            configure(tmp_path, hdfs=setting(umask))
            config = mount("hdfs://both", "rpc", trust_times=True, writable=True) + mount("webhdfs://both", "web", writable=True, endpoint=",".join(web))
            (larder := make_larder({}, config=config, environment=environment, fuse=tmp_path / f"mnt{at}")).start()
            for top in ("lake", "web"):
                order(f"put {umask} /{top}/{at}/d/f")
                for name in ("rpc", "web"):
                    place = f"{top}/{at}/{name}"
                    larder.s3.put_object(Bucket=name, Key=f"{place}-s3/f", Body=b"1")
                    larder.cli("put", tmp_path / "tree/d/f", f"/{name}/{place}-put/f")
                    larder.cli("sync", f"file://{tmp_path}/tree/d", f"/{name}/{place}-sync")
                    (larder.fuse / name / f"{place}-mount").mkdir()
                    with open(larder.fuse / name / f"{place}-mount/f", "w") as file:
                        os.fchmod(file.fileno(), 0o666)
                    found = {way: modes(f"/{place}-{way}") for way in ("s3", "put", "sync", "mount")}
                    assert found == dict.fromkeys(found, modes(f"/{top}/{at}/d")), (umask, place)
            larder.stop()
