# SPDX-License-Identifier: Apache-2.0
"""With `larder-atomic`, the store decides between two writers of a name, or the write is refused."""

import pytest
from botocore.exceptions import ClientError
from support.relay import Relay
from support.servers import Lake

GENERATED = "part-00000-6f1c2a34-5b6d-4e7f-8a9b-0c1d2e3f4a5b.parquet"


@pytest.fixture
def relay(minio):
    with Relay(minio) as running:
        yield running


def client(lake, relay, mode):
    s3 = lake.start(environment={"AWS_ENDPOINT_URL": relay.url}).s3
    headers = {"If-None-Match": "*", "larder-atomic": mode}
    s3.meta.events.register("before-call.s3", lambda params, **_: params["headers"].update(headers))
    return s3


def copy(s3, key):
    s3.copy_object(Bucket="lake", Key=key, CopySource="lake/source")


def test_a_copy_is_uploaded_if_the_store_ignores_its_precondition(minio, relay, larder_on):
    lake = Lake(minio, larder_on)
    s3 = client(lake, relay, "required")
    minio.s3.put_object(Bucket=lake.bucket, Key="source", Body=b"mine", Tagging="team=red", Metadata={"by": "me"})

    def overtake(request):
        if (request.command, request.key) == ("PUT", "raced"):
            lake.put("raced", b"theirs")

    relay.intercept = overtake
    with pytest.raises(ClientError, match="PreconditionFailed"):
        copy(s3, "raced")
    for key in "free", GENERATED:
        copy(s3, key)
        assert minio.s3.get_object_tagging(Bucket=lake.bucket, Key=key)["TagSet"] == [{"Key": "team", "Value": "red"}]
        assert lake.head(key)["Metadata"] == {"by": "me"}
    assert lake.stored() == {"raced": b"theirs", **dict.fromkeys(["source", "free", GENERATED], b"mine")}
    assert [it.key for it in relay.answered if it.is_copy and "probe-" not in it.key] == [GENERATED]


def test_an_uploaded_copy_has_the_current_bytes_of_its_source(minio, relay, larder_on):
    lake = Lake(minio, larder_on)
    s3 = client(lake, relay, "required")
    lake.put("source", b"cached")
    copy(s3, "first")
    lake.put("source", b"newer")
    copy(s3, "copy")
    assert lake.stored()["copy"] == b"newer"


def test_a_store_that_ignores_preconditions_is_refused_if_they_are_required(minio, relay, larder_on):
    def ignore_precondition(request):
        if "If-None-Match" in request.headers:
            minio.s3.delete_object(Bucket=lake.bucket, Key=request.key)

    lake, relay.intercept = Lake(minio, larder_on), ignore_precondition
    lake.put("source", b"mine")
    strict, lenient = client(lake, relay, "required"), client(lake, relay, "preferred")
    for write in lambda s3, key: s3.put_object(Bucket="lake", Key=key, Body=b"mine"), copy:
        with pytest.raises(ClientError, match="NotImplemented.*not seen to enforce If-None-Match"):
            write(strict, "commit")
        write(strict, GENERATED)
        write(lenient, "commit")
        with pytest.raises(ClientError, match="PreconditionFailed"):
            write(lenient, "commit")
        assert lake.stored() == dict.fromkeys(["source", "commit", GENERATED], b"mine")
        for key in "commit", GENERATED:
            minio.s3.delete_object(Bucket=lake.bucket, Key=key)
