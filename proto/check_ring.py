#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Checks proto/ring.json by a second implementation of the placement function.

Written from proto/README.md and the XXH3 specification, with the standard library alone (XXH3-64
is written out below), so that it shares no code with the Rust ring. Exits 1 at a difference.
"""

import functools
import json
import pathlib
import sys

M64 = (1 << 64) - 1

# ---- XXH3, 64 bits, seed 0 (doc/xxhash_spec.md of Cyan4973/xxHash) ----

P64_1, MX1 = 0x9E3779B185EBCA87, 0x165667919E3779F9
SECRET = bytes.fromhex("b8fe6c3923a44bbe7c01812cf721ad1cded46de9839097db7240a4a4b7b3671f")


def u64(data, at):
    return int.from_bytes(data[at : at + 8], "little")


def fold(a, b):
    product = a * b
    return (product & M64) ^ (product >> 64)


def xxh3_avalanche(h):
    h ^= h >> 37
    h = h * MX1 & M64
    return h ^ (h >> 32)


def mix16(data, at, secret_at):
    low = u64(data, at) ^ u64(SECRET, secret_at)
    high = u64(data, at + 8) ^ u64(SECRET, secret_at + 8)
    return fold(low, high)


def xxh3_64(data):
    """The method for 17 to 32 bytes; every key has 20."""
    n = len(data)
    return xxh3_avalanche((n * P64_1 + mix16(data, 0, 0) + mix16(data, n - 16, 16)) & M64)


# ---- The placement function (proto/README.md) ----

SLOT_BITS, OWNERS_MAX, WEIGHT_MAX = 16, 3, 1 << 24
GOLDEN = 0x9E3779B97F4A7C15


def mix(z):
    z = (z ^ z >> 30) * 0xBF58476D1CE4E5B9 & M64
    z = (z ^ z >> 27) * 0x94D049BB133111EB & M64
    return z ^ z >> 31


def cost(draw):
    draw |= 1
    whole = draw.bit_length() - 1
    mantissa = (draw << (63 - whole)) >> 32
    log = whole
    for _ in range(32):
        mantissa = mantissa * mantissa >> 31
        bit = mantissa >> 32
        mantissa >>= bit
        log = log << 1 | bit
    return (64 << 32) - log


def owners(slot, members):
    """The ids of the cheapest members, cheapest first; `members` maps ids to weights."""
    draws = []
    for member, weight in members.items():
        draw = mix(mix((member + GOLDEN) & M64) ^ mix(slot * GOLDEN & M64))
        draws.append((cost(draw), min(max(weight, 1), WEIGHT_MAX), member))

    def compare(a, b):
        left, right = a[0] * b[1], b[0] * a[1]
        return (left > right) - (left < right) or (a[2] > b[2]) - (a[2] < b[2])

    return [draw[2] for draw in sorted(draws, key=functools.cmp_to_key(compare))[:OWNERS_MAX]]


def slot_of(key):
    return xxh3_64(key) >> (64 - SLOT_BITS)


def segment_key(entry):
    return bytes.fromhex(entry["file"]) + entry["segment"].to_bytes(4, "big")


def main():
    golden = json.loads(pathlib.Path(__file__).with_name("ring.json").read_text(encoding="utf-8"))
    if (golden["slot_bits"], golden["owners_max"]) != (SLOT_BITS, OWNERS_MAX):
        sys.exit("ring.json has other limits than this program")
    checked, wrong = 0, 0
    for case in golden["cases"]:
        members = {int(member["id"], 16): member["weight"] for member in case["members"]}
        for entry in case["segments"]:
            slot = slot_of(segment_key(entry))
            found = slot, [f"{owner:016x}" for owner in owners(slot, members)]
            checked += 1
            if found != (entry["slot"], entry["owners"]):
                wrong += 1
                print(f"{case['name']}: {entry} is {found} here", file=sys.stderr)
    print(f"{checked} placements checked, {wrong} differ")
    return 1 if wrong or not checked else 0


if __name__ == "__main__":
    sys.exit(main())
