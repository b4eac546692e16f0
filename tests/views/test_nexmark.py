"""Nexmark's queries as views give DuckDB's answers."""

import pytest

from flowlog.views.expressions import UnsupportedSqlError
from tests.streams.arrivals import WAYS

from .in_time import GRACE_MS, assert_same, batch_answer, streamed_answer
from .nexmark import BY_PROCESSING_TIME, QUERIES, events, new_app


def check(name: str, seed: int) -> None:
    app, (sql, needs), records = new_app(), QUERIES[name], events(seed)
    grace = GRACE_MS if needs == "grace" else None
    view = app.view("v", sql, grace=grace, keep_streams=needs == "keep")
    found = streamed_answer(app, view, records, WAYS[seed % 3], seed)
    assert_same(found, batch_answer(sql, records))


@pytest.mark.thorough
@pytest.mark.parametrize("name", QUERIES)
def test_a_query_equals_duckdb(name):
    check(name, seed=1)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2, 5))
@pytest.mark.parametrize("name", QUERIES)
def test_a_query_equals_duckdb_for_more_seeds(name, seed):
    check(name, seed)


def test_windows_of_processing_time_are_refused():
    with pytest.raises(UnsupportedSqlError, match="line 1"):
        new_app().view("v", BY_PROCESSING_TIME)
