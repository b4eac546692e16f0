"""A server is timed only once its rates have stopped rising."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from benchmarks.loads.load import QUICK, Load, Part
from benchmarks.loads.warming import warm_up
from benchmarks.measured import Measured

NO_SERVER: Any = None


def load_with(rates: list[int]) -> Load:
    def run(*_: object) -> Iterator[Part]:
        yield Part("steady", "rec/s", Measured(100, 1.0))
        yield Part("rising", "rec/s", Measured(rates.pop(0), 1.0))

    return Load("area", "name", run)


def test_a_load_runs_until_all_its_rates_have_settled() -> None:
    rates = [10, 20, 30, 40, 50, 60, 90, 91, 89, 92, 999]
    assert warm_up(NO_SERVER, [load_with(rates)], QUICK, limit_s=600) == []
    assert rates == [999]


def test_a_load_that_ran_out_of_time_is_reported() -> None:
    load = load_with([10])
    assert warm_up(NO_SERVER, [load], QUICK, limit_s=0) == [load]
