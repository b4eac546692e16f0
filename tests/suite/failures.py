"""A pytest plugin that names each failure at once, so that the log of a killed run has them."""

import pytest


def pytest_sessionstart(session):
    plugins = session.config.pluginmanager
    if terminal := plugins.get_plugin("terminalreporter"):
        plugins.register(FailurePrinter(terminal))


class FailurePrinter:
    def __init__(self, terminal):
        self.terminal = terminal

    @pytest.hookimpl(trylast=True)
    def pytest_runtest_logreport(self, report):
        if report.failed:
            crash = getattr(report.longrepr, "reprcrash", None)
            reason = (crash.message if crash else report.longreprtext).partition("\n")[0]
            self.terminal.write_line(f"FAILED in {report.when}: {report.nodeid}: {reason[:200]}")
            self.terminal.flush()

    def pytest_collectreport(self, report):
        self.pytest_runtest_logreport(report)
