"""The fault matrix: `python -m tests.e2e.kill.matrix [--large] [FAULT ...]`. For root on Linux.

Each row gets a new cluster and a light load of every kind of client. Times are printed, not asserted.
"""

from __future__ import annotations

import argparse
import random
import sys
from collections import Counter
from functools import partial
from typing import Final

from tests.e2e.kill.brokers import KillableCluster
from tests.e2e.kill.history import History
from tests.e2e.kill.report import run
from tests.e2e.kill.transactions import TRANSACTORS

ROUNDS: Final = {
    "leader-killed": (20, 200),
    "controller-killed": (10, 100),
    "all-killed": (5, 50),
    "leaders-moved": (20, 100),
    "restarted-in-turn": (3, 20),
    "reassigned": (20, 20),
    "killed-while-reassigned": (10, 50),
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
    "starved": (1, 10),
    "flooded": (1, 10),
    "wiped": (3, 20),
    "disk-full": (2, 10),
}
"""By fault: the small column and the large one."""
PROPERTIES: Final = {"all-lose-power": {"durability": "fsync"}}


def main() -> int:
    """Exit code 1 if any promise was broken."""
    parser = argparse.ArgumentParser(prog="python -m tests.e2e.kill.matrix", description=__doc__)
    parser.add_argument("faults", nargs="*", metavar="FAULT", help=" ".join(ROUNDS))
    parser.add_argument("--large", action="store_true", help="the large column")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6))
    options = parser.parse_args()
    totals, failed = Counter[str](), []
    for fault in options.faults or ROUNDS:
        print(f"\n== {fault}", flush=True)
        history, seed = History(), options.seed
        if run(
            partial(KillableCluster, seed=seed, properties=PROPERTIES.get(fault), faults=[fault]),
            history,
            seed=seed,
            rounds=ROUNDS[fault][options.large],
            is_shared=True,
            is_light=True,
            workers=TRANSACTORS,
        ):
            failed.append(fault)
        totals += history.counts
    print("\nin all:", ", ".join(f"{count} {what}" for what, count in totals.most_common()))
    print("failed:", ", ".join(failed) or "nothing")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
