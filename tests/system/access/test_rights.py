# SPDX-License-Identifier: Apache-2.0
"""Named keys: one decision at all faces and on all nodes."""

import concurrent.futures
import errno
import json
import os
import pathlib
import random
import signal
import subprocess
import sys
import time
import tomllib
import urllib.error

import pytest
from botocore.exceptions import BotoCoreError
from support.harness import call, rounds, until
from support.named_keys import allow, client, code, deny, get, give, pair_of

DENIED = "AccessDenied"
FILES = ["team/ana/a.csv", "team/anastasia", "team/bob/a.csv"]


@pytest.fixture(autouse=True)
def files(origin, bucket):
    for key in FILES:
        origin.s3.put_object(Bucket=bucket, Key=key, Body=key.encode())


def test_the_table_of_decisions(writable):
    table = tomllib.loads(pathlib.Path(__file__).with_name("decisions.toml").read_text())
    s3 = client(writable, give(writable, "ana", []))
    for name, policy in table["policies"].items():
        give(writable, "ana", policy["Statement"], verb="set")
        answers = {request: code(getattr(s3, operation), Bucket="lake", **arguments)
                   for request, (operation, arguments) in table["requests"].items()}
        assert [it for it in answers if answers[it] != DENIED] == policy["allowed"].split(), name
        assert {it for it in answers.values() if isinstance(it, str)} <= {"ok", DENIED, "NoSuchLifecycleConfiguration"}


def test_flags_give_a_key_its_directories(writable):
    added = writable.cli("--json", "keys", "add", "ana", "--read", "/lake/team/ana", "--write", "/lake/${x}/")
    s3 = client(writable, pair_of(added))
    assert [get(s3, it) for it in FILES] == [FILES[0].encode(), DENIED, DENIED] and not added.stderr
    assert [code(s3.list_objects_v2, Bucket="lake", Prefix=it) for it in ("team/ana/", "${x}/", "team/")] == ["ok", "ok", DENIED]
    assert code(s3.put_object, Bucket="lake", Key=FILES[0]) == code(s3.delete_object, Bucket="lake", Key=FILES[0]) == DENIED
    keys = {"AWS_ACCESS_KEY_ID": pair_of(added)["AccessKeyId"], "AWS_SECRET_ACCESS_KEY": pair_of(added)["SecretAccessKey"]}
    for words in ["cp", "-", "s3://lake/${x}/a"], ["mv", "s3://lake/${x}/a", "s3://lake/${x}/b"]:
        subprocess.run([sys.executable, "-m", "awscli", "s3", *words], input=bytes(9 << 20),
                       env=writable.aws_environment() | keys, check=True)
    mistyped = ["keys", "set", "ana", "--only", "--read", "/lak/team"]
    assert "there is no mount lak" in writable.cli(*mistyped, check=False).stderr and "lak/" not in writable.cli("keys", "show", "ana").stdout
    assert "matches no mount; name one of lake" in writable.cli(*mistyped, "--allow-unknown-mounts").stderr
    writable.cli("keys", "set", "ana", "--only", "--read", "/lake")
    assert len(s3.list_objects_v2(Bucket="lake")["Contents"]) == 4


def test_a_hit_and_a_miss_agree_at_all_faces_of_all_nodes(make_cluster):
    cluster, chance = make_cluster(0, mounted=True), random.Random(1)
    cluster.more = '[fuse]\nkey = "ana"'
    nodes = [cluster.add() for _ in range(3)]
    cluster.agree()
    pair = give(nodes[0], "ana", [])
    clients = [client(node, pair) for node in nodes]

    def on_mount(node, key):
        try:
            return (node.fuse / "lake" / key).read_bytes()
        except OSError as error:
            return DENIED if error.errno in (errno.EACCES, errno.ENOENT) else error

    for _ in range(rounds(4, 15)):
        yes, no = chance.sample(["", "team/", "team/ana", "team/ana/", "team/bob/", "x"], 2)
        give(chance.choice(nodes), "ana", [allow("s3:Get*", f"lake/{yes}*"), deny("*", f"lake/{no}*")], verb="set")
        for key in FILES:
            wanted = key.encode() if key.startswith(yes) and not key.startswith(no) else DENIED
            for node, s3 in zip(nodes, clients, strict=True):
                for read, by in chance.sample([(get, s3), (on_mount, node)], 2):
                    node.cli("free", f"/lake/{key}")
                    cold = read(by, key)
                    cluster.read(node, key)
                    assert (cold, read(by, key)) == (wanted, wanted), (yes, no, key, read)


def test_a_refusal_tells_nothing_and_the_log_tells_why(make_larder, bucket, proxy, tmp_path):
    config = f'access_log.file = "{tmp_path}/log"\n[s3]\nanonymous = true\nanonymous_key = "ana"'
    larder = make_larder({"lake": f"s3://{bucket}", "other": f"s3://{bucket}/x"}, config=config, writable=["lake"])
    larder.start()
    hidden = deny("s3:ListBucket", Condition={"StringLike": {"s3:prefix": "team/bob/*"}})
    pair = give(larder, "ana", [allow("*", Sid="All"), deny("*", "lake/team/bob/*"), hidden])
    s3 = client(larder, pair)
    proxy.reset()
    assert (get(s3, FILES[2]), get(s3, "team/bob/none"), proxy.requests()) == (DENIED, DENIED, 0)
    assert call(f"{larder.url}/lake/{FILES[0]}") == FILES[0]
    with pytest.raises(urllib.error.HTTPError, match="403"):
        call(f"{larder.url}/lake/{FILES[2]}")
    assert [it["Name"] for it in s3.list_buckets()["Buckets"]] == ["lake"]
    pages = s3.get_paginator("list_objects_v2").paginate(Bucket="lake", MaxKeys=1)
    assert [it["Key"] for page in pages for it in page.get("Contents", [])] == FILES[:2]
    done = s3.delete_objects(Bucket="lake", Delete={"Objects": [{"Key": key} for key in FILES[1:]]})
    assert [[it["Key"] for it in done[part]] for part in ["Deleted", "Errors"]] == [FILES[1:2], FILES[2:]]
    assert [get(larder.s3, key) for key in FILES[1:]] == ["NoSuchKey", FILES[2].encode()]
    assert "s3:GetObject     denied by statement ana/2" in larder.cli("explain", "--as", "ana", f"/lake/{FILES[2]}").stdout
    shown = [larder.cli(*it).stdout for it in [("keys", "show", "ana"), ("status", "--json")]]
    shown.append(call(f"{larder.http}/metrics"))
    larder.stop()
    log = (tmp_path / "log").read_text()
    lines = {tuple(map(json.loads(it).get, ["key", "action", "decision", "statement"])) for it in log.splitlines()}
    assert lines >= {(FILES[2], "s3:GetObject", "deny", "ana/2"), (FILES[0], "s3:GetObject", "allow", "ana/All"),
                     (FILES[2], "s3:DeleteObject", "deny", "ana/2"), (FILES[1], "s3:DeleteObject", "allow", "ana/All")}
    assert pair["SecretAccessKey"] not in "".join([*shown, log, larder.log.read_text()])


def test_what_is_removed_ends_on_every_node(make_cluster, origin, bucket):
    origin.s3.put_object(Bucket=bucket, Key="long", Body=bytes(20 << 20))
    first, second, away = make_cluster(3).nodes
    pair = give(first, "ana", [allow("*")], "--bytes-per-second", "1MiB")
    s3 = client(second, pair)
    url = s3.generate_presigned_url("get_object", {"Bucket": "lake", "Key": FILES[0]})
    assert call(url) == FILES[0]
    assert get(client(second, {**pair, "SecretAccessKey": "x"}), FILES[0]) == "SignatureDoesNotMatch"
    away.kill()
    download = s3.get_object(Bucket="lake", Key="long")["Body"]
    done = first.cli("keys", "remove", "ana", check=False)
    assert done.returncode == 1 and "not confirmed by 127.0.0.1" in done.stderr
    with pytest.raises(urllib.error.HTTPError, match="403"):
        call(url)
    with pytest.raises(BotoCoreError):
        download.read()
    away.start()
    assert get(client(away, pair), FILES[0]) == "InvalidAccessKeyId"


def test_keys_are_rotated_kept_in_files_and_outlive_a_kill(larder, tmp_path):
    (policies := tmp_path / "policies").mkdir()
    gone = give(larder, "gone", [allow("*")])
    (policies / "ana.json").write_text("\ufeff" + json.dumps({"Statement": allow("*")}))
    for wrong, place in [({"NotAction": "*"}, "[1].NotAction"), ({"Effect": "allow"}, "[1].Effect"),
                         ({"Condition": {"Bool": {"aws:MultiFactorAuthPresent": True}}}, "[1].Condition.Bool")]:
        (policies / "bob.json").write_text(json.dumps({"Statement": [allow("*"), allow("*", **wrong)]}))
        for flag in ("--prune", "--dry-run"):
            done = larder.cli("keys", "apply", policies, flag, check=False)
            assert done.returncode == 2 and f"bob: policy.Statement{place}" in done.stderr
        assert json.loads(larder.cli("--json", "keys", "list").stdout)["name"] == "gone"
    (policies / "bob.json").unlink()
    assert larder.cli("keys", "apply", policies, "--prune", "-n").stdout == "would add ana\nwould remove gone\n"
    assert json.loads(larder.cli("--json", "keys", "list").stdout)["name"] == "gone"
    changes = [("apply", policies, "--prune"), ("rotate", "ana"), ("rotate", "ana", "--keep", "1h")]
    pairs = [gone] + [pair_of(larder.cli("--json", "keys", *change)) for change in changes]
    larder.kill()
    larder.start()
    assert [get(client(larder, it), FILES[0]) for it in pairs] == ["InvalidAccessKeyId"] * 2 + [FILES[0].encode()] * 2


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root to become other users")
def test_users_of_the_mount_have_the_rights_of_their_keys(make_larder, bucket, stored, tmp_path):
    config = '[fuse]\nallow_other = true\nusers = { 1001 = "ana", 1002 = "bob" }'
    larder = make_larder({"lake": f"s3://{bucket}"}, config=config, writable=["lake"], fuse=tmp_path / "mnt")
    larder.start()
    home = "team/${aws:username}/*"
    for name in ["ana", "bob"]:
        listing = allow("s3:ListBucket", Condition={"StringLike": {"s3:prefix": home}})
        give(larder, name, [allow("s3:*Object", f"lake/{home}"), listing])

    def sh(user, script):
        done = subprocess.run(["sh", "-ec", script], cwd=larder.fuse, user=user, capture_output=True, text=True)
        return done.stdout + done.stderr.rpartition(": ")[2]

    assert sh(1002, "cat lake/team/bob/a.csv") == FILES[2]
    for script in ["cat @bob/a.csv", "stat @bob/a.csv", "stat @bob/none", "stat @anastasia", "ls @", "rm @bob/a.csv",
                   "touch @new", "mv @ana/a.csv @bob/x", "mv @ lake/x", "mkdir @eve"]:
        assert sh(1001, script.replace("@", "lake/team/")) == "Permission denied\n", script
    script = "mkdir @d; echo x >@d/new; chmod 600 @d/new; mv @d @e; rm @a.csv; ls @; cat @e/new"
    assert sh(1001, script.replace("@", "lake/team/ana/")) == "e\nx\n"
    script = "cp -a @e/new @copy; install -m 755 @copy @run; stat -c '%u %a' @copy @run; rm @copy @run"
    assert sh(1001, script.replace("@", "lake/team/ana/")) == "1001 600\n1001 755\n"
    assert (sh(1001, "ls"), sh(1003, "ls")) == ("lake\n", "")
    assert sorted(stored()) == ["team/ana/e/", "team/ana/e/new", *FILES[1:]]


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root to become other users")
def test_a_user_with_a_key_on_one_node_is_restricted_on_all(make_cluster):
    cluster = make_cluster(0, mounted=True)
    nodes = []
    for setting in ["", 'users = { 1001 = "ana" }', 'key = "all"']:
        cluster.more = f"[fuse]\nallow_other = true\n{setting}"
        nodes.append(cluster.add())
    cluster.agree()
    plain, configured, with_default = nodes
    give(plain, "ana", [allow("s3:GetObject", "lake/team/ana/*")]), give(plain, "all", [allow("*")])

    def may(node, user, command, key):
        return subprocess.run([command, f"lake/{key}"], cwd=node.fuse, user=user, capture_output=True).returncode == 0

    for node in plain, with_default:
        assert may(node, 1002, "cat", FILES[2]), "which also fills the kernel's caches"
        assert [may(node, 1001, *it) for it in [("cat", FILES[0]), ("cat", FILES[2]), ("stat", FILES[2])]] == [True, False, False]
    configured.stop(), plain.stop(), plain.start()
    assert not may(plain, 1001, "cat", FILES[2]), "while the node with the table is away"
    configured.config = configured.config.replace("1001", "1003")
    configured.start()
    until(lambda: may(plain, 1001, "cat", FILES[2]))


def test_a_key_keeps_to_its_limits(larder, origin, bucket, proxy):
    for at in range(12):
        origin.s3.put_object(Bucket=bucket, Key=str(at), Body=bytes(1 << 20))
    get(larder.s3, "0")
    s3 = client(larder, give(larder, "ana", [allow("*")], "--cache", "4MiB", "--bytes-per-second", "4MiB"))
    begun = time.monotonic()
    assert all(get(s3, str(at)) == bytes(1 << 20) for at in range(12))
    assert time.monotonic() - begun > 1.9
    held = lambda at: json.loads(larder.cli("--json", "explain", f"/lake/{at}").stdout)["resident_bytes"]
    until(lambda: 0 < sum(map(held, range(1, 12))) <= 4 << 20)
    assert held(0) == 1 << 20
    larder.cli("keys", "set", "ana", "--requests-per-second", "1")
    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        assert set(pool.map(lambda _: get(s3, FILES[0]), range(8))) == {FILES[0].encode(), "SlowDown"}


def test_the_store_decides_for_each_key_and_object(make_larder, origin, bucket, proxy, stored, tmp_path):
    pair = origin.add_user("ana")
    acl = lambda name: origin.s3.put_object_acl(Bucket=bucket, Key=FILES[0], ACL=name)
    acl("authenticated-read")
    config = f'[[mount]]\nname = "lake"\nuri = "s3://{bucket}"\nauthorize = "store"\nauthorize_for = "3s"'
    larder = make_larder({}, config=f'fuse.key = "ana"\n{config}', writable=["lake"], fuse=tmp_path / "mnt")
    larder.start()
    (tmp_path / "pair").write_text("[x]\naws_access_key_id = {}\naws_secret_access_key = {}".format(*pair.values()))
    (tmp_path / "pair").chmod(0o600)
    larder.cli("keys", "add", "ana", "--credentials", tmp_path / "pair")
    s3 = client(larder, pair)
    assert all(get(larder.s3, key) == key.encode() for key in FILES)
    proxy.reset()
    assert [get(s3, key) for key in [FILES[0], FILES[0], FILES[2], "none"]] == [FILES[0].encode()] * 2 + [DENIED] * 2
    assert (proxy.requests(), proxy.bytes()) == (3, 0)
    assert code(s3.list_objects_v2, Bucket="lake") == code(s3.put_object, Bucket="lake", Key="new") == DENIED
    assert (larder.fuse / "lake" / FILES[0]).read_text() == FILES[0] and not (larder.fuse / "lake" / FILES[2]).exists()
    with pytest.raises(PermissionError):
        (larder.fuse / "lake" / FILES[0]).unlink()
    acl("private")
    until(lambda: get(s3, FILES[0]) == DENIED)
    assert sorted(stored()) == FILES
    give(larder, "ana", [allow("*")], verb="set")
    larder.cli("snapshot", "create", "lake", "v", "--no-keep")
    read = lambda by: code(by.get_object, Bucket="lake--v", Key=FILES[2])
    assert (read(larder.s3), read(s3)) == (FILES[2].encode(), DENIED)


def test_a_deny_holds_by_the_name_of_a_snapshot(writable, make_larder, bucket):
    for name in ["may", "june"]:
        writable.cli("snapshot", "create", "lake", name, "--no-keep")
    (larder := make_larder({"lake": f"s3://{bucket}"})).start()
    hidden = deny("s3:ListBucket", "lake@june", Condition={"StringLike": {"s3:prefix": "team/bob/*"}})
    s3 = client(larder, give(larder, "ana", [allow("*", "lake"), allow("*", "lake/*"), deny("*", "lake--may/*"), hidden]))
    assert "s3:GetObject     allowed by statement ana/2" in larder.cli("explain", "--as", "ana", "/lake@june/x").stdout
    got = [code(s3.get_object, Bucket=it, Key=FILES[0]) for it in ["lake", "lake--june", "lake--may"]]
    assert got == [FILES[0].encode()] * 2 + [DENIED]
    listed = lambda name: [it["Key"] for it in s3.list_objects_v2(Bucket=name)["Contents"]]
    assert (listed("lake"), listed("lake--june")) == (FILES, FILES[:2])


def test_a_hidden_file_has_no_status_on_the_mount(make_larder, bucket, tmp_path):
    (larder := make_larder({"lake": f"s3://{bucket}"}, config='fuse.key = "ana"', fuse=tmp_path / "mnt")).start()
    give(larder, "ana", [allow("s3:ListBucket"), deny("s3:ListBucket", Condition={"StringLike": {"s3:prefix": "*.csv"}})])
    team = larder.fuse / "lake/team"
    assert (team / "anastasia").exists() and os.listdir(team / "bob") == [] and not (team / "bob/a.csv").exists()


def test_the_log_tells_of_a_download_that_lost_its_right(make_larder, origin, bucket, tmp_path):
    origin.s3.put_object(Bucket=bucket, Key="long", Body=bytes(8 << 20))
    (larder := make_larder({"lake": f"s3://{bucket}"}, config=f'access_log.file = "{tmp_path}/log"')).start()
    s3 = client(larder, give(larder, "ana", [allow("*")], "--bytes-per-second", "256KiB"))
    download = s3.get_object(Bucket="lake", Key="long")["Body"]
    give(larder, "ana", [], verb="set")
    with pytest.raises(BotoCoreError):
        download.read()
    larder.stop()
    [line] = [it for it in map(json.loads, (tmp_path / "log").read_text().splitlines()) if it["key"] == "long"]
    assert "lacks permission s3:GetObject" in line["error"]


def test_of_two_changes_at_once_the_lost_one_fails(make_cluster):
    nodes = make_cluster(2).nodes

    def at_once(*commands):
        """Each node finds its command waiting when it goes on."""
        with concurrent.futures.ThreadPoolExecutor(2) as pool:
            for node in nodes:
                node.process.send_signal(signal.SIGSTOP)
            running = [pool.submit(node.cli, "--json", "keys", *words, check=False)
                       for node, words in zip(nodes, commands, strict=True)]
            time.sleep(0.3)
            for node in nodes:
                node.process.send_signal(signal.SIGCONT)
            return [it.result() for it in running]

    shown = lambda node, name: json.loads(node.cli("--json", "keys", "show", name).stdout)
    for name in "abcd":
        [made] = [it for it in at_once(["add", name], ["add", name]) if it.returncode == 0]
        assert {shown(node, name)["access_key_id"] for node in nodes} == {pair_of(made)["AccessKeyId"]}
        done = at_once(["set", name, "--requests-per-second", "9"], ["set", name, "--cache", "1MiB"])
        key = shown(nodes[0], name)
        assert [it.returncode == 0 for it in done] == [bool(key["requests_per_second"]), bool(key["cache_bytes"])]
        assert shown(nodes[1], name) == key


def test_no_key_becomes_an_owner_by_its_removal(larder):
    pair = give(larder, "ana", [])
    larder.stop()
    own = (larder.state / "credentials").read_text()
    profile = "[ana]\naws_access_key_id = {}\naws_secret_access_key = {}\n".format(*pair.values())
    (larder.state / "credentials").write_text(own + profile)
    larder.start()
    for verb in ["remove", "rotate"]:
        assert "would gain owner access" in larder.cli("keys", verb, "ana", check=False).stderr
    give(larder, "bob", [])
    assert get(client(larder, pair), FILES[0]) == DENIED
    larder.wait_for_log("would gain full access")


def test_a_credentials_file_that_every_user_can_read_is_refused(larder, tmp_path):
    (file := tmp_path / "keys").write_text("[x]\naws_access_key_id = ANA\naws_secret_access_key = secret")
    (config := tmp_path / "keys.toml").write_text(f'[s3]\ncredentials_files = ["{file}"]\n')
    for command in (["config", "check", config], ["keys", "add", "ana", "--credentials", file]):
        file.chmod(0o644)
        refused = larder.cli(*command, check=False)
        assert refused.returncode == 2 and "chmod 600" in refused.stdout + refused.stderr
        file.chmod(0o640)
        larder.cli(*command)


def test_files_as_people_save_them_are_read_or_refused(larder, tmp_path):
    file, pair = tmp_path / "pair", "[x]\naws_access_key_id = ANA\naws_secret_access_key = secret"
    file.touch(0o600)
    for more, said in [(" # mine", "line 3: everything after"), ("\naws_session_token = t", "line 4: session tokens are not"),
                       ("\naws_access_key_id = BOB", "line 4: duplicate key in this profile")]:
        file.write_text(pair + more)
        assert said in larder.cli("keys", "add", "ana", "--credentials", file, check=False).stderr
    file.write_text("\ufeff" + pair.upper().replace("\n", "\r\n"))
    larder.cli("keys", "add", "ana", "--credentials", file)
    (policies := tmp_path / "policies").mkdir()
    (policies / "bob.json").write_text('{"Statement": [], "Statement": []}')
    assert "duplicate field" in larder.cli("keys", "apply", policies, check=False).stderr
    (policies / "bob.json").write_text('{"Statement": []}')
    (policies / "ana.JSON").write_text(json.dumps({"Statement": allow("*", Sid="All")}, indent=1), newline="\r\n")
    larder.cli("keys", "add", "old")
    assert "removed old" in larder.cli("keys", "apply", policies, "--prune").stderr
    assert get(client(larder, {"AccessKeyId": "ANA", "SecretAccessKey": "SECRET"}), FILES[0]) == FILES[0].encode()
