"""Record the CPU time of each test and its child processes, if FLOWLOG_CPU_TIMES names a file.

The suites are limited by the CPU, and a test's duration depends on what runs beside it. The file
gets one line of JSON for each test file, for each test, and for the whole run.
`python -m tests.suite.cpu_time FILE...` lists the costliest test files.
Processes that are still running are counted on Linux only.
"""

import json
import os
import sys
import time
from collections import Counter, defaultdict
from pathlib import Path

import pytest

TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")
SHORT_S = 0.1  # Listing the processes would add too much to shorter tests.


def _seconds_of_ended_children():
    own = os.times()
    return own.children_user + own.children_system


def _seconds_of_descendants():
    return _seconds_of_ended_children() + _ticks_of_running_descendants() / TICKS_PER_SECOND


def _ticks_of_running_descendants():
    children, ticks = defaultdict(list), {}
    for pid in filter(str.isdigit, os.listdir("/proc") if sys.platform == "linux" else ()):
        try:
            with open(f"/proc/{pid}/stat", "rb", buffering=0) as file:
                fields = file.read().rpartition(b")")[2].split()
        except FileNotFoundError, ProcessLookupError:
            continue  # The process has just ended, and counts for its parent from now on.
        children[int(fields[1])].append(int(pid))
        ticks[int(pid)] = sum(map(int, fields[11:15]))  # its own time, and its ended children's
    descendants = list(children[os.getpid()])
    for pid in descendants:
        descendants += children[pid]
    return sum(ticks[pid] for pid in descendants)


def pytest_configure(config):
    # The runs of pytest that tests start must not add to the record.
    if path := os.environ.pop("FLOWLOG_CPU_TIMES", None):
        config.pluginmanager.register(Recorder(Path(path).absolute()))


class Recorder:
    def __init__(self, path):
        self.path = path
        self.install_s = _seconds_of_ended_children()
        """A script that becomes pytest hands on the time of the programs that it has run."""
        self.descendants_s = 0.0
        """The descendants' CPU time when they were last listed."""
        self.shared_s = 0.0
        """The part of this test's CPU time that went into fixtures which other tests use too."""

    def write(self, **line):
        with self.path.open("a") as file:
            file.write(json.dumps(line) + "\n")

    def cpu_s(self, start_s):
        """The CPU time so far. That of other processes is only read anew after a while."""
        if time.monotonic() - start_s > SHORT_S:
            self.descendants_s = _seconds_of_descendants()
        return time.process_time() + self.descendants_s

    @pytest.hookimpl(tryfirst=True)
    def pytest_collection_modifyitems(self, items):
        self.descendants_s = _seconds_of_ended_children()  # A fork begins without any.
        for file in sorted({item.nodeid.partition("::")[0] for item in items}):
            self.write(file=file)

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef):
        start_s, shared_before_s = time.monotonic(), self.shared_s
        before_s = self.cpu_s(start_s)
        try:
            return (yield)
        finally:
            if fixturedef.scope != "function":
                self.shared_s = shared_before_s + self.cpu_s(start_s) - before_s

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item):
        start_s, self.shared_s = time.monotonic(), 0.0
        before_s = self.cpu_s(start_s)
        try:
            return (yield)
        finally:
            self.write(
                test=item.nodeid,
                cpu=round(self.cpu_s(start_s) - before_s, 3),
                shared=round(self.shared_s, 3),
                seconds=round(time.monotonic() - start_s, 3),
            )

    def pytest_sessionfinish(self, exitstatus):
        if exitstatus in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED):
            self.write(
                total=round(time.process_time() + _seconds_of_descendants() - self.install_s)
            )


def read(path):
    return [json.loads(line) for line in Path(path).read_text().splitlines()]


def main(paths):
    cpu, seconds, tests = Counter(), Counter(), Counter()
    for line in (line for path in paths for line in read(path) if "test" in line):
        file = line["test"].partition("::")[0]
        cpu[file] += line["cpu"]
        seconds[file] += line["seconds"]
        tests[file] += 1
    print(f"{'CPU s':>7} {'seconds':>8} {'tests':>6}")
    print(f"{cpu.total():7.0f} {seconds.total():8.0f} {tests.total():6}  all files")
    for file, _ in cpu.most_common():
        print(f"{cpu[file]:7.1f} {seconds[file]:8.1f} {tests[file]:6}  {file}")


if __name__ == "__main__":
    main(sys.argv[1:])
