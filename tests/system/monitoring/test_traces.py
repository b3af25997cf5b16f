# SPDX-License-Identifier: Apache-2.0
# ruff: noqa: F811
"""Traces, received by OpenTelemetry's own protobuf and gRPC code, for clients traced by its SDK."""

import http.server
import os
import socket
import ssl
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import grpc
import pytest
from opentelemetry.propagate import inject
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2 as messages
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2_grpc as service
from opentelemetry.sdk.trace import TracerProvider
from support.harness import call, until
from support.tls import tls  # noqa: F401


class Collector:
    """Receives OTLP over both protocols, with TLS if given a folder with `server.pem` and `server.key`."""

    def __init__(self, folder=None):
        self.exports, collector = [], self

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_POST(self):
                assert (self.path, self.headers["content-type"]) == ("/v1/traces", "application/x-protobuf")
                body = self.rfile.read(int(self.headers["content-length"]))
                collector.exports.append((messages.ExportTraceServiceRequest.FromString(body), self.headers))
                self.send_response(200)
                self.end_headers()

        self.http = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.grpc = grpc.server(ThreadPoolExecutor(2))
        service.add_TraceServiceServicer_to_server(self, self.grpc)
        if folder:
            certificate, key = folder / "server.pem", folder / "server.key"
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(certificate, key)
            self.http.socket = context.wrap_socket(self.http.socket, server_side=True)
            credentials = grpc.ssl_server_credentials([(key.read_bytes(), certificate.read_bytes())])
            port = self.grpc.add_secure_port("127.0.0.1:0", credentials)
        else:
            port = self.grpc.add_insecure_port("127.0.0.1:0")
        self.scheme = "https" if folder else "http"
        self.ports = {"http/protobuf": self.http.server_port, "grpc": port}
        threading.Thread(target=self.http.serve_forever, args=[0.05], daemon=True).start()
        self.grpc.start()

    def close(self):
        self.http.shutdown()
        self.grpc.stop(0)

    def Export(self, request, context):
        self.exports.append((request, dict(context.invocation_metadata())))
        return messages.ExportTraceServiceResponse()

    def environment(self, protocol="http/protobuf", **more):
        return {
            "OTEL_EXPORTER_OTLP_ENDPOINT": f"{self.scheme}://127.0.0.1:{self.ports[protocol]}",
            "OTEL_EXPORTER_OTLP_PROTOCOL": protocol, "OTEL_BSP_SCHEDULE_DELAY": "20", **more,
        }

    def spans(self, **fields):
        scopes = [it for export, _ in self.exports for one in export.resource_spans for it in one.scope_spans]
        spans = [span for scope in scopes for span in scope.spans]
        return [it for it in spans if all(getattr(it, name) == value for name, value in fields.items())]


@pytest.fixture
def collector():
    with closing(Collector()) as running:
        yield running


def attributes(holder):
    return {it.key: getattr(it.value, it.value.WhichOneof("value")) for it in holder.attributes}


def traced(larder):
    """Makes the S3 client send `traceparent`, and returns a tracer of the SDK."""
    larder.s3.meta.events.register("before-send", lambda request, **_: inject(request.headers))
    return TracerProvider().get_tracer("test")


def read(larder, key):
    return larder.s3.get_object(Bucket="lake", Key=key)["Body"].read()


@pytest.mark.parametrize("protocol", ["http/protobuf", "grpc"])
def test_requests_join_the_trace_of_their_client(protocol, collector, make_larder, origin, bucket):
    origin.s3.put_object(Bucket=bucket, Key="a", Body=b"data")
    larder = make_larder({"lake": f"s3://{bucket}"}, environment=collector.environment(
        protocol, OTEL_EXPORTER_OTLP_HEADERS="authorization=Bearer%20s3cret=", OTEL_SERVICE_NAME="cache",
        OTEL_RESOURCE_ATTRIBUTES="service.name=other,zone=a%2Cb"))
    larder.start()
    with traced(larder).start_as_current_span("query") as query:
        read(larder, "a")
        larder.s3.head_object(Bucket="lake", Key="a")
    call(f"{larder.http}/metrics")
    larder.cli("cat", "/lake/a")
    until(lambda: collector.spans(name="http cat"))
    client = query.get_span_context()
    spans = collector.spans(trace_id=client.trace_id.to_bytes(16), parent_span_id=client.span_id.to_bytes(8))
    get, head = sorted(spans, key=lambda it: it.name)
    assert (get.name, head.name, get.kind) == ("s3 GetObject", "s3 HeadObject", get.SPAN_KIND_SERVER)
    assert {"larder.path": "/lake/a", "larder.outcome": "store", "larder.bytes": 4}.items() <= attributes(get).items()
    store = collector.spans(name="store", parent_span_id=get.span_id, trace_id=get.trace_id)[0]
    assert query.start_time <= get.start_time_unix_nano <= store.start_time_unix_nano
    assert store.start_time_unix_nano < store.end_time_unix_nano <= get.end_time_unix_nano
    assert [it.name for it in collector.spans(parent_span_id=b"")] == ["http cat"]
    export, headers = collector.exports[0]
    assert headers["authorization"] == "Bearer s3cret=" and "s3cret" not in larder.log.read_text()
    assert {"service.name": "cache", "zone": "a,b"}.items() <= attributes(export.resource_spans[0].resource).items()


@pytest.mark.parametrize("protocol", ["http/protobuf", "grpc"])
@pytest.mark.parametrize("authority", ["good", "other"])
def test_only_a_trusted_collector_gets_traces(protocol, authority, tls, make_larder, bucket):
    folder, _ = tls
    with closing(Collector(folder)) as collector:
        environment = collector.environment(protocol, OTEL_EXPORTER_OTLP_CERTIFICATE=f"{folder}/{authority}.pem")
        larder = make_larder({"lake": f"s3://{bucket}"}, environment=environment)
        larder.start()
        larder.s3.list_objects_v2(Bucket="lake")
        if authority == "good":
            until(collector.spans)
        else:
            larder.wait_for_log("failed to export traces")
            assert not collector.exports


def test_trace_continues_on_the_peer(collector, make_cluster, origin, bucket):
    environment = collector.environment(OTEL_TRACES_SAMPLER="parentbased_always_off")
    first, _ = make_cluster(2, environment=environment).nodes
    tracer = traced(first)

    def read_another():
        key = os.urandom(4).hex()
        origin.s3.put_object(Bucket=bucket, Key=key, Body=b"data")
        with tracer.start_as_current_span("query"):
            read(first, key)
        return collector.spans(name="peer open")

    until(read_another)
    remote = collector.spans(name="peer open")[0]
    until(lambda: collector.spans(name="s3 GetObject", trace_id=remote.trace_id, span_id=remote.parent_span_id))
    assert collector.spans(name="peer", parent_span_id=remote.parent_span_id)
    assert collector.spans(name="store", parent_span_id=remote.span_id)
    assert not collector.spans(parent_span_id=b"")


def test_hung_collector_costs_only_traces(make_larder, origin, bucket):
    origin.s3.put_object(Bucket=bucket, Key="a", Body=b"data")
    with socket.create_server(("127.0.0.1", 0)) as silent:
        # The timeout is far above that of the requests and of the shutdown below.
        larder = make_larder({"lake": f"s3://{bucket}"}, environment={
            "OTEL_EXPORTER_OTLP_ENDPOINT": f"http://127.0.0.1:{silent.getsockname()[1]}",
            "OTEL_EXPORTER_OTLP_TIMEOUT": "900000", "OTEL_BSP_SCHEDULE_DELAY": "1",
            "OTEL_BSP_MAX_QUEUE_SIZE": "4", "OTEL_TRACES_SAMPLER": "xray",
        })
        larder.start()
        assert [read(larder, "a") for _ in range(30)] == [b"data"] * 30
        larder.stop()
    assert larder.process.returncode == 0
    larder.wait_for_log('OTEL_TRACES_SAMPLER: "xray" is not supported')


def test_wrong_port_is_reported(collector, make_larder, bucket):
    environment = collector.environment("grpc", OTEL_EXPORTER_OTLP_TRACES_PROTOCOL="http/protobuf")
    larder = make_larder({"lake": f"s3://{bucket}"}, environment=environment)
    larder.start()
    larder.s3.list_objects_v2(Bucket="lake")
    larder.wait_for_log("OTEL_EXPORTER_OTLP_PROTOCOL matches the port")
