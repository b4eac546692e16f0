"""A pytest plugin that gives each test file a process of its own, several at a time: `--processes=4`.

The first process, the coordinator, lists the files and imports what many of them need, but no test
file. Each file's process is a fork of it, so a file starts from the same state whatever ran before.
The coordinator prints the reports.
"""

import os
import signal
from contextlib import ExitStack, closing, suppress
from itertools import count
from multiprocessing.connection import wait

import pytest

from tests.suite import second_try
from tests.suite.file_process import run_file
from tests.suite.forked import Fork
from tests.suite.shared_servers import keep_servers

LONG_FOLDERS = "tests/e2e/", "tests/io/", "tests/streams/contract/", "tests/simulation/"
"""Their files go first, so that no long file is left alone at the end."""

_run_numbers = count()


class Hooks:
    def pytest_before_forks(self):
        """Called once in the coordinator, which may now import what the files share."""

    @pytest.hookspec(firstresult=True)
    def pytest_files_to_run(self, modules):
        """The files in their order. The next one is taken only when it can start."""


def pytest_addhooks(pluginmanager):
    pluginmanager.add_hookspecs(Hooks)


def pytest_addoption(parser):
    parser.addoption("--processes", type=int, default=0, help="how many files run at a time")
    parser.addoption(
        "--second-try", action="store_true", help="repeat a file whose tools did not start"
    )


def pytest_configure(config):
    if is_coordinator(config):
        config.pluginmanager.register(Coordinator())


def is_coordinator(config):
    """Whether other processes run the tests. Single tests and debugging need this process."""
    option = config.option
    if option.collectonly or option.capture == "no" or option.usepdb:
        return False
    if config.getoption("lf", False) or any("::" in argument for argument in config.args):
        return False
    is_one_file = len(config.args) == 1 and config.args[0].endswith(".py")
    return option.processes > 0 and not is_one_file


class Coordinator:
    """The plugin of the first process."""

    def __init__(self):
        self.modules = []
        self.is_listing = True
        self.unsteady = []
        """The first runs of the files that get a second try."""

    @pytest.hookimpl(tryfirst=True)
    def pytest_make_collect_report(self, collector):
        if self.is_listing and isinstance(collector, pytest.Module):
            self.modules.append(collector)
            return pytest.CollectReport(collector.nodeid, "passed", None, [])
        return None

    def pytest_report_collectionfinish(self):
        return f"listed {len(self.modules)} files, whose tests are collected when they run"

    @pytest.hookimpl(trylast=True)
    def pytest_files_to_run(self, modules):
        return sorted(modules, key=lambda module: not module.nodeid.startswith(LONG_FOLDERS))

    def pytest_runtestloop(self, session):
        self.is_listing = False
        option = session.config.option
        with ExitStack() as stack:
            session.config._tmp_path_factory.getbasetemp()  # All forks must use the same one.
            keepers = [
                stack.enter_context(closing(Fork(keep_servers, session.config)))
                for _ in range(option.processes)
            ]
            session.config.hook.pytest_before_forks()
            modules = session.config.hook.pytest_files_to_run(modules=self.modules)
            self.run_files(session, modules, keepers, may_repeat=option.second_try)
            modules = [first_run.module for first_run in self.unsteady]
            self.run_files(session, modules, keepers[:1], may_repeat=False)
        return True

    def run_files(self, session, modules, keepers, *, may_repeat):
        """Run as many files at a time as there are keepers, so that none shares a server."""
        waiting, free_keepers, runs = iter(modules), list(keepers), []
        try:
            while True:
                while free_keepers and (module := next(waiting, None)):
                    runs.append(FileRun(module, free_keepers.pop(), may_repeat))
                if not runs:
                    return
                wait([run.process.pipe for run in runs], timeout=1)
                for run in [run for run in runs if not run.receive()]:
                    runs.remove(run)
                    free_keepers.append(run.keeper)
                    if run.needs_second_try:
                        self.unsteady.append(run)
                    else:
                        run.print_reports()
                if session.shouldfail:
                    raise session.Failed(session.shouldfail)
        finally:
            for run in runs:
                run.interrupt()
            for run in runs:
                run.process.close()

    def pytest_terminal_summary(self, terminalreporter):
        for first_run in self.unsteady:
            second_try.describe(first_run.module.nodeid, first_run.reports, terminalreporter)


class FileRun:
    """The coordinator's side of a file's process. Reports wait for the file's end, or a failure."""

    def __init__(self, module, keeper, may_repeat):
        self.module, self.keeper, self.may_repeat = module, keeper, may_repeat
        self.session, self.config = module.session, module.config
        self.current_test = module.nodeid
        self.has_finished = False
        self.reports, self.deselected = [], []
        folder = self.config._tmp_path_factory.getbasetemp() / f"file-{next(_run_numbers)}"
        folder.mkdir()
        self.log_path = folder.with_name(f"{folder.name}.log")
        self.process = Fork(run_file, module, folder, self.log_path, keeper.pipe)

    @property
    def needs_second_try(self):
        return self.may_repeat and any(report.failed for report in self.reports)

    def receive(self):
        """Handle the messages that have arrived. Return whether more can come."""
        is_running = self.process.is_running()
        with suppress(EOFError, ConnectionResetError):
            while self.process.pipe.poll():
                self.handle(*self.process.pipe.recv())
            if is_running and not self.has_finished:
                return True
        self.process.close()
        if not self.has_finished:
            self.add_report(self.crash_report())
        return False

    def handle(self, kind, content):
        if kind == "started":
            self.current_test = content
        elif kind == "deselected":
            self.deselected += content
        elif kind == "report":
            hook = self.config.hook
            self.add_report(hook.pytest_report_from_serializable(config=self.config, data=content))
        elif kind == "finished":
            self.has_finished = True

    def add_report(self, report):
        self.reports.append(report)
        if report.failed:
            self.may_repeat &= second_try.is_allowed(report)
            if not self.may_repeat:
                self.print_reports()

    def print_reports(self):
        hook = self.config.hook
        hook.pytest_deselected(items=self.deselected)
        for report in self.reports:
            if report.when == "collect":
                hook.pytest_collectreport(report=report)
                continue
            if report.when == "setup":
                self.session.testscollected += 1
                hook.pytest_runtest_logstart(nodeid=report.nodeid, location=report.location)
            hook.pytest_runtest_logreport(report=report)
        self.reports, self.deselected = [], []

    def crash_report(self):
        output = self.log_path.read_text(errors="replace")[-12_000:]
        text = f"The process ended with {self.process.exit_code} in or after this test:\n{output}"
        location = self.module.nodeid, None, self.current_test
        return pytest.TestReport(self.current_test, location, {}, "failed", text, "call")

    def interrupt(self):
        """Pass Ctrl-C on, so that the file ends its servers."""
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGINT)
