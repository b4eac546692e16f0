"""The apps of the benchmark of a time per key give the right answers. No time can fail."""

import pytest

from benchmarks.streams.everyday import row_of
from benchmarks.streams.key_times import CASES, Totals, build, closed_orders


@pytest.mark.parametrize("time_per_key", [False, True])
@pytest.mark.parametrize("name", CASES)
def test_a_case_reports_the_totals_of_its_orders(name, time_per_key):
    orders = closed_orders(12, key_count=50)
    expected = CASES[name].copies * sum(order.cents for order in orders)
    totals = Totals(expected)
    with build(CASES[name], "orders", totals, time_per_key=time_per_key).test() as t, t.backlog():
        for key, value, timestamp_ms in map(row_of, orders):
            t.send_raw("orders", value, key=key, timestamp=timestamp_ms)
    assert totals.are_complete.is_set()
    assert sum(totals.windows.values()) == expected
