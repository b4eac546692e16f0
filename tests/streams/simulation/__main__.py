"""Runs many seeds: python -m tests.streams.simulation --seeds 1000; or --planted, or --replay SEED.

Up to three workers run a random app on a cluster in memory. They start, stop, die, freeze and run slowly,
also within commits. Commits are refused, state folders are lost, and input is in open and aborted
transactions. The real reset, rebuild and connector loops are killed after each change that they make.

The results must equal a batch computation, except where the guide promises none: at the switch of a
rebuild, the order after `by`, and the row of any join without `history=`. Random faults rarely show the
planted bugs that trust outdated watermarks, so the tests find these by stalling a task.

With --lagging the producers lag, pause and load files too, and a model says which records may be late.
Some of those seeds have steps that set times, and aborted transactions. A quarter have useless records, rare
topics, outages and slow calls (`silences`), and a quarter have windows with a time for each key (`key_times`).

With --cuts the cluster has a network, with black holes, one-way cuts and hosts that vanish; see `cuts`.

With --orders an event-sourced shop charges its customers through outages, erasures and rebuilds; see `orders`.
"""

import argparse
import sys
from functools import partial
from multiprocessing import get_context

from flowlog.streams.operators import partial_aggregates
from flowlog.streams.runtime.steps import batch_ways
from tests.streams.accepted_apps import accepted_app
from tests.streams.simulation import calls, cuts, lagging, orders
from tests.streams.simulation.aggregating import AggregatingApp
from tests.streams.simulation.planted import BUGS
from tests.streams.simulation.runs import problem, run


def first_problem(name, seed_count):
    with BUGS[name].planted():
        return next(filter(None, map(problem, range(seed_count))), "")


def best_seed(name, seed_count):
    """The seed whose app shows the bug in most of ten schedules. Half of them are enough."""
    hits = {}
    with BUGS[name].planted():
        for seed in filter(problem, range(seed_count)):
            hits[seed] = sum(bool(problem(seed, schedule)) for schedule in range(1, 11))
            if hits[seed] >= 5:
                break
    best = max(hits, key=hits.get, default=None)
    return f"{name}: seed={best} finds it in {hits.get(best, 0)} of 10 schedules"


def combine_small_batches():
    batch_ways.COLUMN_ROWS_MIN = 2
    partial_aggregates.SENT_SHARE_MAX = 1


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=100)
    parser.add_argument("--replay", type=int, metavar="SEED")
    parser.add_argument("--planted", action="store_true", help="the first seed to find each bug")
    parser.add_argument("--schedule", type=int, default=0, help="with --replay")
    parser.add_argument("--refresh", choices=BUGS, metavar="BUG", help="a seed for planted.py")
    parser.add_argument("--declared", action="store_true", help="apps that run on columns")
    parser.add_argument("--lagging", action="store_true", help="producers that are out of step")
    parser.add_argument("--calls", action="store_true", help="slow calls at random places")
    parser.add_argument("--cuts", action="store_true", help="a network that fails in silence")
    parser.add_argument("--orders", action="store_true", help="the story of an event-sourced shop")
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    options = parser.parse_args()
    chosen = partial(run, make_app=AggregatingApp if options.declared else accepted_app)
    chosen = lagging.run if options.lagging else chosen
    chosen = calls.run if options.calls else chosen
    chosen = cuts.run if options.cuts else chosen
    chosen = orders.run if options.orders else chosen
    if options.refresh:
        print(best_seed(options.refresh, options.seeds))
        sys.exit()
    if options.replay is not None:
        print(outcome := chosen(options.replay, schedule=options.schedule))
        sys.exit(bool(outcome.differences))
    with get_context("fork").Pool(
        initializer=combine_small_batches if options.declared else None
    ) as pool:
        if options.planted:
            found = pool.starmap(first_problem, [(name, options.seeds) for name in BUGS], 1)
            for name, text in zip(BUGS, found, strict=True):
                print(f"{name}: {text or 'NOT FOUND'}")
            sys.exit(not all(found))
        seeds, problems = range(options.first, options.first + options.seeds), []
        for found in filter(None, pool.imap(partial(problem, run=chosen), seeds, chunksize=10)):
            problems.append(found)
            print(found, flush=True)
    print(f"{options.seeds - len(problems)} passed, {len(problems)} failed")
    sys.exit(bool(problems))
