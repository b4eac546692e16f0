"""`python -m tests.simulation.full --seeds 300`; `--replay SEED` prints one seed's logs."""

from __future__ import annotations

import sys

from .planted_bugs import PLANTED_BUGS
from .scenario import run_seed
from .search import Bugs, Search


def planted_bugs() -> Bugs:
    return PLANTED_BUGS


if __name__ == "__main__":
    sys.exit(Search(run_seed, planted_bugs).main("tests.simulation.full", __doc__))
