# SPDX-License-Identifier: Apache-2.0
"""A store whose name has eight addresses, as Amazon's has, in a private hosts file."""

import collections
import concurrent.futures
import os
import time

import pytest
from support.relay import Relay

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="a private hosts file needs root")
ADDRESSES = [f"127.0.0.{number}" for number in range(11, 19)]


def test_connections_use_all_addresses_and_leave_a_slow_one(minio, larder_on, tmp_path):
    (tmp_path / "hosts").write_text("".join(f"{it} store.test\n" for it in ADDRESSES))
    private = ["unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"', tmp_path / "hosts"]
    seen, headers = [], {"etag": '"1"', "last-modified": "Thu, 01 Jan 2026 00:00:00 GMT"}

    def answer(request):
        if request.key:
            seen.append(address := request.connection.getsockname()[0])
            time.sleep(1.5 if address == ADDRESSES[0] else 0.05)
            return 200, headers, b"x"

    with Relay(minio, ADDRESSES) as relay, concurrent.futures.ThreadPoolExecutor(16) as pool:
        relay.intercept = answer
        environment = {"AWS_ENDPOINT_URL": f"http://store.test:{relay.port}", "RESOLV_MULTI": "on"}
        larder = larder_on(relay, {"lake": f"s3://{minio.bucket()}"}, environment=environment, prefix=private)
        larder.start()

        def read(names):
            seen.clear()
            list(pool.map(lambda it: larder.s3.head_object(Bucket="lake", Key=str(it)), names))
            return collections.Counter(seen)

        assert sorted(read(range(400))) == ADDRESSES
        for start in range(1_000, 10_000, 200):
            if ADDRESSES[0] not in (counts := read(range(start, start + 200))):
                break
        assert sorted(counts) == ADDRESSES[1:]
