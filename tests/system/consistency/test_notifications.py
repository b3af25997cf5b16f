# SPDX-License-Identifier: Apache-2.0
"""Change notifications from MinIO's webhook, from Ceph's, and from SQS."""

import base64
import http.server
import json
import os
import subprocess
import threading
import types
import urllib.parse
import urllib.request

import boto3
import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from support.harness import FULL, ROOT, Proxy, clean_environment, free_port
from support.nodes import Cluster, until
from support.raw_requests import answer
from support.servers import Minio, program
from support.stores import mount

TOKEN = "0123456789abcdef0123456789abcdef"
NAMES = ["plain", "d/a b+c%20d=é&?#"]


@pytest.fixture
def webhook(tmp_path):
    """The settings of a webhook."""
    (tmp_path / "token").write_text(f"{TOKEN}\r\n")
    return f'[[notifications]]\nname = "store"\ntoken_file = "{tmp_path}/token"\n'


def read(larder, key):
    try:
        return larder.s3.get_object(Bucket="lake", Key=key)["Body"].read()
    except larder.s3.exceptions.NoSuchKey:
        return None


def listed(larder):
    return [it["Key"] for it in larder.s3.list_objects_v2(Bucket="lake").get("Contents", [])]


def feed(larder):
    return json.loads(larder.cli("--json", "status").stdout)["notifications"][0]


def post(larder, body, token=f"Bearer {TOKEN}", query=""):
    body = body if isinstance(body, bytes) else json.dumps(body).encode()
    url = f"{larder.http}/api/v1/notifications{query}"
    return answer(urllib.request.Request(url, body, {"Authorization": token}))[0]


def event(bucket, key, name="ObjectCreated:Put"):
    record = {"eventName": name, "s3": {"bucket": {"name": bucket}, "object": {"key": urllib.parse.quote_plus(key)}}}
    return {"Records": [record]}


def assert_changes_show(s3, bucket, nodes, prefix=""):
    """Creates, overwrites and removes files at the store, each of which every node has cached."""
    for content in [b"first", b"the second", None]:
        for key in NAMES:
            assert all(read(node, key) != content for node in nodes)
            for node in nodes:
                listed(node)
            if content:
                s3.put_object(Bucket=bucket, Key=prefix + key, Body=content)
            else:
                s3.delete_object(Bucket=bucket, Key=prefix + key)
            for node in nodes:
                until(lambda: read(node, key) == content)  # noqa: B023
                assert (key in listed(node)) == bool(content)


class NotifyingMinio(Minio):
    """Sends its events to the node that will listen on `http_port`."""

    def __init__(self, directory, http_port):
        self.target = f"http://127.0.0.1:{http_port}/api/v1/notifications"
        super().__init__(directory)

    def launch(self):
        self.spawn(
            program("minio"), "server", "--quiet", "--address", f"127.0.0.1:{self.port}", "data",
            MINIO_ROOT_USER=self.access, MINIO_ROOT_PASSWORD=self.secret, MINIO_BROWSER="off", MINIO_UPDATE="off",
            MINIO_NOTIFY_WEBHOOK_ENABLE_LARDER="on", MINIO_NOTIFY_WEBHOOK_ENDPOINT_LARDER=self.target,
            MINIO_NOTIFY_WEBHOOK_AUTH_TOKEN_LARDER=TOKEN,
        )


def test_minio_notifies_one_node_and_all_nodes_revalidate(larder_on, webhook, tmp_path, monkeypatch):
    (tmp_path / "minio").mkdir()
    (key := tmp_path / "cluster-key").write_text("a secret of the cluster that is long enough\n")
    ports = [free_port(), free_port()]
    minio = NotifyingMinio(tmp_path / "minio", ports[1])
    try:
        bucket = minio.bucket()
        cluster = Cluster(lambda mounts, **options: larder_on(minio, mounts, **options),
                          key, {"lake": f"s3://{bucket}/below"}, mounted=True)
        cluster.more = f'freshness = "1d"\n{webhook}'
        with monkeypatch.context() as patch:
            patch.setattr("support.harness.free_port", lambda: ports.pop(0))
            cluster.add()
        nodes = [cluster.nodes[0], cluster.add(), cluster.add()]
        cluster.agree()
        assert "store: listening; no event yet" in nodes[0].cli("status").stdout
        rule = {"QueueArn": "arn:minio:sqs::LARDER:webhook", "Events": ["s3:ObjectCreated:*", "s3:ObjectRemoved:*"]}
        minio.s3.put_bucket_notification_configuration(Bucket=bucket, NotificationConfiguration={"QueueConfigurations": [rule]})
        assert_changes_show(minio.s3, bucket, nodes, "below/")
        for content in [b"1", b"22"]:
            minio.s3.put_object(Bucket=bucket, Key="below/f", Body=content)
            until(lambda: all((node.fuse / "lake/f").read_bytes() == content for node in nodes))  # noqa: B023
        until(lambda: "store: listening; 8 events, the last" in nodes[0].cli("status").stdout)
        assert "through another node" in nodes[1].cli("status").stdout
    finally:
        minio.stop()


def test_ceph_notifies_with_the_token_in_the_url(origin, bucket, make_larder, webhook):
    larder = make_larder({}, config=webhook + mount(f"s3://{bucket}", freshness="1d"))
    larder.start()
    attributes = {"push-endpoint": f"{larder.http}/api/v1/notifications?token={TOKEN}"}
    topic = origin.client("sns").create_topic(Name=bucket, Attributes=attributes)["TopicArn"]
    rule = {"Id": "larder", "TopicArn": topic, "Events": ["s3:ObjectCreated:*", "s3:ObjectRemoved:*"]}
    origin.s3.put_bucket_notification_configuration(Bucket=bucket, NotificationConfiguration={"TopicConfigurations": [rule]})
    assert_changes_show(origin.s3, bucket, [larder])


def test_an_event_is_only_a_hint(minio, larder_on, webhook, tmp_path):
    bucket, proxy, content = minio.bucket(), Proxy(minio.url, tmp_path / "requests.log"), os.urandom(1 << 20)
    config = webhook + mount(f"s3://{bucket}", endpoint=proxy.url, freshness="immutable", writable=True)
    (larder := larder_on(minio, {}, config=config)).start()
    try:
        larder.s3.put_object(Bucket="lake", Key="f", Body=content)
        until(lambda: json.loads(larder.cli("--json", "explain", "/lake/f").stdout)["resident_bytes"] == len(content))
        proxy.reset()
        for name in ["ObjectCreated:Put", "ObjectRemoved:Delete", "ObjectCreated:Put"]:
            assert post(larder, event(bucket, "f", name)) == 200
            assert read(larder, "f") == read(larder, "f") == content
        assert (proxy.requests(), proxy.bytes()) == (3, 0)
        assert post(larder, event(bucket, "never-created")) == 200
        assert read(larder, "never-created") is None
        minio.s3.put_object(Bucket=bucket, Key="f", Body=b"new")
        assert read(larder, "f") == content
        assert post(larder, event(bucket, "f", "ObjectRemoved:Delete")) == 200
        assert read(larder, "f") == b"new"
    finally:
        proxy.stop()


def test_status_says_why_a_webhook_does_not_work(minio, larder_on, webhook):
    bucket = minio.bucket()
    (larder := larder_on(minio, {"lake": f"s3://{bucket}"}, config=webhook)).start()
    for wrong in ["", "Bearer ", f"Bearer {TOKEN[:-1]}", "Basic !"]:
        assert post(larder, event(bucket, "f"), wrong) == 403
    assert "4 requests had no valid token" in larder.cli("status").stdout
    assert post(larder, event("other", "f"), TOKEN) == 200
    assert "buckets that have no mount" in larder.cli("status").stdout
    assert post(larder, b"<xml/>", "", f"?token={TOKEN}") == 400
    assert "not an S3 event notification" in larder.cli("status").stdout
    basic = "Basic " + base64.b64encode(f"user:{TOKEN}".encode()).decode()
    assert [post(larder, event(bucket, key), basic) for key in ["f", "", "x" * 2_000]] == [200] * 3
    assert "All is well" in larder.cli("status").stdout
    assert TOKEN not in larder.log.read_text()


@pytest.mark.parametrize(("settings", "expected"), [
    ("", "set either token_file"),
    ('token_file = "/dev/null"', "openssl rand -hex 32"),
    ('queue_url = "arn:aws:sqs:us-east-1:1:q"', "is not the URL of a queue"),
])
def test_wrong_settings_are_refused(minio, larder_on, tmp_path, settings, expected):
    (file := tmp_path / "larder.toml").write_text(f'[[notifications]]\nname = "n"\n{settings}\n')
    told = larder_on(minio, {}).cli("config", "check", "--config", file, check=False)
    assert told.returncode == 2 and expected in told.stdout + told.stderr


@pytest.fixture
def signing_queue():
    """Stands in for SQS, and checks signatures with botocore, as moto does not."""
    class Queue(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers["Content-Length"]))
            names = self.headers["Authorization"].split("SignedHeaders=")[1].split(",")[0].split(";")
            request = AWSRequest("POST", f"http://{self.headers['Host']}/", {it: self.headers[it] for it in names}, body)
            request.context["timestamp"] = self.headers["x-amz-date"]
            signer = SigV4Auth(Credentials(Minio.access, server.secret), "sqs", "eu-west-3")
            signature = signer.signature(signer.string_to_sign(request, signer.canonical_request(request)), request)
            status, reply = 200, {}
            if not self.headers["Authorization"].endswith(signature):
                status, reply = 403, {"__type": "com.amazon.coral.service#InvalidSignatureException"}
            elif self.headers["x-amz-target"] == "AmazonSQS.DeleteMessageBatch":
                for entry in json.loads(body)["Entries"]:
                    server.messages.pop(entry["ReceiptHandle"], None)
            else:
                reply = {"Messages": [{"ReceiptHandle": it, "Body": text} for it, text in list(server.messages.items())[:10]]}
            self.send_response(status)
            self.end_headers()
            self.wfile.write(json.dumps(reply).encode())

        def log_message(self, *_):
            pass

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Queue) as server:
        server.messages, server.secret = {}, "another secret"
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


def test_a_queue_is_polled_with_valid_signatures_and_emptied(minio, larder_on, signing_queue):
    bucket, url = minio.bucket(), f"http://127.0.0.1:{signing_queue.server_port}/1/q"
    config = f'[[notifications]]\nname = "q"\nqueue_url = "{url}"\nregion = "eu-west-3"\n'
    (larder := larder_on(minio, {}, config=config + mount(f"s3://{bucket}", freshness="1d"))).start()
    until(lambda: "InvalidSignatureException" in larder.cli("status").stdout)
    assert read(larder, "f") is None
    minio.s3.put_object(Bucket=bucket, Key="f", Body=b"new")
    signing_queue.messages |= {"foreign": "hello"} | {str(at): json.dumps(event(bucket, f"{at}")) for at in range(200)}
    signing_queue.messages["last"] = json.dumps(event(bucket, "f"))
    signing_queue.secret = minio.secret
    until(lambda: not signing_queue.messages and "All is well" in larder.cli("status").stdout)
    assert read(larder, "f") == b"new" and feed(larder)["events"] >= 201


@FULL
@pytest.mark.parametrize("route", ["direct", "sns"])
def test_moto_notifies_through_sqs(larder_on, route):
    port = free_port()
    url, keys = f"http://127.0.0.1:{port}", {"aws_access_key_id": "key", "aws_secret_access_key": "secret"}
    command = [ROOT / ".tools/moto/bin/python", "-m", "moto.server", "--host", "127.0.0.1", "--port", str(port)]
    with subprocess.Popen(command, env=clean_environment(), stderr=subprocess.DEVNULL) as moto:
        try:
            until(lambda: urllib.request.urlopen(f"{url}/moto-api/data.json", timeout=5).status == 200)
            s3, sqs, sns = (boto3.client(it, "us-east-1", endpoint_url=url, **keys) for it in ["s3", "sqs", "sns"])
            s3.create_bucket(Bucket="bucket")
            queue = sqs.create_queue(QueueName="q")["QueueUrl"]
            arn = sqs.get_queue_attributes(QueueUrl=queue, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
            events = {"Events": ["s3:ObjectCreated:*", "s3:ObjectRemoved:*"]}
            rules = {"QueueConfigurations": [{"QueueArn": arn, **events}]}
            if route == "sns":
                topic = sns.create_topic(Name="t")["TopicArn"]
                sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=arn)
                rules = {"TopicConfigurations": [{"TopicArn": topic, **events}]}
            s3.put_bucket_notification_configuration(Bucket="bucket", NotificationConfiguration=rules)
            store = types.SimpleNamespace(url=url, environment=lambda: {it.upper(): key for it, key in keys.items()})
            config = f'[[notifications]]\nname = "q"\nqueue_url = "{queue}"\n' + mount("s3://bucket", freshness="1d")
            (larder := larder_on(store, {}, config=config)).start()
            assert_changes_show(s3, "bucket", [larder])
            until(lambda: "q: polled" in larder.cli("status").stdout)
            names = ["ApproximateNumberOfMessages", "ApproximateNumberOfMessagesNotVisible"]
            until(lambda: set(sqs.get_queue_attributes(QueueUrl=queue, AttributeNames=names)["Attributes"].values()) == {"0"})
        finally:
            moto.kill()
    until(lambda: "q: failing" in larder.cli("status").stdout)
