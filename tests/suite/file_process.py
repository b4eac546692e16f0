"""The process of one test file. It runs the tests, and sends their reports to the coordinator."""

import faulthandler
import os
import sys
from types import SimpleNamespace

import pytest

from tests.suite import second_try, shared_servers


def run_file(pipe, module, folder, log_path, keeper):
    """Collect and run the file. Fixtures of the session end with it."""
    session, config = module.session, module.config
    write_output_to(log_path, config)
    config._tmp_path_factory._basetemp = folder
    config.stash[shared_servers.KEEPER] = keeper
    config.pluginmanager.register(ReportSender(config, pipe))
    try:
        items = list(session.genitems(module))
        config.hook.pytest_collection_modifyitems(session=session, config=config, items=items)
        for item, successor in zip(items, [*items[1:], None], strict=False):
            pipe.send(("started", item.nodeid))
            config.hook.pytest_runtest_protocol(item=item, nextitem=successor)
    finally:
        session._setupstate.teardown_exact(None)  # After Ctrl-C, or if the coordinator is gone.
    pipe.send(("finished", None))


def write_output_to(log_path, config):
    """A fork shares its parent's terminal, and the files in which pytest captures output."""
    capture = config.pluginmanager.get_plugin("capturemanager")
    capture.stop_global_capturing()
    with log_path.open("wb") as log, open(os.devnull) as nothing:
        os.dup2(nothing.fileno(), 0)
        os.dup2(log.fileno(), 1)
        os.dup2(log.fileno(), 2)
    faulthandler.enable(os.dup(2))
    sys.stderr.reconfigure(line_buffering=True)
    capture.start_global_capturing()
    capture.suspend_global_capture()


class ReportSender:
    """The plugin of a file's process."""

    def __init__(self, config, pipe):
        self.config, self.pipe = config, pipe

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, call):
        report = yield
        if report.failed and call.excinfo:
            second_try.judge(report, call.excinfo.value)
        return report

    def pytest_runtest_logreport(self, report):
        fields = self.config.hook.pytest_report_to_serializable(config=self.config, report=report)
        self.pipe.send(("report", fields))

    def pytest_collectreport(self, report):
        if not report.passed:
            self.pytest_runtest_logreport(report)

    def pytest_deselected(self, items):
        outlines = [
            SimpleNamespace(nodeid=item.nodeid, user_properties=item.user_properties)
            for item in items
        ]
        self.pipe.send(("deselected", outlines))
