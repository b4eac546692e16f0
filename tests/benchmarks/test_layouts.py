"""The benchmark of layouts runs, and its bytes meet the target. No time can fail."""

import pytest

from benchmarks.streams.layouts import SETUPS, measure


@pytest.mark.thorough
@pytest.mark.parametrize("name", SETUPS)
def test_ten_times_the_rows_or_hops_write_at_most_twice_the_bytes(name: str) -> None:
    setups = [SETUPS[name](1), SETUPS[name](10)]
    one, ten = measure(setups, "live", commit_count=20)
    assert 0 < ten.size_bytes <= 2 * one.size_bytes
