# SPDX-License-Identifier: Apache-2.0
"""What a node has pinned."""

import json


def pinned(larder):
    rules = json.loads(larder.cli("--json", "status").stdout)["workers"][0]["rules"]
    return sum(it["resident_files"] for it in rules if it["path"].startswith("pinned tables"))
