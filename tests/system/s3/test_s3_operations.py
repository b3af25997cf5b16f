# SPDX-License-Identifier: Apache-2.0
"""Each S3 operation is sent to a store, and through Larder to a twin bucket: the replies agree."""

import datetime
import json
import re

import pytest
from botocore.exceptions import ClientError
from support.harness import ROOT

K = {"Key": "d/a b.csv"}
TAGS = {"Tagging": {"TagSet": [{"Key": "k", "Value": "v"}]}}
LATER = datetime.datetime.now(datetime.UTC).replace(microsecond=0) + datetime.timedelta(hours=1)
ARN = "arn:aws:s3:::elsewhere"
# By the name of their operations without the verb: what a PUT has.
SETTINGS = {
    "bucket_accelerate_configuration": {"AccelerateConfiguration": {"Status": "Enabled"}},
    "bucket_acl": {"ACL": "authenticated-read"},
    "bucket_analytics_configuration": {
        "Id": "a", "AnalyticsConfiguration": {"Id": "a", "StorageClassAnalysis": {}}},
    "bucket_cors": {
        "CORSConfiguration": {"CORSRules": [{"AllowedMethods": ["GET"], "AllowedOrigins": ["*"]}]}},
    "bucket_encryption": {"ServerSideEncryptionConfiguration": {
        "Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]}},
    "bucket_intelligent_tiering_configuration": {
        "Id": "a", "IntelligentTieringConfiguration": {"Id": "a", "Status": "Enabled", "Tierings": []}},
    "bucket_inventory_configuration": {"Id": "a", "InventoryConfiguration": {
        "Id": "a", "IsEnabled": True, "IncludedObjectVersions": "All", "Schedule": {"Frequency": "Daily"},
        "Destination": {"S3BucketDestination": {"Bucket": ARN, "Format": "CSV"}}}},
    "bucket_lifecycle": {"LifecycleConfiguration": {
        "Rules": [{"ID": "r", "Prefix": "d/", "Status": "Enabled", "Expiration": {"Days": 9}}]}},
    "bucket_logging": {"BucketLoggingStatus": {}},
    "bucket_metrics_configuration": {"Id": "a", "MetricsConfiguration": {"Id": "a"}},
    "bucket_notification_configuration": {"NotificationConfiguration": {}},
    "bucket_ownership_controls": {"OwnershipControls": {"Rules": [{"ObjectOwnership": "ObjectWriter"}]}},
    "bucket_policy": {"Policy": json.dumps({"Version": "2012-10-17", "Statement": [
        {"Effect": "Deny", "Principal": "*", "Action": "s3:GetObjectTorrent", "Resource": ARN}]})},
    "bucket_replication": {"ReplicationConfiguration": {"Role": "r", "Rules": []}},
    "bucket_request_payment": {"RequestPaymentConfiguration": {"Payer": "Requester"}},
    "bucket_tagging": TAGS,
    "bucket_versioning": {"VersioningConfiguration": {"Status": "Enabled"}},
    "bucket_website": {"WebsiteConfiguration": {"IndexDocument": {"Suffix": "index.html"}}},
    "public_access_block": {"PublicAccessBlockConfiguration": {"BlockPublicAcls": True}},
}


class Diary:
    """Calls operations on one bucket and notes the replies, less what differs between twins."""

    def __init__(self, s3, bucket):
        self.s3, self.bucket, self.notes, self.ids = s3, bucket, [], {bucket: "BUCKET"}

    def __getattr__(self, operation):
        def call(**arguments):
            try:
                reply = getattr(self.s3, operation)(**{"Bucket": self.bucket, **arguments})
            except ClientError as error:
                reply = {"ResponseMetadata": error.response["ResponseMetadata"],
                         "Code": error.response["Error"].get("Code")}
            status = reply.pop("ResponseMetadata")["HTTPStatusCode"]
            # radosgw takes a restore for a form, and has no code for too many keys.
            if operation in ("restore_object", "delete_objects") and status >= 400:
                status, reply = 400, {}
            self.notes.append((len(self.notes), operation, status, self.plain(None, reply)))
            return reply

        return call

    def plain(self, name, value):
        if isinstance(value, dict):
            return {key: self.plain(key, it) for key, it in value.items() if key != "Location"}
        if isinstance(value, list) or name == "Payload":
            return [self.plain(name, it) for it in value] if not isinstance(value, bytes) else value
        if name in ("LastModified", "Initiated", "NextContinuationToken", "ContinuationToken"):
            return bool(value)
        if "VersionId" in name or "UploadId" in name:
            return self.ids.setdefault(value, len(self.ids))
        return value.read() if name == "Body" else self.ids.get(value, value)


def settings(s3):
    s3.create_bucket()
    # A store takes a DELETE of what it does not know for that of the bucket.
    s3.put_object(**K)
    for name, wish in SETTINGS.items():
        one = {"Id": "a"} if "Id" in wish else {}
        for verb, arguments in [("get", one), ("put", wish), ("get", one), ("delete", one), ("get", one)]:
            if hasattr(s3.s3, f"{verb}_{name}"):
                getattr(s3, f"{verb}_{name}")(**arguments)
        if one:
            getattr(s3, f"list_{name}s")()
    s3.get_bucket_policy_status()


def buckets(s3):
    s3.head_bucket()
    s3.get_bucket_acl()
    s3.create_bucket()
    s3.create_bucket()
    s3.get_bucket_location()
    s3.put_object(**K)
    s3.delete_bucket()
    s3.delete_object(**K)
    s3.delete_bucket()
    s3.list_objects_v2()
    for name in ["aa", "a_b", "-ab", "192.168.5.123"]:
        s3.create_bucket(Bucket=name)


def objects(s3):
    s3.create_bucket()
    s3.put_object(**K, Body=b"1,2\n", ContentType="text/csv", Metadata={"a": "b"})
    for change in [lambda: None, lambda: s3.put_object_tagging(**K, **TAGS), lambda: s3.delete_object_tagging(**K),
                   lambda: s3.put_object_acl(**K, ACL="authenticated-read")]:
        change()
        s3.get_object(**K)
        s3.head_object(**K)
        s3.get_object_tagging(**K)
        s3.get_object_acl(**K)
    s3.put_bucket_lifecycle(**SETTINGS["bucket_lifecycle"])
    s3.get_object(**K)
    s3.get_object_torrent(**K)
    s3.restore_object(**K, RestoreRequest={"Days": 1})
    s3.select_object_content(**K, Expression="select _2 from s3object;", ExpressionType="SQL",
                             InputSerialization={"CSV": {}}, OutputSerialization={"CSV": {}})
    s3.copy_object(Key="copy", CopySource={"Bucket": s3.bucket, **K})
    s3.delete_objects(Delete={"Objects": [{"Key": str(at)} for at in range(1001)]})
    s3.delete_objects(Delete={"Objects": [K]})
    s3.get_object(**K)
    s3.get_object_attributes(**K, ObjectAttributes=["ETag"])


def uploads(s3):
    s3.create_bucket()
    s3.put_object(Key="source", Body=b"0123456789")
    upload = {**K, "UploadId": s3.create_multipart_upload(**K)["UploadId"]}
    first = s3.upload_part(**upload, PartNumber=1, Body=bytes(5 << 20))
    second = s3.upload_part_copy(**upload, PartNumber=2, CopySource=f"{s3.bucket}/source", CopySourceRange="bytes=2-5")
    s3.list_parts(**upload)
    s3.list_multipart_uploads()
    parts = [{"PartNumber": 1, "ETag": first["ETag"]}, {"PartNumber": 2, "ETag": second["CopyPartResult"]["ETag"]}]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
    s3.get_object(**K, Range="bytes=-6")
    s3.abort_multipart_upload(**upload)
    s3.abort_multipart_upload(**K, UploadId=s3.create_multipart_upload(**K)["UploadId"])


def versions(s3):
    s3.create_bucket()
    s3.put_object(**K, Body=b"before")
    s3.put_bucket_versioning(**SETTINGS["bucket_versioning"])
    old, new = ({**K, "VersionId": s3.put_object(**K, Body=body)["VersionId"]} for body in [b"old", b"newer"])
    for one in [old, new, K]:
        s3.get_object(**one)
        s3.get_object(**one, Range="bytes=1-2")
        s3.head_object(**one)
    s3.put_object_tagging(**old, **TAGS)
    s3.get_object(**old)
    s3.copy_object(Key="copy", CopySource={"Bucket": s3.bucket, **old})
    s3.get_object(Key="copy")
    marker = {**K, "VersionId": s3.delete_object(**K)["VersionId"]}
    page = s3.list_object_versions(MaxKeys=3)
    s3.list_object_versions(KeyMarker=page["NextKeyMarker"], VersionIdMarker=page["NextVersionIdMarker"])
    s3.list_object_versions(Delimiter="/")
    for one in [marker, new]:
        s3.get_object(**K)
        s3.delete_object(**one)
        s3.get_object(**one)
    s3.get_object(**K)
    s3.delete_objects(Delete={"Objects": [old]})
    s3.get_object(**old)
    s3.get_object(**K, VersionId="null")


def locks(s3):
    s3.create_bucket(ObjectLockEnabledForBucket=True)
    s3.put_object_lock_configuration(ObjectLockConfiguration={"ObjectLockEnabled": "Enabled"})
    s3.get_object_lock_configuration()
    one = {**K, "VersionId": s3.put_object(**K, Body=b"held")["VersionId"]}
    s3.head_object(**K)
    s3.put_object_retention(**one, Retention={"Mode": "GOVERNANCE", "RetainUntilDate": LATER})
    s3.get_object_retention(**one)
    for status in ["ON", "OFF"]:
        s3.put_object_legal_hold(**one, LegalHold={"Status": status})
        s3.get_object_legal_hold(**one)
        s3.head_object(**K)
        s3.delete_object(**one, BypassGovernanceRetention=True)
    s3.get_object(**one)


@pytest.mark.parametrize("story", [settings, buckets, objects, uploads, versions, locks])
def test_larder_answers_as_the_store_does(origin, make_larder, story):
    larder = make_larder({"*": "s3://"}, writable=["*"])
    larder.start()
    direct, through = Diary(origin.s3, f"{story.__name__}-1"), Diary(larder.s3, f"{story.__name__}-2")
    story(direct)
    story(through)
    assert sum(status < 300 for _, _, status, _ in direct.notes) > 3
    different = [f"{ours}\n{theirs}" for ours, theirs in zip(through.notes, direct.notes, strict=True) if ours != theirs]
    assert not different, "\n\n".join(different)


def test_buckets_have_the_dates_of_the_store(origin, bucket, larder):
    dates = {it["Name"]: it["CreationDate"] for it in origin.s3.list_buckets()["Buckets"]}
    assert [it["CreationDate"] for it in larder.s3.list_buckets()["Buckets"]] == [dates[bucket]]


def test_the_manual_names_each_operation(origin):
    """Settings of buckets stand there without their verbs."""
    words = set(re.findall(r"\w+", (ROOT / "docs" / "s3-api.md").read_text()))
    bare = lambda name: re.sub(r"^(Get|Put|Delete|List|Create|Update)(Bucket)?|Configurations?$", "", name)
    names = origin.s3.meta.service_model.operation_names
    assert [name for name in names if not {name, bare(name)} & words] == []
