# SPDX-License-Identifier: Apache-2.0
"""Downloads an object with the AWS Common Runtime, for `bench wide-link`.

    crt_download.py /BUCKET/KEY

The endpoint and the credentials come from the environment. Prints the number of bytes received.
"""

import os
import sys
from urllib.parse import urlsplit

from awscrt import auth, http, io, s3

TARGET_GBPS = 100


def download(path: str) -> int:
    credentials = auth.AwsCredentialsProvider.new_static(os.environ["AWS_ACCESS_KEY_ID"], os.environ["AWS_SECRET_ACCESS_KEY"])
    region = os.environ["AWS_REGION"]
    loops = io.EventLoopGroup()
    client = s3.S3Client(
        bootstrap=io.ClientBootstrap(loops, io.DefaultHostResolver(loops)),
        region=region,
        tls_mode=s3.S3RequestTlsMode.DISABLED,
        signing_config=s3.create_default_s3_signing_config(region=region, credential_provider=credentials),
        throughput_target_gbps=TARGET_GBPS,
    )
    host = urlsplit(os.environ["AWS_ENDPOINT_URL"]).netloc
    lengths: list[int] = []

    def on_body(chunk: bytes, **_: object) -> None:
        lengths.append(len(chunk))

    request = http.HttpRequest("GET", path, http.HttpHeaders([("Host", host)]))
    client.make_request(type=s3.S3RequestType.GET_OBJECT, request=request, on_body=on_body).finished_future.result()
    return sum(lengths)


if __name__ == "__main__":
    print(download(sys.argv[1]))
