# SPDX-License-Identifier: Apache-2.0
"""Appends rows to a table, one commit each: commit_by_link.py delta|lance PATH FIRST COUNT.
Then prints all rows of the table as JSON."""

import json
import os
import sys

import pyarrow


def delta(path: str, numbers: range) -> list[int]:
    import deltalake

    patient = deltalake.CommitProperties(max_commit_retries=1_000)
    for number in numbers:
        deltalake.write_deltalake(path, pyarrow.table({"n": [number]}), mode="append", commit_properties=patient)
    return deltalake.DeltaTable(path).to_pyarrow_table()["n"].to_pylist()


def lance(path: str, numbers: range) -> list[int]:
    import lance

    def append(number: int) -> bool:
        try:
            lance.write_dataset(pyarrow.table({"n": [number]}), path, mode="append" if number else "create")
        except OSError as error:
            # Lance gives up after 30 seconds of conflicts, without having committed.
            if "Too many concurrent writers" not in str(error):
                raise
            return False
        return True

    for number in numbers:
        assert any(append(number) for _ in range(5))
    return lance.dataset(path).to_table()["n"].to_pylist()


if __name__ == "__main__":
    kind, table, first, count = sys.argv[1:]
    rows = {"delta": delta, "lance": lance}[kind](table, range(int(first), int(first) + int(count)))
    print(json.dumps(sorted(rows)), flush=True)
    # The libraries' threads can abort the interpreter while it shuts down.
    os._exit(0)
