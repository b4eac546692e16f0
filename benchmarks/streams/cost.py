"""`python -m benchmarks.streams.cost FOLDER`: a worker's CPU time beside that of another checkout.

Rates on a shared machine vary by more than most changes. Here both workers run at the same time on
one core, so whatever slows one slows the other. Time spent waiting does not show: for that, use
`python -m benchmarks.streams --baseline FOLDER`. Needs Linux.

With `--metrics` in place of the folder, it compares a worker with metrics and one without.
"""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median

from benchmarks import report
from benchmarks.servers import FlowlogServer
from benchmarks.streams.drain import drain
from benchmarks.streams.frameworks import (
    DRAINS,
    FRAMEWORKS,
    JOBS,
    Baseline,
    Framework,
    PythonFramework,
)
from benchmarks.streams.inputs import Input

_DEADLINE_S = 600.0


def cost_ratio(job: str, bootstrap: str, pair: Sequence[tuple[Framework, Input]]) -> float:
    """The first worker's CPU time over the second's."""

    def cpu_s(one: tuple[Framework, Input]) -> float:
        os.sched_setaffinity(0, {max(os.sched_getaffinity(0))})  # The worker inherits it.
        return drain(one[0], job, bootstrap, one[1], deadline_s=_DEADLINE_S).cpu_s

    with ThreadPoolExecutor(len(pair)) as threads:
        this_s, baseline_s = threads.map(cpu_s, pair)
    return this_s / baseline_s


def _frameworks(baseline: Path | None) -> list[Framework]:
    if baseline is not None:
        return [FRAMEWORKS["flowlog"], Baseline(baseline.resolve())]
    return [
        PythonFramework(f"flowlog {option}", "flowlog_program.py", options=(option,))
        for option in ("--metrics", "--no-counts")
    ]


def main(arguments: Sequence[str] | None = None) -> int:
    """Measure, and print the table."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.streams.cost", description=__doc__)
    other = parser.add_mutually_exclusive_group(required=True)
    other.add_argument("baseline", type=Path, metavar="FOLDER", nargs="?")
    other.add_argument("--metrics", action="store_true")
    parser.add_argument("--events", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--jobs", default=",".join(DRAINS))
    options = parser.parse_args(arguments)
    print(report.machine(), flush=True)
    server, rows = FlowlogServer(), []
    server.start()
    try:
        bootstrap = f"127.0.0.1:{server.port}"
        frameworks = _frameworks(options.baseline)
        pair = [(framework, Input(bootstrap, options.events)) for framework in frameworks]
        for job in options.jobs.split(","):
            ratios = [cost_ratio(job, bootstrap, pair) for _ in range(options.rounds)]
            rows.append([JOBS[job], f"{median(ratios):.2f}", " ".join(f"{r:.2f}" for r in ratios)])
    finally:
        server.discard()
    print(report.markdown(("", "CPU time, times the baseline", "rounds"), rows))
    return 0


if __name__ == "__main__":
    sys.exit(main())
