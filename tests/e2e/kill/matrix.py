"""The fault matrix: `python -m tests.e2e.kill.matrix [--large] [--jobs N] [FAULT ...]`.

For root on Linux. Rows are split into slices of a few minutes, each with its own cluster. Times are
printed, not asserted.

Beside the producer and the group, it runs a share group, deletions, and transactions of both versions
with aborts, replayed and late requests, and fenced producers. A traceback in a broker's log fails a
round, and so does a high watermark that goes back. On overloaded cores, run `slow-disks` alone, because
a broker can take more than the test's 30 s to start. `--jobs 1` measures one cluster alone.
"""

from __future__ import annotations

import argparse
import itertools
import random
import statistics
import sys
import time
from collections import Counter, deque
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from tests.e2e.kill.faults import NETWORK
from tests.e2e.kill.scene import FIRST_WRITE
from tests.e2e.kill.slices import Result, Slice, run_in_process

ROUNDS: Final = {
    "leader-killed": (20, 200),
    "controller-killed": (10, 100),
    "all-killed": (5, 50),
    "two-killed": (3, 10),
    "all-killed-one-loses-log-ends": (3, 10),
    "leaders-moved": (20, 100),
    "restarted-in-turn": (3, 20),
    "reassigned": (20, 20),
    "killed-while-reassigned": (10, 50),
    "killed-while-voters-change": (10, 50),
    "transaction-abandoned": (20, 20),
    "one-loses-power": (20, 20),
    "all-lose-power": (20, 20),
    "metadata-corrupted": (10, 250),
    "leader-frozen": (10, 100),
    "controller-frozen": (3, 20),
    "leader-cut": (10, 50),
    "controller-cut": (10, 10),
    "link-cut": (10, 10),
    "one-way-lost": (10, 10),
    "slow-link": (2, 10),
    "slow-disks": (2, 10),
    "starved": (1, 10),
    "flooded": (1, 10),
    "wiped": (3, 20),
    "disk-full": (2, 10),
}
"""By fault: the small column and the large one."""
WAITING: Final = {
    *NETWORK,
    "leader-frozen",
    "controller-frozen",
    "slow-disks",
    "starved",
    "disk-full",
}
"""These rows mostly wait. The others are CPU-heavy."""
WAITING_SLICE_ROUNDS, HEAVY_SLICE_ROUNDS = 10, 25


def main() -> int:
    """Exit code 1 if any promise was broken."""
    parser = argparse.ArgumentParser(prog="python -m tests.e2e.kill.matrix", description=__doc__)
    parser.add_argument("faults", nargs="*", metavar="FAULT", help=" ".join(ROUNDS))
    parser.add_argument("--large", action="store_true", help="the large column")
    parser.add_argument("--rounds", type=int, help="of each row, in place of a column")
    parser.add_argument(
        "--jobs", type=int, default=1, help="clusters at a time; half of them run CPU-heavy rows"
    )
    parser.add_argument("--seed", type=int, default=random.randrange(10**6))
    options = parser.parse_args()
    rows = {
        name: options.rounds or ROUNDS[name][options.large] for name in options.faults or ROUNDS
    }
    results: dict[Slice, Result] = {}
    try:
        _run_all(split(rows, options.seed), options.jobs, results)
    finally:  # Also after Ctrl-C.
        print("", *table(rows, results), sep="\n")
    return 1 if any(result.broken for result in results.values()) else 0


def split(rows: Mapping[str, int], seed: int) -> list[Slice]:
    """The first slice of every row comes first, so that failures show early."""
    slices, left, seeds = [], Counter(rows), itertools.count(seed)
    while left := +left:
        for fault in left:
            size = min(
                left[fault], WAITING_SLICE_ROUNDS if fault in WAITING else HEAVY_SLICE_ROUNDS
            )
            slices.append(Slice(fault, size, next(seeds)))
            left[fault] -= size
    return slices


def _run_all(slices: Sequence[Slice], jobs: int, results: dict[Slice, Result]) -> None:
    heavy = deque(one for one in slices if one.fault not in WAITING)
    waiting = deque(one for one in slices if one.fault in WAITING)

    def drain(queue: deque[Slice]) -> None:
        while True:
            try:
                one = queue.popleft()
            except IndexError:
                return
            result = results[one] = run_in_process(one)
            print(
                f"{time.strftime('%X')} [{len(results)}/{len(slices)}] {_line(one, result)}",
                flush=True,
            )

    with ThreadPoolExecutor(jobs) as threads:
        try:
            list(threads.map(drain, [heavy] * ((jobs + 1) // 2) + [waiting] * jobs))
        finally:
            heavy.clear()
            waiting.clear()


def _line(one: Slice, result: Result) -> str:
    command = f"{one.fault} --rounds {one.rounds} --seed {one.seed}"
    if result.broken:
        return f"{command}: FAILED, see {result.folder}: {result.broken[0].splitlines()[-1][:200]}"
    return f"{command}: ok in {result.elapsed_s:.0f} s, {result.cpu_s:.0f} s of CPU"


def table(rows: Mapping[str, int], results: Mapping[Slice, Result]) -> Iterator[str]:
    """Lines of Markdown. Only slices that passed are counted."""
    yield "| fault | rounds passed | first write: median, longest | records | transactions |"
    yield "|---|---|---|---|---|"
    totals = Counter[str]()
    for fault, rounds in rows.items():
        passed = [r for one, r in results.items() if one.fault == fault and not r.broken]
        counts = sum((Counter(result.counts) for result in passed), Counter[str]())
        totals += counts
        yield (
            f"| `{fault}` | {counts['rounds']} of {rounds} | {'; '.join(_times(passed))} "
            f"| {counts['records']:,} | {counts['transactions']:,} |"
        )
    yield "\nIn all: " + ", ".join(f"{count:,} {what}" for what, count in totals.most_common())
    yield from (_line(one, result) for one, result in results.items() if result.broken)


def _times(results: Sequence[Result]) -> Iterator[str]:
    for what in dict.fromkeys(what for result in results for what in result.times_s):
        times_s = [one for result in results for one in result.times_s.get(what, ())]
        label = "" if what == FIRST_WRITE else f"{what}: "
        yield f"{label}{statistics.median(times_s):.3g} s, {max(times_s):.3g} s"


if __name__ == "__main__":
    sys.exit(main())
