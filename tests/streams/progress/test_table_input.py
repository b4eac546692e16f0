"""Rows whose timestamps are out of order, beside the records that need them."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flowlog.streams.progress import table_input
from flowlog.streams.progress.inputs import Inputs, InputTopic
from flowlog.streams.progress.table_input import FoldedInput, TableInput
from flowlog.streams.progress.timing import TIMING

from .test_inputs import arrive, end, sample, taken


def joined() -> Inputs:
    """Rows are even numbers and records odd ones, each its own timestamp."""
    return Inputs([InputTopic("orders", int), TableInput("prices", int)], TIMING.arrival_s)


@given(
    st.lists(st.lists(st.integers(0, 20).map(lambda n: 2 * n), min_size=1), min_size=1),
    st.lists(st.integers(0, 20).map(lambda n: 2 * n + 1), min_size=1).map(sorted),
)
def test_a_record_comes_after_every_older_row_and_no_more_than_it_must(
    fetches: list[list[int]], orders: list[int]
) -> None:
    both, rows = joined(), [row for fetch in fetches for row in fetch]
    arrive(both, "orders", orders, 0)
    both.note_end("orders")
    sample(both["orders"], 1)
    sample(both["prices"], 0, len(rows))
    sample(both["prices"], 1, len(rows))
    merged = []
    for fetch in fetches:
        arrive(both, "prices", fetch)
        merged += taken(both)
    both.note_end("prices")
    merged += taken(both)
    for order in orders:
        needed = max((at + 1 for at, row in enumerate(rows) if row < order), default=0)
        assert [one for one in merged[: merged.index(order)] if one % 2 == 0] == rows[:needed]


@pytest.mark.parametrize("last_row", [0, 10])
def test_a_row_that_was_too_far_behind_is_reported(
    last_row: int, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(table_input, "LOOK_AHEAD", 2)
    both = joined()
    sample(both["prices"], 0, 3)
    sample(both["prices"], 1, 3)
    arrive(both, "orders", [1, 21], 0)
    arrive(both, "prices", [4, 6], 0)
    assert taken(both) == [1, 4, 6]
    arrive(both, "prices", [last_row], 0)
    assert taken(both) == [last_row]
    assert ("have missed them" in caplog.text) == (last_row == 0)


@pytest.mark.parametrize(
    ("fetches", "is_reported"), [([[0, 8, 2]], True), ([[0, 8, 6]], False), ([[0, 8], [2]], False)]
)
def test_a_folded_record_that_a_join_has_missed_on_a_backlog_is_reported(
    fetches: list[list[int]], is_reported: bool, caplog: pytest.LogCaptureFixture
) -> None:
    both = Inputs([InputTopic("orders", int), FoldedInput("deposits", int)])
    arrive(both, "orders", [5], 0)
    end(both, "orders")
    for fetch in fetches:
        arrive(both, "deposits", fetch, 0)
        end(both, "deposits")
        taken(both)
    assert ("deposits is folded into a joined table" in caplog.text) == is_reported
