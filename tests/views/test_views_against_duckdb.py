import pytest

from tests.views.against_duckdb import run_seed


@pytest.mark.thorough
@pytest.mark.parametrize("first", range(0, 60, 15))
def test_generated_views_equal_duckdb_under_changes_and_crashes(first):
    outcomes = [run_seed(seed) for seed in range(first, first + 15)]
    assert outcomes.count("rows") > 5
