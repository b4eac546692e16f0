"""When the end of a partition counts although a transaction is open in it."""

from __future__ import annotations

from functools import partial

import pytest

from flowlog.streams.runtime.tasks.open_transactions import LONG_S, SHORT_S, OpenTransactions


def waits(watch: OpenTransactions, end_offset: int, high_watermark: int, now_s: float) -> bool:
    return watch.hide_records(end_offset=end_offset, high_watermark=high_watermark, now_s=now_s)


def test_a_task_waits_for_the_transaction_that_is_open_at_its_start() -> None:
    look = partial(waits, OpenTransactions("orders-0"))
    assert look(5, 9, 0.0)
    assert look(7, 20, 0.1), "a second one began below 9"
    assert not look(10, 20, 0.2), "the next is new"


def test_short_transactions_that_follow_each_other_hold_nothing_up() -> None:
    look = partial(waits, OpenTransactions("orders-0"))
    assert not look(0, 0, 0.0)
    assert not any(look(10 * n, 10 * n + 5, n * SHORT_S) for n in range(20))


def test_a_long_transaction_is_waited_for_and_reported(caplog: pytest.LogCaptureFixture) -> None:
    look = partial(waits, OpenTransactions("orders-0"))
    assert [look(5, 5, 0.0), look(5, 9, 1.0), look(5, 9, 1.0 + SHORT_S)] == [False, False, True]
    assert (look(5, 30, 1.0 + LONG_S), caplog.text) == (True, "")
    assert look(5, 30, 2.0 + LONG_S)
    assert "open for 31 s in orders-0, at offset 5" in caplog.text
    assert not look(5, 5, 3.0 + LONG_S), "the log was truncated"


@pytest.mark.parametrize("is_only_input", [True, False])
def test_a_task_with_one_input_stays_behind_while_long_transactions_overlap(
    is_only_input: bool,
) -> None:
    """Else it tells the tasks after `by` that it has caught up, and they run ahead."""
    look = partial(waits, OpenTransactions("orders-0", is_only_input=is_only_input))
    assert look(5, 9, 0.0)
    assert look(9, 20, 3.0) == is_only_input
    assert not look(20, 25, 3.1), "transactions are short again"
