"""The apps of the benchmark of everyday choices give the right answers. No time can fail."""

import pytest

from benchmarks.streams.drain import WrongAnswersError
from benchmarks.streams.everyday import build, check, chosen_cases, make_orders, row_of
from benchmarks.streams.everyday_apps import CASES


@pytest.mark.parametrize("name", CASES)
def test_a_case_reports_the_totals_of_its_orders(name: str) -> None:
    orders = make_orders(12, key_count=3)
    app, answers = build(CASES[name], "orders", orders)
    with app.test() as t, t.backlog():
        for key, value, timestamp_ms in map(row_of, orders):
            t.send_raw("orders", value, key=key, timestamp=timestamp_ms)
    assert answers.are_complete.is_set()
    check(name, answers, orders)
    with pytest.raises(WrongAnswersError):
        check(name, answers, orders[1:])


def test_a_chosen_case_brings_the_one_that_it_is_compared_with() -> None:
    assert chosen_cases("Literal") == ["by: dataclass", "by: Literal"]
