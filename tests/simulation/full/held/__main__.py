"""`python -m tests.simulation.full.held --seeds 300`; `--replay SEED` prints one seed's logs."""

from __future__ import annotations

import sys

from tests.simulation.full.search import Search

from .planted_bugs import planted_bugs
from .scenario import run_seed

if __name__ == "__main__":
    sys.exit(Search(run_seed, planted_bugs).main("tests.simulation.full.held", __doc__))
