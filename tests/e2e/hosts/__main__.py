"""Runs an app on hosts whose network fails in silence, and prints how long its results paused.

For root on Linux, with PostgreSQL. Each fault gets three brokers, two workers and a database of its own.
It lasts until all results have resumed, and the probes and `doctor` say what they must.

A pause runs from the acknowledgement of a record until its result is readable. Where no result can
come during the fault, it runs from the end of the fault. (!) marks a pause of over 45 s, or over 75 s
for the sink. The exit code is 1 if anything but such a time is wrong.
"""

from __future__ import annotations

import argparse
import shutil
import sys
import tempfile
import time
from collections import deque
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

from tests.e2e.hosts import isolation
from tests.e2e.hosts.faults import FAULTS
from tests.e2e.hosts.outcome import HEADER, Outcome
from tests.e2e.kill.network import has_namespaces
from tests.process import Process
from tests.waiting import wait_until


def main() -> int:
    options = _options()
    outcomes: dict[str, Outcome] = {}
    try:
        with closing(_run_all(options)) as ended:
            for outcome, logs in ended:
                outcomes[outcome.fault] = outcome
                _report(outcome, logs, keeps_logs=options.keep_logs)
    except KeyboardInterrupt:
        return 130
    finally:
        rows = (outcomes[fault].row() for fault in options.faults if fault in outcomes)
        print(HEADER, *rows, sep="\n")
    return 1 if any(outcome.problems for outcome in outcomes.values()) else 0


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.e2e.hosts", description=__doc__)
    add = parser.add_argument
    add("--faults", type=lambda text: text.split(","), default=[*FAULTS], help=", ".join(FAULTS))
    add("--transport", choices=("direct", "librdkafka"), default="direct")
    add("--jobs", type=int, default=1, help="how many faults run side by side")
    add("--limit", type=float, default=isolation.LIMIT_S, help="the seconds that a wait may take")
    add("--keep-logs", action="store_true", help="also those of faults that went well")
    options = parser.parse_args()
    if unknown := set(options.faults) - FAULTS.keys():
        parser.error(f"no such fault: {', '.join(sorted(unknown))}")
    if options.jobs < 1:
        parser.error("--jobs must be at least 1")
    if not has_namespaces():
        parser.error("this needs root on Linux, with the right to create namespaces")
    return options


def _run_all(options: argparse.Namespace) -> Iterator[tuple[Outcome, Path]]:
    """Each outcome with the folder of its logs, as soon as it is there."""
    waiting, running = deque(options.faults), dict[Process, tuple[str, Path]]()

    def remove_logs_of_interrupted_faults() -> None:
        for _, logs in running.values():
            shutil.rmtree(logs)

    with ExitStack() as stack:
        stack.callback(remove_logs_of_interrupted_faults)
        while waiting or running:
            while waiting and len(running) < options.jobs:
                fault = waiting.popleft()
                logs = Path(tempfile.mkdtemp(prefix=f"flowlog-{fault}-"))
                process = isolation.start(fault, logs, options.transport, options.limit)
                running[stack.enter_context(process)] = fault, logs
            ended = wait_until(
                lambda: [process for process in running if process.poll() is not None],
                deadline_s=float("inf"),
            )
            for fault, logs in map(running.pop, ended):
                yield isolation.read_outcome(fault, logs), logs


def _report(outcome: Outcome, logs: Path, *, keeps_logs: bool) -> None:
    lines = [f"{time.strftime('%X')} {outcome.row()}", *outcome.problems]
    if outcome.problems or outcome.is_slow or keeps_logs:
        lines.append(f"the logs are in {logs}")
    else:
        shutil.rmtree(logs)
    print(*lines, sep="\n    ", file=sys.stderr, flush=True)


if __name__ == "__main__":
    sys.exit(main())
