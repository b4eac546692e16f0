"""Runs generated apps on the last release and on the working tree: python -m tests.upgrade.behaviour --seeds 500

The apps have every kind of step, `emit=`, error policy and slow call. They run in `app.test()`, and on
simulated workers. Results, dead letters, late records, tables and the calls that the functions get must
be equal, as far as the manual makes them definite; see `promises`. `corrections` lists what may differ.

An app that the release refuses is counted, and not compared.

With `--release tree --schedule 1`, the tree is compared with itself under other timing. A difference
is then a bug of the tree, or something that this test should not compare.
"""

import argparse
import sys

from tests.upgrade.behaviour.comparison import Comparison
from tests.upgrade.behaviour.corrections import CORRECTIONS
from tests.upgrade.releases import LAST, TREE

ROUND_SEEDS = 100
"""Differences are printed after each round of so many seeds."""


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--seeds", type=int, default=100)
    parser.add_argument("--release", choices=[LAST, TREE], default=LAST)
    parser.add_argument("--schedule", type=int, default=0, help="other timing for the tree")
    options = parser.parse_args()
    corrections = [] if options.release == TREE else CORRECTIONS
    seeds, earlier, later = range(options.first, options.first + options.seeds), [], []
    for start in range(0, len(seeds), ROUND_SEEDS):
        some = seeds[start : start + ROUND_SEEDS]
        part = Comparison.of(options.release, TREE, some, corrections, schedule=options.schedule)
        earlier, later = earlier + part.earlier, later + part.later
        if part.differences:
            print(part.report(), flush=True)
    whole = Comparison(earlier, later, corrections)
    for reason, left_out in whole.not_compared().items():
        print(f"{len(left_out)} not compared, such as seed {left_out[0]}: {reason}")
    for correction, count in whole.excused.items():
        print(f"{count} differences excused by: {correction.line}")
    failed_count = len({difference.seed for difference in whole.differences})
    print(f"{len(whole.compared)} of {len(seeds)} apps compared, {failed_count} differ")
    return 1 if failed_count or not whole.compared else 0


if __name__ == "__main__":
    sys.exit(main())
