"""A pytest plugin that shares the test files among several processes: `--processes=4`.

Each runner claims the next free file, and only then imports and collects it, so every file is
collected once. The first process collects nothing, and prints the runners' reports.
"""

import gc
import os
import subprocess
import sys
import tempfile
from contextlib import ExitStack, suppress
from multiprocessing.connection import Connection, Pipe, wait
from pathlib import Path
from types import SimpleNamespace

import pytest

LONG_FOLDERS = "tests/e2e/", "tests/io/", "tests/streams/contract/", "tests/simulation/"
"""Their files go first, so that no runner is left alone with a long file at the end."""
STOP_S = 60


def pytest_addoption(parser):
    parser.addoption("--processes", type=int, default=0, help="how many files run at a time")
    parser.addoption("--runner", help="internal: a runner's pipe and the folder of claims")


def pytest_configure(config):
    if config.option.runner:
        descriptor, _, folder = config.option.runner.partition(":")
        os.set_inheritable(int(descriptor), False)
        config.pluginmanager.register(Runner(config, Connection(int(descriptor)), Path(folder)))
    elif is_coordinator(config):
        config.pluginmanager.register(Coordinator())


def is_coordinator(config):
    """Whether other processes run the tests. Single tests and debugging need this process."""
    option = config.option
    if option.runner or option.collectonly or option.capture == "no" or option.usepdb:
        return False
    if config.getoption("lf", False) or any("::" in argument for argument in config.args):
        return False
    is_one_file = len(config.args) == 1 and config.args[0].endswith(".py")
    return option.processes > 0 and not is_one_file


SPARE_DESCRIPTORS = 200


class Runner:
    """The plugin of a process that runs tests."""

    def __init__(self, config, pipe, claims):
        self.descriptors_max = SPARE_DESCRIPTORS
        self.config, self.pipe, self.claims = config, pipe, claims
        self.modules = {}
        self.is_listing = True

    @pytest.hookimpl(tryfirst=True)
    def pytest_make_collect_report(self, collector):
        if self.is_listing and isinstance(collector, pytest.Module):
            self.modules[collector.nodeid] = collector
            return pytest.CollectReport(collector.nodeid, "passed", None, [])
        return None

    def pytest_runtestloop(self, session):
        self.is_listing = False
        for name in sorted(self.modules, key=lambda name: not name.startswith(LONG_FOLDERS)):
            if self.claim(name):
                self.run_file(session, self.modules[name])
        return True

    def claim(self, name):
        try:
            (self.claims / name.replace("/", " ")).touch(exist_ok=False)
        except FileExistsError:
            return False
        return True

    def run_file(self, session, module):
        hook = self.config.hook
        self.pipe.send(("started", module.nodeid))
        items = list(session.genitems(module))
        hook.pytest_collection_modifyitems(session=session, config=self.config, items=items)
        # Modules stay to the end, so later collections need not scan them.
        gc.collect()
        gc.freeze()
        # With the session as the last successor, only the session's fixtures outlive the file.
        for item, successor in zip(items, [*items[1:], session], strict=False):
            self.pipe.send(("started", item.nodeid))
            hook.pytest_runtest_protocol(item=item, nextitem=successor)
            self.close_forgotten_sockets()
        self.pipe.send(("file ended", None))

    def close_forgotten_sockets(self):
        """A command that runs in this process may freeze garbage, and `select` fails from descriptor 1,024 on."""
        if len(os.listdir("/dev/fd")) > self.descriptors_max:
            gc.unfreeze()
            gc.collect()
            self.descriptors_max = len(os.listdir("/dev/fd")) + SPARE_DESCRIPTORS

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

    def pytest_sessionfinish(self, session, exitstatus):
        """The coordinator judges the tests. A runner's exit code says whether it came to its end."""
        if exitstatus in (pytest.ExitCode.TESTS_FAILED, pytest.ExitCode.NO_TESTS_COLLECTED):
            session.exitstatus = pytest.ExitCode.OK
            self.pipe.send(("finished", None))


class Coordinator:
    """The plugin of the first process."""

    def pytest_collection(self):
        return True

    def pytest_runtestloop(self, session):
        with ExitStack() as stack:
            claims = stack.enter_context(tempfile.TemporaryDirectory(prefix="flowlog-claims-"))
            runners = []
            for number in range(session.config.option.processes):
                runners.append(RunnerLink(session, number, claims))
                stack.callback(runners[-1].close)
            while runners:
                wait([runner.pipe for runner in runners], timeout=1)
                runners = [runner for runner in runners if runner.receive()]
                if session.shouldfail:
                    raise session.Failed(session.shouldfail)
        return True


class RunnerLink:
    """The coordinator's side of a runner. Reports wait for the end of their file, or a failure."""

    def __init__(self, session, number, claims):
        self.session, self.config = session, session.config
        self.current_test = f"runner {number}"
        self.has_finished = False
        self.reports = []
        folder = self.config._tmp_path_factory.getbasetemp() / f"runner-{number}"
        self.log_path = folder.with_suffix(".log")
        self.pipe, their_end = Pipe(duplex=False)
        command = [sys.executable, "-m", "pytest", *self.config.invocation_params.args]
        command += [f"--runner={their_end.fileno()}:{claims}", f"--basetemp={folder}"]
        with their_end, self.log_path.open("wb") as log:
            self.process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                pass_fds=[their_end.fileno()],
            )

    def receive(self):
        """Handle the messages that have arrived. Return whether more can come."""
        is_running = self.process.poll() is None
        with suppress(EOFError):
            while self.pipe.poll():
                self.handle(*self.pipe.recv())
            if is_running:
                return True
        if self.process.wait() != 0 or not self.has_finished:
            self.reports.append(self.crash_report())
        self.print_reports()
        return False

    def handle(self, kind, content):
        hook = self.config.hook
        if kind == "started":
            self.current_test = content
        elif kind == "deselected":
            hook.pytest_deselected(items=content)
        elif kind == "report":
            report = hook.pytest_report_from_serializable(config=self.config, data=content)
            self.reports.append(report)
            if report.failed:
                self.print_reports()
        elif kind == "file ended":
            self.print_reports()
        elif kind == "finished":
            self.has_finished = True

    def print_reports(self):
        hook = self.config.hook
        for report in self.reports:
            if report.when == "collect":
                hook.pytest_collectreport(report=report)
                continue
            if report.when == "setup":
                self.session.testscollected += 1
                hook.pytest_runtest_logstart(nodeid=report.nodeid, location=report.location)
            hook.pytest_runtest_logreport(report=report)
        self.reports.clear()

    def crash_report(self):
        output = self.log_path.read_text(errors="replace")[-12_000:]
        text = f"The runner ended with {self.process.returncode} in or after this test:\n{output}"
        location = self.current_test.partition("::")[0], None, self.current_test
        return pytest.TestReport(self.current_test, location, {}, "failed", text, "call")

    def close(self):
        """A runner that still works fails at its next message, and then ends its servers."""
        self.pipe.close()
        with suppress(subprocess.TimeoutExpired):
            self.process.wait(STOP_S)
        self.process.kill()
        self.process.wait()
