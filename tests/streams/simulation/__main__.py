"""Runs many seeds: python -m tests.streams.simulation --seeds 1000; or --planted, or --replay SEED."""

import argparse
import sys
from multiprocessing import Pool

from tests.streams.simulation.planted import BUGS
from tests.streams.simulation.runs import problem, run


def first_problem(name, seed_count):
    with BUGS[name].planted():
        return next(filter(None, map(problem, range(seed_count))), "")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=100)
    parser.add_argument("--replay", type=int, metavar="SEED")
    parser.add_argument("--planted", action="store_true", help="the first seed to find each bug")
    options = parser.parse_args()
    if options.replay is not None:
        print(outcome := run(options.replay))
        sys.exit(bool(outcome.differences))
    with Pool() as pool:
        if options.planted:
            found = pool.starmap(first_problem, [(name, options.seeds) for name in BUGS], 1)
            for name, text in zip(BUGS, found, strict=True):
                print(f"{name}: {text or 'NOT FOUND'}")
            sys.exit(not all(found))
        problems = [*filter(None, pool.imap(problem, range(options.seeds), chunksize=10))]
    print(*problems, f"{options.seeds - len(problems)} passed, {len(problems)} failed", sep="\n")
    sys.exit(bool(problems))
