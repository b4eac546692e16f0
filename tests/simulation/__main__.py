"""The long run: `python -m tests.simulation --seeds 1000 [--first N] [--mistakes]`.

`--mistakes` puts in one mistake after the other, and tells with which seed it was found.
"""

from __future__ import annotations

import argparse
import logging
import os
import sys
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from multiprocessing import get_context

from tests.simulation.mistakes import MISTAKES, Found, find

SEEDS_AT_ONCE = 25


def main() -> int:
    """Print the seeds that failed, one a line; exit code 1 if there were any."""
    parser = argparse.ArgumentParser(prog="python -m tests.simulation", description=__doc__)
    parser.add_argument("--seeds", type=int, default=1_000)
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--mistakes", action="store_true", help="find those put in on purpose")
    options = parser.parse_args()
    seeds = range(options.first, options.first + options.seeds)
    with ProcessPoolExecutor(os.cpu_count(), get_context("fork"), _be_quiet) as processes:
        if options.mistakes:
            found = list(processes.map(partial(_find_mistake, seeds), MISTAKES))
            missed = found.count(None)
            print(f"{len(found) - missed} of {len(found)} mistakes found")
            return 1 if missed > len(found) // 10 else 0
        parts = [seeds[i : i + SEEDS_AT_ONCE] for i in range(0, len(seeds), SEEDS_AT_ONCE)]
        failed = [one for one in processes.map(find, parts) if one is not None]
    for seed, error in failed:
        print(f"seed {seed}: {error}")
    print(f"{len(seeds)} seeds, {len(failed)} failed")
    return 1 if failed else 0


def _find_mistake(seeds: Sequence[int], name: str) -> Found | None:
    with MISTAKES[name]():
        found = find(seeds)
    print(f"{name}: {'not found' if found is None else f'seed {found[0]}: {found[1]}'}", flush=True)
    return found


def _be_quiet() -> None:
    logging.disable(logging.CRITICAL)


if __name__ == "__main__":
    sys.exit(main())
