"""Runs many lives of an app: python -m tests.streams.life --seeds 1000; or --replay SEED."""

import argparse
import gc
import sys
from collections import defaultdict
from functools import partial
from itertools import combinations, product
from multiprocessing import get_context

from tests.streams.life.operations import OPERATIONS
from tests.streams.life.planted import BUGS, search
from tests.streams.life.runs import run


def report(lives, names):
    """Print the shortest story of each kind of failure, and the pairs. Return how many have failed."""
    kinds = defaultdict(list)
    for one in lives:
        if one.kind:
            kinds[one.kind].append(one)
    for kind, failed in sorted(kinds.items()):
        print(f"{kind}: {len(failed)} seeds, such as {[one.seed for one in failed[:8]]}")
        print(min(failed, key=lambda one: len(one.story)), end="\n\n")
    covered = {pair for one in lives for pair in combinations(one.done, 2)}
    print(f"{len(covered)} of {len(names) ** 2} ordered pairs of operations have passed")
    missing = defaultdict(list)
    for first, second in sorted(set(product(names, names)) - covered):
        missing[first].append(second)
    for first, later in missing.items():
        print(f"  not after {first}: {' '.join(later)}")
    failed_count = sum(map(len, kinds.values()))
    print(f"{len(lives) - failed_count} passed, {failed_count} failed")
    return failed_count


def report_bugs(lives):
    """Print the life that has found each planted bug. Return how many bugs were missed."""
    missed_count = 0
    for name, one in zip(BUGS, lives, strict=True):
        print(f"{name}: {f'seed {one.seed}, {one.kind}' if one else 'NOT FOUND'}", flush=True)
        missed_count += one is None
    print(f"{len(BUGS) - missed_count} of {len(BUGS)} planted bugs were found")
    return missed_count


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=100)
    parser.add_argument("--first", type=int, default=0, metavar="SEED")
    parser.add_argument("--replay", type=int, metavar="SEED", help="print its program and events")
    parser.add_argument("--only", nargs="+", choices=OPERATIONS, default=list(OPERATIONS))
    parser.add_argument("--bugs", action="store_true", help="search for the planted bugs")
    parser.add_argument("--processes", type=int)
    options = parser.parse_args()
    if options.replay is not None:
        biography = run(options.replay, options.only)
        print(*biography.details, biography, sep="\n")
        sys.exit(bool(biography.kind))
    seeds = range(options.first, options.first + options.seeds)
    gc.freeze()  # Otherwise each full collection walks through all modules.
    with get_context("fork").Pool(options.processes) as pool:
        if options.bugs:
            sys.exit(bool(report_bugs(pool.imap(partial(search, seeds=seeds), BUGS))))
        lives = []
        for biography in pool.imap(partial(run, names=options.only), seeds):
            lives.append(biography)
            if biography.kind or len(lives) % 50 == 0:
                print(f"seed {biography.seed}: {biography.kind or 'passed'}", file=sys.stderr)
    sys.exit(bool(report(lives, options.only)))
