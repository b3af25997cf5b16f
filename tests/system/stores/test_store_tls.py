# SPDX-License-Identifier: Apache-2.0
# ruff: noqa: F811
"""A store behind TLS: nginx with a throw-away authority, in front of the real origin."""

import os

import pytest
from support.tls import authority, openssl, served, tls  # noqa: F401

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


def self_signed(folder, names, dates):
    """Like `openssl req -x509`, which cannot make a certificate that has expired."""
    (folder / "index").touch()
    (folder / "ca.conf").write_text(
        "[ca]\ndefault_ca=own\n[own]\ndatabase=index\nnew_certs_dir=.\nrand_serial=yes\ndefault_md=sha256\n"
        f"policy=any\nx509_extensions=names\n[any]\nCN=optional\n[names]\nbasicConstraints=CA:TRUE\nsubjectAltName={names}\n"
    )
    openssl(folder, "req", "-newkey", "rsa:2048", "-nodes", "-keyout", "server.key", "-out", "server.csr", "-subj", "/CN=store")
    openssl(folder, "ca", "-batch", "-notext", "-config", "ca.conf", "-selfsign", "-keyfile", "server.key", "-in", "server.csr",
            "-out", "server.pem", "-startdate", f"{dates[0]}0101000000Z", "-enddate", f"{dates[1]}0101000000Z")


@pytest.mark.parametrize(("names", "dates", "named", "refusal"), [
    ("IP:127.0.0.1", (2020, 2099), "server.pem", None),
    ("IP:127.0.0.1", (2020, 2099), "other.pem", "its issuer is not trusted"),
    ("DNS:elsewhere", (2020, 2099), "server.pem", "not valid for name"),
    ("IP:127.0.0.1", (2020, 2021), "server.pem", "expired"),
    ("IP:127.0.0.1", (2098, 2099), "server.pem", "not valid yet"),
])
def test_a_self_signed_certificate_is_trusted_if_it_is_named_and_valid(origin, bucket, make_larder, tmp_path, names, dates, named, refusal):
    origin.s3.put_object(Bucket=bucket, Key="file", Body=b"hello")
    self_signed(tmp_path, names, dates)
    authority(tmp_path, "other")
    with served(tmp_path, origin.url) as endpoint:
        environment = {"AWS_ENDPOINT_URL": endpoint, "AWS_CA_BUNDLE": str(tmp_path / named)}
        larder = make_larder({"lake": f"s3://{bucket}"}, environment=environment)
        larder.start()
        done = larder.cli("cat", "/lake/file", check=False)
    assert refusal in done.stderr if refusal else done.stdout == "hello", done
