# SPDX-License-Identifier: Apache-2.0
# ruff: noqa: F811
"""A store behind TLS: nginx with a throw-away authority, in front of the real origin."""

import os

from support.tls import tls  # noqa: F401

CONFIG = """
[[mount]]
name = "lake"
uri = "s3://{bucket}"
endpoint = "{endpoint}"
ca_file = "{ca}"
"""


def test_the_authority_of_a_mount_is_trusted(origin, bucket, make_larder, tls):
    folder, endpoint = tls
    body = os.urandom(1_000_000)
    origin.s3.put_object(Bucket=bucket, Key="file", Body=body)
    config = CONFIG.format(bucket=bucket, endpoint=endpoint, ca=folder / "good.pem")
    larder = make_larder({}, config=config)
    larder.start()
    assert larder.s3.get_object(Bucket="lake", Key="file")["Body"].read() == body


def test_another_authority_is_one_clear_sentence(bucket, make_larder, tls):
    folder, endpoint = tls
    config = CONFIG.format(bucket=bucket, endpoint=endpoint, ca=folder / "other.pem")
    larder = make_larder({}, config=config)
    larder.start()
    failed = larder.cli("cat", "/lake/file", check=False)
    assert failed.returncode == 6
    sentence = failed.stderr.strip()
    assert len(sentence.splitlines()) == 1 and "ca_file" in sentence, sentence
    assert f"the certificate of {endpoint} is not trusted" in sentence
