# SPDX-License-Identifier: Apache-2.0
"""A pytest plugin: `--guarantees only` selects the tests that docs/guarantees.md names, and
`--guarantees except` all others."""

import pathlib
import re


def pytest_addoption(parser):
    parser.addoption("--guarantees", choices=["only", "except"], help="select by docs/guarantees.md")


def pytest_collection_modifyitems(config, items):
    if choice := config.getoption("guarantees"):
        named = set(re.findall(r"`(test_\w+)`", (pathlib.Path(__file__).parents[3] / "docs/guarantees.md").read_text()))
        is_selected = lambda it: (it.originalname in named) == (choice == "only")
        config.hook.pytest_deselected(items=[it for it in items if not is_selected(it)])
        items[:] = filter(is_selected, items)
