"""Runs many seeds: python -m tests.streams.simulation --seeds 1000, or --replay SEED."""

import argparse
import sys
from multiprocessing import Pool

from tests.streams.simulation.runs import problem, run

if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=100)
    parser.add_argument("--replay", type=int, metavar="SEED")
    options = parser.parse_args()
    if options.replay is not None:
        print(outcome := run(options.replay))
        sys.exit(bool(outcome.differences))
    with Pool() as pool:
        problems = [*filter(None, pool.imap(problem, range(options.seeds), chunksize=10))]
    print(*problems, f"{options.seeds - len(problems)} passed, {len(problems)} failed", sep="\n")
    sys.exit(bool(problems))
