"""`python -m tests.simulation.full --seeds 300`; `--replay SEED` prints one seed's logs."""

from __future__ import annotations

import argparse
import os
import sys
from concurrent.futures import ProcessPoolExecutor
from functools import partial

from .planted_bugs import PLANTED_BUGS
from .scenario import run_seed


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.full", description=__doc__)
    parser.add_argument("--seeds", type=int, default=300)
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--jobs", type=int, default=os.cpu_count())
    parser.add_argument("--replay", type=int, metavar="SEED")
    parser.add_argument("--planted", nargs="*", metavar="BUG", help="search for these bugs, or all")
    options = parser.parse_args()
    if os.environ.get("PYTHONHASHSEED") != "0":  # It decides the order of sets.
        os.execve(
            sys.executable,
            [sys.executable, *sys.orig_argv[1:]],
            {**os.environ, "PYTHONHASHSEED": "0"},
        )
    if options.replay is not None:
        print(run_seed(options.replay, is_verbose=True), "steps")
        return 0
    seeds = range(options.first, options.first + options.seeds)
    with ProcessPoolExecutor(options.jobs) as processes:
        if options.planted is not None:
            bugs = options.planted or PLANTED_BUGS
            found_count = sum(processes.map(partial(_finds, seeds), bugs))
            print(f"{found_count} of {len(bugs)} planted bugs found")
            return 0 if found_count >= 0.9 * len(bugs) else 1
        failed_count = sum(processes.map(_fails, seeds))
    print(f"{len(seeds)} seeds, {failed_count} failed")
    return 1 if failed_count else 0


def _finds(seeds: range, bug: str) -> bool:
    """Whether a seed fails with the bug, and passes without it."""
    for seed in seeds:
        with PLANTED_BUGS[bug]():
            has_failed = _fails(seed, f"{bug}: ")
        if has_failed and not _fails(seed, "without a planted bug: "):
            return True
    print(f"{bug}: not found", flush=True)
    return False


def _fails(seed: int, label: str = "") -> bool:
    try:
        run_seed(seed)
    except Exception as error:
        print(f"{label}seed {seed}: {error!r}"[:300], flush=True)
        return True
    return False


if __name__ == "__main__":
    sys.exit(main())
