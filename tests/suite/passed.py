"""A pytest plugin with which a long run goes on where it was stopped: `--passed=FILE`.

Each test that passes is added to the file at once, and the tests that the file lists are left out.
"""

from pathlib import Path

import pytest


def pytest_addoption(parser):
    parser.addoption("--passed", type=Path, help="the list of the tests that have passed")


def pytest_configure(config):
    if config.option.passed:
        config.pluginmanager.register(PassedTests(config.option.passed.absolute()))


class PassedTests:
    def __init__(self, path):
        self.path = path
        self.earlier = set(path.read_text().splitlines() if path.exists() else ())
        self.called = set()
        """The tests whose call has passed. Their teardown may still fail."""

    def pytest_report_header(self):
        return f"left out, because they have passed: {len(self.earlier)} tests in {self.path}"

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, config, items):
        config.hook.pytest_deselected(items=[item for item in items if item.nodeid in self.earlier])
        items[:] = [item for item in items if item.nodeid not in self.earlier]

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_makereport(self):
        report = yield
        if report.passed and report.when == "call":
            self.called.add(report.nodeid)
        elif report.passed and report.when == "teardown" and report.nodeid in self.called:
            with self.path.open("a") as file:
                file.write(f"{report.nodeid}\n")
        return report

    @pytest.hookimpl(trylast=True)
    def pytest_sessionfinish(self, session):
        if self.earlier and session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
            session.exitstatus = pytest.ExitCode.OK
