# SPDX-License-Identifier: Apache-2.0
"""WebHDFS of a secured cluster: Kerberos by SPNEGO, and delegation tokens."""

import base64
import concurrent.futures
import http.client
import subprocess
import time
import urllib.parse

import pytest
from support.harness import FULL, clean_environment
from support.hdfs import hdfs
from support.named_keys import get
from support.stores import mount, refusal, serving

EMPTY = {
    "DirectoryListing": {"partialListing": {"FileStatuses": {"FileStatus": []}}},
    "FileStatus": {"pathSuffix": "", "type": "DIRECTORY", "length": 0, "modificationTime": 1, "permission": "755"},
}
CHALLENGE = 401, {"www-authenticate": "Negotiate"}, b""


def token(service, kind=b"HDFS_DELEGATION_TOKEN"):
    return [service.ljust(200, b"\xff"), b"\xfe" * 20, kind, service]


def writable(fields):
    return b"".join((bytes([len(it)]) if len(it) < 128 else bytes([0x8F, len(it)])) + it for it in fields)


def delimited(value):
    return bytes([len(value)] if len(value) < 128 else [len(value) & 127 | 128, len(value) >> 7]) + value


def message(*fields):
    return b"".join(bytes([number << 3 | 2]) + delimited(value) for number, value in fields)


def writable_file(*tokens):
    return b"HDTS\0" + bytes([len(tokens)]) + b"".join(writable([it[3], *it]) for it in tokens) + b"\0"


def protobuf_file(*tokens):
    pairs = [(1, message((1, it[3]), (2, message(*enumerate(it, 1))))) for it in tokens]
    return b"HDTS\1" + delimited(message(*pairs, (2, message((1, b"alias"), (3, b"secret")))))


def url_string(fields):
    return base64.urlsafe_b64encode(writable(fields)).decode().rstrip("=")


def test_token_files_of_each_format_are_read_for_each_request(make_larder, tmp_path):
    ours, by_host, other, yarn = token(b"ha-hdfs:ours"), token(b"127.0.0.1:8020"), token(b"ha-hdfs:other"), token(b"ours", b"RM_DELEGATION_TOKEN")
    file, seen = tmp_path / "token", []

    def answer(request):
        seen.append(dict(urllib.parse.parse_qsl(request.path)).get("delegation"))
        return (200, {}, EMPTY) if seen[-1] else CHALLENGE

    with serving(answer) as url:
        file.write_bytes(writable_file(other, ours))
        config = mount("webhdfs://ours", endpoint=url, credentials_file=file, freshness="always")
        config += mount("webhdfs://job", "job", endpoint=url, freshness="always")
        (tmp_path / "job").write_bytes(protobuf_file(other, token(b"ha-hdfs:job")))
        (larder := make_larder({}, config=config, environment={"HADOOP_TOKEN_FILE_LOCATION": str(tmp_path / "job")})).start()
        larder.cli("ls", "/job/")
        assert url_string(token(b"ha-hdfs:job")) in seen
        for pack in (writable_file, protobuf_file):
            for tokens in ([yarn, by_host, other, ours], [other, by_host], [yarn, other]):
                file.write_bytes(pack(*tokens))
                larder.cli("ls", "/lake/")
                assert seen[-1] == url_string(tokens[-1])
        file.write_text(url_string(ours) + "\n")
        larder.cli("ls", "/lake/")
        assert seen[-1] == url_string(ours)
        for content, said in [
            (writable_file(ours)[:99], "corrupt"), (protobuf_file(ours)[:-1], "corrupt"), (b"HDTS", "corrupt"), (b"HDTS\2", "corrupt"),
            (b"HDTS\0\x8c\x7f\xff\xff\xff", "corrupt"), (writable_file(yarn), "no HDFS delegation token"),
            (protobuf_file(other, token(b"nn:1")), "tokens are for other, nn:1"), (b"\xff\xfe", "not a keytab"), (b"", "not a keytab"),
        ]:
            file.write_bytes(content)
            error = larder.cli("ls", "/lake/", check=False).stderr
            assert said in error and f"{file} for HDFS" in error


def gateway(namenode, seen):
    """Like HttpFS, it redirects uploads to itself and authenticates each request; the NameNode judges."""

    def forward(url, request, body=b""):
        url = urllib.parse.urlsplit(url)
        connection = http.client.HTTPConnection(url.netloc)
        headers = {name: request.headers[name] for name in ("authorization", "cookie") if name in request.headers}
        connection.request(request.command, f"{url.path}?{url.query}", body, headers)
        reply = connection.getresponse()
        if reply.status == 307:
            return forward(reply.headers["location"], request, request.body)
        return reply.status, {name: reply.headers[name] for name in ("set-cookie", "www-authenticate") if name in reply.headers}, reply.read()

    def answer(request):
        if "op=CREATE&" in request.path and "data=true" not in request.path:
            return 307, {"location": f"http://{request.headers['host']}{request.path}&data=true"}, b""
        reply = forward(namenode + request.path, request)
        seen.append(("kerberos" if "authorization" in request.headers else "cookie" if "cookie" in request.headers else None, reply[0]))
        return reply

    return answer


def with_private_tmp(directory):
    """What starts a program as systemd's PrivateTmp does; only `directory` stays visible."""
    script = '''private=$1/systemd-private-1-larder.service/tmp; inside=$private${1#/tmp}; mkdir -p "$inside"
                mount --bind "$1" "$inside"; mount --rbind "$private" /tmp; shift; exec "$@"'''
    return ["unshare", "--mount", "sh", "-ec", script, "sh", directory]


@FULL
@pytest.mark.timeout(900)
def test_spnego_with_keytabs_tickets_tokens_and_failover(make_larder, tmp_path):
    with hdfs(tmp_path, "kerberos") as (environment, web, order):
        web = [it.replace("127.0.0.1", "localhost") for it in web]
        environment.update(KRB5_CONFIG=next(tmp_path.glob("*/krb5.conf")), KRB5CCNAME=tmp_path / "none", HADOOP_USER_NAME="somebody")
        both, keytab = ",".join(web[::-1]), {"credentials_file": tmp_path / "keytab", "profile": "hdfs/localhost@EXAMPLE.COM"}
        at = lambda name="lake", scheme="webhdfs", **more: mount(f"{scheme}://both/lake", name, **{"endpoint": both, "freshness": "always", **more})
        make = lambda config, prefix=(), **variables: make_larder({}, config=config, prefix=prefix, environment=environment | variables)
        ticket = tmp_path / "ticket"
        subprocess.run(["kinit", "-c", ticket, "-kt", tmp_path / "keytab", "hdfs/localhost"], env=clean_environment() | environment, check=True)
        order("fetchdt")
        body, seen = b"secret" * 99_999, []

        with serving(gateway(web[0], seen)) as url:
            others = {
                "rpc": at("rpc", "hdfs", **keytab), "cache": at("cache", credentials_file=ticket),
                "rpccache": at("rpccache", "hdfs", **keytab | {"credentials_file": ticket}),
                "writable": at("writable", credentials_file=tmp_path / "WRITABLE"), "protobuf": at("protobuf", credentials_file=tmp_path / "PROTOBUF"),
                "alice": at("alice", writable=True, credentials_file=tmp_path / "alice.keytab"),
                "gateway": at("gateway", writable=True, endpoint=url.replace("127.0.0.1", "localhost"), **keytab),
            }
            (larder := make(at(writable=True, **keytab) + "".join(others.values()))).start()
            put = lambda key, bucket="lake": larder.s3.put_object(Bucket=bucket, Key=key, Body=body)
            put("f")
            assert [name for name in ["lake", *others] if larder.cli("cat", f"/{name}/f", text=False).stdout != body] == []
            with pytest.raises(larder.s3.exceptions.ClientError, match="user=alice.*setfacl"):
                put("g", "alice")

            # Cookies last two seconds here.
            time.sleep(2.1)
            seen.clear()
            put("g", "gateway")
            assert get(larder.s3, "g") == body
            assert seen[0] == ("cookie", 401) and seen[1][0] == "kerberos" and ("cookie", 200) in seen

        tokens = order("tokens")
        with concurrent.futures.ThreadPoolExecutor(8) as pool:
            list(pool.map(put, "stuvwxyz"))
        assert order("tokens") == tokens, "the NameNode keeps a token for each redirect"
        order("revoke")
        put("h")
        assert "hdfs fetchdt" in larder.cli("cat", "/writable/h", check=False).stderr

        assert "run kinit" in refusal(make(at()))
        assert "profile to its principal" in refusal(make(at(**keytab | {"profile": "bob"})))
        for config in (at(), mount("hdfs://both/lake", trust_times=True)):
            said = refusal(make(config, with_private_tmp(tmp_path), KRB5CCNAME="/tmp/krb5cc_larder"))
            assert "PrivateTmp" in said and "KRB5CCNAME=/var/lib/larder/krb5cc" in said
        (service := make(at(), with_private_tmp(tmp_path), KRB5CCNAME=ticket)).start()
        assert get(service.s3, "h") == body

        order("fail")
        put("i")
        assert get(service.s3, "i") == body
