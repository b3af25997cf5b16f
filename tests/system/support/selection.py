# SPDX-License-Identifier: Apache-2.0
"""A pytest plugin: `--guarantees only` selects the tests that docs/guarantees.md names, and
`--guarantees except` all others."""

import functools
import pathlib
import re


def pytest_addoption(parser):
    parser.addoption("--guarantees", choices=["only", "except"], help="select by docs/guarantees.md")


@functools.cache
def named_tests():
    guarantees = pathlib.Path(__file__).parents[3] / "docs/guarantees.md"
    return set(re.findall(r"`(test_\w+)`", guarantees.read_text()))


def pytest_ignore_collect(collection_path, config):
    """Each worker imports every test module, which takes seconds. Skips those that mention no named test."""
    if config.getoption("guarantees") != "only" or not collection_path.match("test_*.py"):
        return None
    mentioned = re.findall(r"\btest_\w+", collection_path.read_text())
    # `False` would overrule the other plugins, so `None` stands for "no objection".
    return True if named_tests().isdisjoint(mentioned) else None


def pytest_collection_modifyitems(config, items):
    if choice := config.getoption("guarantees"):
        is_selected = lambda it: (it.originalname in named_tests()) == (choice == "only")
        config.hook.pytest_deselected(items=[it for it in items if not is_selected(it)])
        items[:] = filter(is_selected, items)
