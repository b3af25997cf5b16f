# SPDX-License-Identifier: Apache-2.0
"""A link to an open file that misses the file's last writes fails the next barrier."""

import contextlib
import os

from support.harness import until
from support.relay import Relay, error
from support.servers import Lake


def test_a_link_that_misses_the_last_writes_fails_a_flush(minio, larder_on, tmp_path):
    with Relay(minio) as relay:
        larder = Lake(minio, larder_on).start(fuse=tmp_path / "mnt", endpoint=relay.url)
        lake = larder.fuse / "lake"
        with contextlib.suppress(PermissionError), open(lake / "file", "xb", buffering=0) as file:
            file.write(b"one")
            os.link(lake / "file", lake / "twin")
            relay.intercept = lambda it: it.command == "PUT" and it.key == "twin" and error(403, "AccessDenied")
            file.write(b" two")
        until(lambda: "/lake/twin" in larder.cli("flush", check=False).stderr)
