"""A simulated cluster keeps what it has committed, and the simulation notices when it would not.

`python -m tests.simulation --seeds 1000` is the long run.
"""

from __future__ import annotations

import pytest

from tests.simulation.cluster import ClusterWorld
from tests.simulation.mistakes import MISTAKES, find

EASY = (
    "votes for short logs",
    "metadata counts one copy",
    "leads as in its last life",
    "last leader leads after a crash of all",
)
"""Found within a few seeds; `--mistakes` tries them all."""


@pytest.mark.parametrize("seed", range(10))
def test_what_was_committed_stays_and_a_healed_cluster_goes_on(seed: int) -> None:
    ClusterWorld(seed).tell()


@pytest.mark.thorough
@pytest.mark.parametrize("name", EASY)
def test_a_mistake_is_found(name: str) -> None:
    with MISTAKES[name]():
        assert find(range(40)) is not None
