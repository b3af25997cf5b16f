# SPDX-License-Identifier: Apache-2.0
"""Looks for purged bytes on the disks."""

from support.harness import contents

MARK = b"to be forgotten "


def holds(node):
    return any(MARK in it for it in contents(node.cache, "**/*"))
