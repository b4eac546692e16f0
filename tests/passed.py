"""A pytest plugin with which a long run goes on where it was stopped: `-p tests.passed --passed=FILE`.

Each test that passes is added to the file at once, and the tests that the file lists are left out.
"""

from pathlib import Path

import pytest


def pytest_addoption(parser):
    parser.addoption("--passed", type=Path, required=True, help="the list of the passed tests")


def pytest_configure(config):
    if hasattr(config, "workerinput"):
        config.pluginmanager.register(Selection(config.workerinput["passed"]))
    else:
        path = config.getoption("passed").absolute()
        earlier = path.read_text().splitlines() if path.exists() else []
        config.pluginmanager.register(Selection(earlier))
        config.pluginmanager.register(Recorder(path, earlier))


class Selection:
    def __init__(self, passed):
        self.passed = set(passed)

    def pytest_collection_modifyitems(self, config, items):
        config.hook.pytest_deselected(items=[one for one in items if one.nodeid in self.passed])
        items[:] = [one for one in items if one.nodeid not in self.passed]


class Recorder:
    def __init__(self, path, earlier):
        self.path, self.earlier = path, earlier
        self.called = set()
        """The tests whose call has passed. Their teardown may still fail."""

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node):
        """All workers must collect the same tests, also one that replaces a crashed one."""
        node.workerinput["passed"] = self.earlier

    def pytest_report_header(self):
        return f"left out, because they have passed: {len(self.earlier)} tests in {self.path}"

    def pytest_runtest_logreport(self, report):
        if report.passed and report.when == "call":
            self.called.add(report.nodeid)
        elif report.passed and report.when == "teardown" and report.nodeid in self.called:
            with self.path.open("a") as file:
                file.write(f"{report.nodeid}\n")

    def pytest_sessionfinish(self, session):
        if self.earlier and session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
            session.exitstatus = pytest.ExitCode.OK
