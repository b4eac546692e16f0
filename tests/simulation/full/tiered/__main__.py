"""`python -m tests.simulation.full.tiered --seeds 1000`; `--replay SEED` prints one seed's logs."""

from __future__ import annotations

import sys

from tests.simulation.full.search import Search

from .planted_bugs import planted_bugs
from .scenario import run_seed

if __name__ == "__main__":
    sys.exit(Search(run_seed, planted_bugs).main("tests.simulation.full.tiered", __doc__))
