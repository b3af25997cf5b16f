# SPDX-License-Identifier: Apache-2.0
"""A pytest plugin: `--record FILE` appends each test's duration, name and outcome to FILE, and
deselects the tests that FILE lists as passed. That is how `./check --resume` continues a run."""

import collections
import pathlib


def pytest_addoption(parser):
    parser.addoption("--record", type=pathlib.Path, help="record tests here, and skip those that passed")


def pytest_configure(config):
    if path := config.getoption("record"):
        config.pluginmanager.register(Record(path, is_worker=hasattr(config, "workerinput")))


class Record:
    def __init__(self, path, is_worker):
        self.path, self.is_worker = path, is_worker
        lines = path.read_text().splitlines() if path.exists() else []
        self.passed = {line.split("\t")[1] for line in lines if line.endswith("\tpassed")}
        self.reports = collections.defaultdict(list)

    def pytest_collection_modifyitems(self, config, items):
        config.hook.pytest_deselected(items=[it for it in items if it.nodeid in self.passed])
        items[:] = [it for it in items if it.nodeid not in self.passed]

    def pytest_runtest_logreport(self, report):
        self.reports[report.nodeid].append(report)

    def pytest_runtest_logfinish(self, nodeid):
        # Setup and teardown count too. The controller gets the reports of all workers.
        reports = self.reports.pop(nodeid)
        outcome = next((it.outcome for it in reports if not it.passed), "passed")
        if not self.is_worker:
            with self.path.open("a") as file:
                print(f"{sum(it.duration for it in reports):.2f}", nodeid, outcome, sep="\t", file=file)
