"""Record the CPU time of each test and its child processes, if FLOWLOG_CPU_TIMES names a file.

The suites are limited by the CPU, and a test's duration depends on what runs beside it. The file
gets one line of JSON for each test. `python -m tests.suite.cpu_time FILE` lists the costliest test files.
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


def _seconds_of_descendants():
    own = os.times()
    ended = own.children_user + own.children_system
    return ended + _ticks_of_running_descendants() / TICKS_PER_SECOND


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


class Recorder:
    def __init__(self, path):
        self.path = path
        self.counted = 0.0
        """The descendants' CPU time that earlier tests were charged with."""

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item):
        cpu_before, start = time.process_time(), time.monotonic()
        try:
            return (yield)
        finally:
            cpu, seconds = time.process_time() - cpu_before, time.monotonic() - start
            if seconds > SHORT_S:
                before, self.counted = self.counted, _seconds_of_descendants()
                cpu += self.counted - before
            line = {"test": item.nodeid, "cpu": round(cpu, 3), "seconds": round(seconds, 3)}
            with self.path.open("a") as file:
                file.write(json.dumps(line) + "\n")


def main(paths):
    cpu, seconds, tests = Counter(), Counter(), Counter()
    for path in paths:
        for line in map(json.loads, Path(path).read_text().splitlines()):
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
