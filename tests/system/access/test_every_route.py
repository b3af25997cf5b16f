# SPDX-License-Identifier: Apache-2.0
"""Through no route does a key without rights, or one for another prefix, learn or change anything.

The routes come from the source (`routes.py`), so a new one fails here until it is decided. Each is
tried on blue's data and on a name that does not exist; the answers have to be the same. An owner
then makes the same requests, which shows that they are well formed and reach the data.
"""

import http.client
import json
import os
import re
import subprocess
import sys
import types
import urllib.error
import urllib.parse
import urllib.request

import boto3
import botocore.session
import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.config import Config
from botocore.credentials import Credentials
from botocore.exceptions import ClientError
from support import batches, peer_port, routes
from support.harness import Larder, Proxy, call, free_port, stop_all
from support.hub_server import hub  # noqa: F401
from support.job_places import plant
from support.named_keys import allow, client, code, give
from support.raw_requests import answer
from support.stores import mount

REPORT, MISSING, OWN = "team/blue/report", "team/blue/absent", "team/red/own"
# No request names these.
SECRETS = ["blue-bytes", "blue-label", "blue-name", "blue-snapshot", "blue-key"]
USERS = {"red": 1001, "idle": 1002, "nobody": 1003, "blue-key": 1004}


@pytest.fixture(scope="module")
def site(minio, tmp_path_factory):
    """`/lake` is a bucket and `/disk` a directory; blue has used both in every way."""
    top, bucket = tmp_path_factory.mktemp("routes"), minio.bucket()
    files = {REPORT: "blue-bytes", "team/blue/blue-name/file": "blue-bytes", OWN: "red"}
    plant(top / "disk", {**files, "team/blue/link": "->blue-name"})
    for key, text in files.items():
        labels = {"Metadata": {"label": "blue-label"}, "Tagging": "label=blue-label"}
        minio.s3.put_object(Bucket=bucket, Key=key, Body=text.encode(), **labels)
    proxy = Proxy(minio.url, top / "requests.log")
    users = ", ".join(f'{uid} = "{name}"' for name, uid in USERS.items() if name != "nobody")
    config = f"[fuse]\nallow_other = true\nusers = {{ {users} }}\n"
    config += mount(f"s3://{bucket}", writable=True, endpoint=proxy.url)
    config += mount(f"file://{top}/disk", "disk", writable=True)
    (top / "larder").mkdir()
    larder = Larder(top / "larder", {}, minio.environment(), config=config, fuse=top / "mnt")
    try:
        larder.start()
        keys = {name: give(larder, name, home(name.partition("-")[0])) for name in ["red", "blue-key"]}
        keys["idle"] = give(larder, "idle", [allow("s3:GetObject", "elsewhere/*")])
        keys["owner"] = {"AccessKeyId": larder.access, "SecretAccessKey": larder.secret}
        blue, uploads = client(larder, keys["blue-key"]), {}
        for name in ["lake", "disk"]:
            larder.cli("snapshot", "create", name, "blue-snapshot", "team/blue/", "--keep")
            larder.cli("load", f"/{name}/team/blue/blue-name/")
            for place in [name, f"{name}--blue-snapshot"]:
                assert code(blue.get_object, Bucket=place, Key="team/blue/blue-name/file") == b"blue-bytes"
            uploads[name] = blue.create_multipart_upload(Bucket=name, Key=REPORT)["UploadId"]
        yield types.SimpleNamespace(
            larder=larder, keys=keys, uploads=uploads, proxy=proxy, disk=top / "disk", s3=minio.s3, bucket=bucket)
    finally:
        stop_all([larder])
        proxy.stop()


def home(team):
    prefix = {"StringLike": {"s3:prefix": f"team/{team}/*"}}
    return [statement for name in ["lake", "disk"] for statement in [
        allow("s3:*", f"{name}/team/{team}/*"), allow("s3:List*", name, Condition=prefix)]]


def state(site):
    """All that a request could change, but the time of the directory in which red may write."""
    listed = [[it for it in site.s3.list_objects_v2(Bucket=site.bucket)["Contents"] if it["Key"] != "team/red/"],
              site.s3.list_multipart_uploads(Bucket=site.bucket, Prefix=REPORT).get("Uploads")]
    keys = site.larder.cli("--json", "keys", "list").stdout
    jobs = re.findall(r'"id": ?"(\w+)"', site.larder.cli("--json", "jobs").stdout)
    files = [it for top in [site.disk, site.larder.state / "uploads"] for it in top.rglob("*")]
    return listed, keys, jobs, {str(it): (it.lstat().st_ctime_ns, it.lstat().st_size) for it in files}


@pytest.fixture
def unchanged(site):
    before = state(site)
    yield
    assert state(site) == before


def assert_no_secret(text, about):
    assert re.findall(".{0,60}(?:" + "|".join(SECRETS) + ")", text) == [], about


def signed(url, pair, method="GET", body=None, service="larder", headers=None):
    data = None if body is None else json.dumps(body).encode()
    request = AWSRequest(method, url, {"content-type": "application/json", **(headers or {})}, data)
    if pair:
        SigV4Auth(Credentials(*pair.values()), service, "us-east-1").add_auth(request)
    return answer(urllib.request.Request(url, data, dict(request.headers), method=method))


# --- S3 ------------------------------------------------------------------------------------------
S3_MODEL = botocore.session.get_session().get_service_model("s3")
# Any key may ask these. They tell of mounts in which it has a right, and of nothing in them.
ABOUT_MOUNTS = {"ListBuckets", "ListDirectoryBuckets", "HeadBucket", "GetBucketLocation", "CreateBucket"}


def example(shape, values):
    """The least that botocore's model asks for, with `values` for the members that they name."""
    if shape.type_name == "structure":
        named = {name: values[name] for name, it in shape.members.items()
                 if name in values and it.type_name in ("string", "integer")}
        wanted = {*shape.required_members, shape.serialization.get("payload")}
        return {name: example(it, values) for name, it in shape.members.items() if name in wanted} | named
    if shape.type_name == "list":
        return [example(shape.member, values)]
    plain = {"string": (getattr(shape, "enum", None) or ["x"])[0], "blob": b"x", "boolean": True, "map": {}}
    return plain.get(shape.type_name, 1)


def recording_client(site, pair):
    """A client, and the list to which it adds each raw reply."""
    config = Config(retries={"max_attempts": 0}, parameter_validation=False, inject_host_prefix=False)
    s3, replies = boto3.client(
        "s3", endpoint_url=site.larder.url, region_name="us-east-1", config=config,
        aws_access_key_id=pair["AccessKeyId"], aws_secret_access_key=pair["SecretAccessKey"]), []

    def stay_here(request, **_):
        assert request.url.startswith(site.larder.url), request.url

    def record(response_dict, **_):
        body = response_dict["body"]
        text = (body if isinstance(body, bytes) else b"a stream").decode(errors="replace")
        replies.append((response_dict["status_code"], f"{response_dict['headers']}{text}"))

    s3.meta.events.register("before-send.s3", stay_here)
    s3.meta.events.register("before-parse.s3", record)
    return s3, replies


def s3_answers(site, who, bucket, key, names=S3_MODEL.operation_names):
    """The status and error codes of every operation on `key`, as a copy's target and as its source."""
    (s3, replies), answers = recording_client(site, site.keys[who]), {}
    base = {"Bucket": bucket, "Key": key, "Prefix": key, "UploadId": site.uploads[bucket], "PartNumber": 1}
    for name in names:
        shape = S3_MODEL.operation_model(name).input_shape
        forms = {"": base | {"CopySource": f"{bucket}/{OWN}"}}
        if "CopySource" in shape.members:
            forms["from"] = base | {"Key": OWN, "CopySource": f"{bucket}/{key}"}
        if "VersionId" in shape.members:
            forms["version"] = forms[""] | {"VersionId": "null"}
        for form, values in forms.items():
            try:
                getattr(s3, botocore.xform_name(name))(**example(shape, values))
            except ClientError:
                pass
            status, text = replies.pop()
            answers[name, form] = status, re.findall(r"<Code>(\w+)<", text)
            if who != "owner":
                assert_no_secret(text, name)
    form = s3.generate_presigned_post(bucket, key)
    parts = [f'--b\r\nContent-Disposition: form-data; name="{name}"\r\n\r\n{value}\r\n'
             for name, value in {**form["fields"], "file": "x"}.items()]
    kind = {"Content-Type": "multipart/form-data; boundary=b"}
    status, text = answer(urllib.request.Request(form["url"], "".join([*parts, "--b--\r\n"]).encode(), kind))
    answers["PostObject", ""] = status, re.findall(r"<Code>(\w+)<", text)
    return answers


def s3_counts(larder):
    lines = re.findall(r'face="s3",operation="(\w+)",code="\w+"\} (\d+)', call(f"{larder.http}/metrics"))
    return {name: sum(int(count) for other, count in lines if other == name) for name, _ in lines}


def test_a_reply_that_precedes_the_body_says_that_the_connection_closes(site):
    def connection(reply):
        return reply["ResponseMetadata"]["HTTPHeaders"].get("connection")

    red = client(site.larder, site.keys["red"])
    region = {"LocationConstraint": "eu-west-1"}
    assert connection(red.create_bucket(Bucket="disk", CreateBucketConfiguration=region)) == "close"
    assert connection(red.put_object(Bucket="disk", Key=OWN, Body=b"red")) is None
    api = http.client.HTTPConnection(urllib.parse.urlsplit(site.larder.http).netloc, timeout=30)
    api.request("POST", "/v1/nothing", headers={"Content-Length": "2"})
    assert api.getresponse().getheader("connection") == "close"
    api.close()


@pytest.mark.parametrize("bucket", ["lake", "disk"])
@pytest.mark.parametrize("who", ["idle", "red"])
def test_s3_operations(site, unchanged, who, bucket):
    before = s3_counts(site.larder)
    site.proxy.reset()
    answers = s3_answers(site, who, bucket, REPORT)
    assert answers == s3_answers(site, who, bucket, MISSING)
    for (name, form), (status, codes) in answers.items():
        # DeleteObjects answers 200 with an error for each key.
        is_refused = status in (403, 501) or codes in (["AccessDenied"], ["InvalidBucketName"])
        assert is_refused or name in ABOUT_MOUNTS, (name, form, status, codes)
    assert site.proxy.requests() <= 2, "only the region and the date of the bucket are asked"
    sts = client(site.larder, site.keys[who], "sts")
    role = {"RoleArn": "arn:aws:iam::000000000000:role/blue-key", "RoleSessionName": "name"}
    assert code(sts.assume_role, **role) == "AccessDenied"
    assert code(sts.assume_role_with_web_identity, WebIdentityToken="a.b.c", **role) != "ok"
    entries, pair = [f"/{bucket}/{key}" for key in [REPORT, MISSING]], site.keys[who]
    assert batches.read(site.larder, entries, pair) == [(403, "AccessDenied")] * 2
    dropped = batches.ask(site.larder, "v1/prefetch", {"entries": entries}, pair)["dropped"]
    assert [it["code"] for it in dropped] == ["AccessDenied"] * 2
    sized = [{"path": it, "size": 1} for it in entries]
    assert batches.ask(site.larder, "v1/locate", {"entries": sized}, pair)["files"] == [[], []]
    assert_no_secret(str(batches.ask(site.larder, "v1/info", {}, pair)), "info")
    asked = {name for name, count in s3_counts(site.larder).items() if count > before.get(name, 0)}
    assert routes.s3_operations() - asked == set(), "this test has no request for these"


# --- HTTP ----------------------------------------------------------------------------------------
OPEN, LISTERS, OWNERS = "shows no names", "needs the right to list the path", "needs an owner's key"
READERS = "needs the right to list and read all of the directory"
FILE_READERS, FEEDS = "needs the right to read the file", "needs a feed's token, which no key replaces"
HTTP = {
    ("GET", "/healthz"): OPEN, ("GET", "/readyz"): OPEN, ("GET", "/metrics"): OPEN,
    ("GET", "/api/v1/status"): OPEN, ("GET", "/api/v1/overview"): OPEN, ("GET", "/api/v1/openapi.json"): OPEN,
    ("GET", "/api/v1/explain"): LISTERS, ("GET", "/api/v1/snapshots"): LISTERS,
    ("GET", "/api/v1/dataset"): LISTERS, ("GET", "/api/v1/datasets"): OPEN,
    ("GET", "/api/v1/browse"): LISTERS, ("GET", "/api/v1/cat"): FILE_READERS,
    ("POST", "/api/v1/free"): OWNERS, ("POST", "/api/v1/load"): READERS,
    ("POST", "/api/v1/jobs/order"): OWNERS,
    ("POST", "/api/v1/notifications"): FEEDS,
}


def http_answer(site, who, route, key):
    (method, path), target = route, f"/lake/{key}"
    query = f"?path={urllib.parse.quote(target, safe='')}" * (HTTP[route] in (LISTERS, FILE_READERS))
    body = {"path": target} if method == "POST" else None
    return signed(site.larder.http + path + query, site.keys.get(who), method, body)


@pytest.mark.parametrize("who", ["nobody", "idle", "red"])
def test_http_routes(site, unchanged, who):
    assert routes.http_routes(is_control=False) == HTTP.keys()
    for route, decision in HTTP.items():
        for key in [REPORT, MISSING]:
            status, text = http_answer(site, who, route, key)
            assert status == (200 if decision == OPEN else 403), (route, text)
            assert_no_secret(text, route)
    assert_no_secret(signed(f"{site.larder.http}/", site.keys.get(who))[1], "the page")
    own = signed(f"{site.larder.http}/api/v1/snapshots?path=%2Flake%2Fteam%2Fred%2F", site.keys.get(who))
    assert_no_secret(own[1], "the snapshots of a mount in which it has rights")


def test_control_routes_are_for_the_owner_of_the_process(site, unchanged):
    found = routes.http_routes(is_control=True)
    assert ("POST", "/v1/keys") in found
    for method, path in found:
        status, text = signed(site.larder.http + path, None, method, {} if method != "GET" else None)
        assert status == 404, (path, text)
    sockets = {it.name: it.stat().st_mode & 0o077 for it in site.larder.state.rglob("*") if it.is_socket()}
    assert sockets == {"larder.sock": 0, "keeper.sock": 0}


def test_hub_routes(site, larder_on, minio, hub, tmp_path):  # noqa: F811
    hub.is_private, hub.trouble = True, []
    hub.files |= {"blue-name": b"blue-bytes"}
    config = mount("hf://models/org/model", endpoint=hub.url)
    larder = larder_on(minio, {}, config=config, environment={"HF_TOKEN": "hf_secret"})
    larder.start()
    pairs = [give(larder, "idle", [allow("s3:GetObject", "elsewhere/*")]), give(larder, "red", home("red"))]
    requests = {
        "resolve": ("GET", "/org/model/resolve/{}/config.json"), "tree": ("GET", "/api/models/org/model/tree/{}"),
        "revision": ("GET", "/api/models/org/model/revision/{}"),
        "paths-info": ("POST", "/api/models/org/model/paths-info/{}"),
        "refs": ("GET", "/api/models/org/model/refs"), "auth-check": ("GET", "/api/models/org/model/auth-check"),
    }
    assert routes.hub_verbs() == requests.keys()

    def ask(pair, method, path):
        token = {"Authorization": "Bearer " + ":".join(pair.values())} if pair else {}
        data = b"paths=blue-name" if method == "POST" else None
        return answer(urllib.request.Request(larder.http + path, data, token))

    for method, path in requests.values():
        assert ask({"": larder.access, " ": larder.secret}, method, path.format("main"))[0] == 200
        for pair in [None, *pairs]:
            (status, text), (other, _) = (ask(pair, method, path.format(it)) for it in ["main", "absent"])
            # Red has rights in the mount, and so may know which revision that is.
            for_red = (403, 404 if "{}" in path else 403)
            assert (status, other) == (for_red if pair is pairs[1] else (404, 404)), (path, text)
            assert_no_secret(text, path)


def test_peer_routes_need_the_key_of_the_cluster(larder_on, minio, tmp_path):
    address = f"127.0.0.1:{free_port()}"
    (key := tmp_path / "key").write_text("k" * 64)
    key.chmod(0o600)
    config = f'[cluster]\nlisten = "{address}"\nkey_file = "{key}"\ntls = false\n'
    (larder := larder_on(minio, {"lake": f"s3://{minio.bucket()}"}, config=config)).start()
    pair, found = give(larder, "red", home("red")), routes.peer_routes()
    assert "/v1/piece" in found
    for path in found:
        for proof in [{}, {"larder-proof": pair["SecretAccessKey"]}]:
            assert signed(f"http://{address}{path}", pair, "POST", {}, headers={**proof, **peer_port.PROTOCOL})[0] == 403, path


# --- the mount -----------------------------------------------------------------------------------
# Statements that reach each operation with a name `f` in blue's directory `d`, and red's file `own`.
FUSE = {
    "lookup": ["os.lstat(f)"], "getattr": ["os.stat(d)"], "access": ["assert os.access(f, os.R_OK)"],
    "open": ["open(f).read()", "open(f, 'r+').close()"], "readlink": ["os.readlink(d + '/link')"],
    "opendir": ["os.listdir(d)"], "readdir": ["os.listdir(d + '/..')"], "readdirplus": ["list(os.scandir(d))"],
    "setxattr": ["os.setxattr(f, 'user.a', b'')"], "listxattr": ["os.listxattr(f)"],
    "getxattr": ["os.getxattr(f, 'user.larder.version')", "os.getxattr(f, 'user.a')"], "removexattr": ["os.removexattr(f, 'user.a')"],
    "setattr": ["os.chmod(f, 0o600)", "os.truncate(f, 0)", "os.utime(f)"],
    "create": ["open(f + '.new', 'x').close()"], "mknod": ["os.mknod(f + '.node')"],
    "mkdir": ["os.mkdir(f + '.d')"], "rmdir": ["os.rmdir(f + '.d')"],
    "symlink": ["os.symlink('x', f + '.link')", "os.symlink('../blue/report', own + '.l'); open(own + '.l').read()"],
    "link": ["os.link(f, own + '.hard')"],
    "rename": ["os.rename(f, own + '.moved')", "os.rename(own, f)", "os.rename(d, own + '.d')"],
    "unlink": ["os.unlink(f)"],
}
NEED_A_HANDLE = {"read", "write", "flush", "fsync", "release", "fallocate", "releasedir", "fsyncdir", "getlk", "setlk", "flock"}
KNOW_NO_FILE = {"init", "forget", "batch_forget", "statfs", "ioctl"}
RUNNER = """
import json, os, sys
def run(statement, mount, name):
    d = f"{mount}/team/blue"
    try:
        exec(statement, {"os": os, "d": d, "f": f"{d}/{name}", "own": f"{mount}/team/red/own"})
    except (OSError, AssertionError) as error:
        return type(error).__name__
    return "ok"
uid, mount, name, statements = json.loads(sys.argv[1])
os.setuid(uid)
print(json.dumps({it: run(it, mount, name) for it in statements} | {"mounts": os.listdir(".")}))
"""
AS_ROOT = pytest.mark.skipif(os.geteuid() != 0, reason="needs root to become other users")


def fuse_answers(site, who, bucket, name):
    statements = [it for some in FUSE.values() for it in some]
    # In a bucket a link is an object that the kernel resolves, so red may make one.
    statements += [f"os.unlink(own + '.l'); assert {who == 'blue-key'}"]
    order = json.dumps([USERS[who], bucket, name, statements])
    done = subprocess.run([sys.executable, "-c", RUNNER, order], cwd=site.larder.fuse, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


@AS_ROOT
@pytest.mark.parametrize("bucket", ["lake", "disk"])
def test_fuse_operations(site, unchanged, bucket):
    assert routes.fuse_operations() == {*FUSE, *NEED_A_HANDLE, *KNOW_NO_FILE}
    # The kernel keeps what it was told for one user, and must not show it to the next.
    warm = ["sh", "-ec", f"ls -lR {bucket}/team/blue; cat {bucket}/{REPORT}"]
    subprocess.run(warm, cwd=site.larder.fuse, user=USERS["blue-key"], check=True, capture_output=True)
    for who in ["nobody", "idle", "red"]:
        answers = fuse_answers(site, who, bucket, "report")
        assert answers == fuse_answers(site, who, bucket, "absent")
        assert sorted(answers.pop("mounts")) == ["disk", "lake"] * (who == "red")
        assert [it for it, outcome in answers.items() if outcome == "ok"] == [], who


# --- the same requests with the rights for them; these change the data, so they come last ---------
def test_the_requests_succeed_with_rights(site):
    for route, decision in HTTP.items():
        assert (http_answer(site, "owner", route, REPORT)[0] == 403) == (decision == FEEDS), route
    shown = http_answer(site, "owner", ("GET", "/api/v1/overview"), REPORT)[1]
    assert all(it in shown for it in ["blue-name", "blue-snapshot", "blue-key"])
    if os.geteuid() == 0:
        answers = fuse_answers(site, "blue-key", "disk", "report")
        for operation in ["lookup", "access", "open", "readlink", "opendir", "setxattr", "getxattr", "removexattr", "setattr", "create", "unlink"]:
            assert [answers[it] for it in FUSE[operation]] == ["ok"] * len(FUSE[operation]), operation
    harmless = [it for it in S3_MODEL.operation_names if not re.match("(Put|Delete|Create)(Bucket|Public)", it)]
    for name in ["GetObject", "PutObject", "CopyObject", "GetObjectTagging", "ListObjectsV2", "ListParts"]:
        assert all(it[0] < 300 for it in s3_answers(site, "owner", "lake", REPORT, [name]).values()), name
    answers = s3_answers(site, "owner", "lake", REPORT, harmless)
    # A torrent would show the store's name of the bucket.
    assert [name for (name, _), (_, codes) in answers.items() if "AccessDenied" in codes] == ["GetObjectTorrent"]
