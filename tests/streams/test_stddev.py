"""`fl.stddev`, against `statistics.stdev`."""

import math
import statistics
from collections import defaultdict
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal, localcontext
from fractions import Fraction
from random import Random
from typing import Any, TypedDict

import msgspec
import numpy
import pytest
from hypothesis import given
from hypothesis import strategies as st

import flowlog as fl
from flowlog.errors import ConfigError

SPREAD = fl.agg(sd=fl.stddev("x"))
NUMBERS = {
    int: st.integers(-(2**80), 2**80),
    float: st.floats(-1e307, 1e307),
    Decimal: st.decimals(-(10**30), 10**30, places=12),
    Any: st.integers(-9, 9) | st.floats(1e9, 1e9 + 1e-3),
}
SEEDS = range(3)


@dataclass
class Reading:
    x: float | None
    group: str = "g"


def stdev(values):
    """The expected result, to the last digit but one."""
    exact = [Fraction(value) for value in values if value is not None]
    return pytest.approx(statistics.stdev(exact), rel=3e-16, abs=5e-324) if exact[1:] else None


def compiled(kind, *, subtracts=False):
    return SPREAD.for_values(TypedDict("Row", {"x": kind}), subtracts=subtracts)


def fold(ready, values):
    state = ready.init()
    for value in values:
        state = ready.update(state, {"x": value})
    return ready.state_serde.decode(ready.state_serde.encode(state))


def result(values, kind=Any):
    ready = compiled(kind)
    return ready.result(fold(ready, values))["sd"]


def reading(pick):
    """A large value with a small spread, or None."""
    return Reading(None if pick.random() < 0.1 else 1e9 + pick.random() / 1000, pick.choice("gh"))


@pytest.mark.parametrize("kind", NUMBERS)
@given(data=st.data())
def test_updates_batches_and_merges_give_one_state_and_the_right_result(kind, data):
    earlier, later = (data.draw(st.lists(st.none() | NUMBERS[kind], max_size=8)) for _ in "ab")
    ready = compiled(kind)
    state = fold(ready, earlier + later)
    assert ready.result(state) == {"sd": stdev(earlier + later)}
    batch = [value for value in later if value is not None]
    batched = ready.in_groups.update(fold(ready, earlier), (b"", 0, 0, len(later), batch))
    merged = ready.merge(fold(ready, later), fold(ready, earlier))
    assert len(set(map(ready.state_serde.encode, (state, batched, merged)))) == 1
    assert ready.in_groups.can_combine


@pytest.mark.parametrize("kind", NUMBERS)
@given(data=st.data())
def test_subtracted_rows_leave_nothing_behind(kind, data):
    kept = data.draw(st.lists(NUMBERS[kind], max_size=5))
    not_finite = st.sampled_from([math.nan, math.inf, -math.inf, Decimal("NaN")])
    undone = data.draw(st.lists(NUMBERS[kind] | not_finite, max_size=5))
    ready = compiled(kind, subtracts=True)
    state = fold(ready, undone + kept)
    for value in undone:
        state = ready.undo("groups")(state, {"x": value})
    assert state == fold(ready, kept)
    assert ready.result(state) == {"sd": stdev(kept)}


@pytest.mark.parametrize(
    ("values", "expected"),
    [
        ([], None),
        ([None, 3, None], None),
        ([math.nan], None),
        ([0.1] * 7, 0.0),
        ([1e9 + 4, 1e9 + 7, 1e9 + 10], 3.0),
        ([1_800_000_000_000_000_000 + ns for ns in (1, 2, 3)], 1.0),
        ([-1e308, 0, 1e308], 1e308),
        ([-1.7e308, 1.7e308], math.inf),
        ([-5e-324, 0, 5e-324], 5e-324),
        ([Decimal("0.1"), Decimal("0.2"), Decimal("0.30")], 0.1),
        ([True, 2, 3.0], 1.0),
        ([numpy.int64(1), numpy.float32(2), numpy.float64(3)], 1.0),
        ([1, math.nan, 2], math.nan),
        ([1, math.inf], math.nan),
        ([1, Decimal("1e999999999")], math.nan),
        ([1, Decimal("1e-999999999"), 2], 1.0),
    ],
)
def test_edge_cases(values, expected):
    assert repr(result(values)) == repr(expected)


def test_the_decimal_context_of_the_app_does_not_matter():
    with localcontext(prec=2):
        assert result([1000.25, 1000.5, 1000.75]) == 0.25


def test_the_stored_form_stays():
    ready = compiled(float)
    stored = ready.state_serde.encode(fold(ready, [1.5, 2, math.nan]))
    assert msgspec.msgpack.decode(stored) == {"stddev x": [3, 1, "3.5", "6.25"]}


def test_a_state_shrinks_when_a_row_with_many_digits_is_subtracted():
    ready = compiled(float, subtracts=True)
    state = ready.undo("groups")(fold(ready, [1.5, 5e-324]), {"x": 5e-324})
    assert ready.state_serde.encode(state) == ready.state_serde.encode(fold(ready, [1.5]))


def test_subtracting_a_row_that_was_never_added_gives_no_nan():
    ready = compiled(float, subtracts=True)
    state = ready.undo("groups")(fold(ready, [1, 1, 1]), {"x": 9})
    assert ready.result(state) == {"sd": 0.0}


def test_a_value_that_is_no_number_changes_nothing():
    ready = fl.agg(n=fl.count(), sd=fl.stddev("x")).for_values(dict)
    state = fold(ready, [1, 2])
    with pytest.raises(TypeError, match="needs numbers, not a str"):
        ready.update(state, {"x": "3"})
    assert state == fold(ready, [1, 2])


@pytest.mark.parametrize(("kind", "problem"), [(str, "x is text"), (datetime, "x is a datetime")])
def test_text_and_times_are_refused(kind, problem):
    with pytest.raises(ConfigError, match=f"{problem} and has no stddev"):
        compiled(kind)


def test_a_result_must_allow_the_none_of_a_single_value():
    @dataclass
    class Strict:
        sd: float

    @dataclass
    class Optional:
        sd: float | None

    app = fl.App("app")
    numbers = app.topic("numbers", key=str, value=float)
    with pytest.raises(ConfigError, match="None for fewer than 2 values, and a row cannot be"):
        app.table(numbers, name="bare", agg=fl.stddev(float))
    with pytest.raises(ConfigError, match="sd is None for fewer than 2 values"):
        app.table(numbers, name="strict", agg=fl.agg(Strict, sd=fl.stddev(float)))
    table = app.table(numbers, name="optional", agg=fl.agg(Optional, sd=fl.stddev(float)))
    with app.test() as t:
        t.send(numbers, 1.0, key="a")
        assert t.table(table)["a"] == Optional(None)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("by", [None, "group"])
@pytest.mark.parametrize(
    "window",
    [
        fl.tumbling(100, grace=2000),
        fl.hopping(150, every=50, grace=2000),
        fl.sliding(60, grace=2000),
        fl.session(12, grace=2000),
    ],
    ids=["tumbling", "hopping", "sliding", "session"],
)
def test_each_window_has_the_deviation_of_its_values(window, by, seed):
    """The records come out of order, so sessions merge. `collect` says what a window has."""
    app = fl.App("app", partitions=2)
    readings = app.topic("readings", key=str, value=Reading)
    options = {"window": window, "by": by} if by else {"window": window}
    spreads = app.table(readings, name="spreads", agg=SPREAD, **options)
    lists = app.table(readings, name="lists", agg=fl.agg(xs=fl.collect("x")), **options)
    pick = Random(seed)
    with app.test() as t:
        for _ in range(2):
            with t.backlog():
                for _ in range(60):
                    time_ms = pick.randrange(1000, 1600)
                    t.send(readings, reading(pick), key=pick.choice("gh"), timestamp=time_ms)
            t.restart()
        for key in "gh":
            expected = [{"sd": stdev(one.value["xs"])} for one in t.windows(lists, key)]
            assert [one.value for one in t.windows(spreads, key)] == expected
            assert any(row["sd"] is not None for row in expected)


def test_a_rolling_frame_has_the_deviation_of_its_last_records():
    app = fl.App("app")
    readings = app.topic("readings", key=str, value=Reading)
    readings.rolling(SPREAD, rows=5, name="last").to("out")
    pick = Random(0)
    sent = [reading(pick) for _ in range(30)]
    with app.test() as t:
        for time_ms, value in enumerate([*sent, Reading(None)], 1):
            t.send(readings, value, key="a", timestamp=time_ms)
        found = [row["sd"] for _, row in (record.value for record in t.read("out"))]
    assert found[:30] == [stdev(one.x for one in sent[:end][-5:]) for end in range(1, 31)]


@pytest.mark.parametrize("seed", SEEDS)
def test_groups_of_rows_do_not_drift_over_updates_and_deletes(seed):
    app = fl.App("app", partitions=2)
    rows = app.table("rows", key=str, value=Reading)
    spreads = app.table(rows, by="group", name="spreads", agg=SPREAD)
    outliers = [Reading(x) for x in (1e300, -1e-300, math.nan, math.inf)]
    pick = Random(seed)
    model = {}
    with app.test() as t:
        for turn in range(10):
            with t.backlog():
                for _ in range(40):
                    key = pick.choice("abcdefghijkl")
                    t.send("rows", pick.choice([*outliers, reading(pick)]), key=key)
            for key in "abcdefghijkl":
                model[key] = None if pick.random() < 0.3 else reading(pick)
                t.send("rows", model[key], key=key)
            if turn == 5:
                t.restart(wipe_state=True)
            groups = defaultdict(list)
            for row in filter(None, model.values()):
                groups[row.group].append(row.x)
            for group in groups:
                assert t.table(spreads)[group] == {"sd": stdev(groups[group])}


def test_as_a_new_column_of_a_stored_table_it_has_only_the_later_values():
    def make(**columns):
        app = fl.App("app")
        readings = app.topic("readings", key=str, value=Reading)
        return app, app.table(readings, name="stats", agg=fl.agg(mean=fl.mean("x"), **columns))

    earlier, _ = make()
    app, stats = make(sd=fl.stddev("x"))
    with earlier.test() as t:
        t.send("readings", Reading(10.0), key="a")
        t.deploy(app)
        assert t.table(stats)["a"] == {"mean": 10.0, "sd": None}
        for x in 1.0, 2.0, 3.0:
            t.send("readings", Reading(x), key="a")
        assert t.table(stats)["a"] == {"mean": 4.0, "sd": 1.0}
