"""The functions that `fl.agg` generates, against Python's own."""

from __future__ import annotations

import math
import statistics
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any, TypedDict
from uuid import UUID

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.streams.aggregates.aggregation import ReadyAggregation
from flowlog.streams.aggregates.columns.quantile import ACCURACY
from flowlog.streams.errors import StateError


@dataclass
class Click:
    ms: int
    share: float = 0.0
    page: str | None = None
    at: datetime = datetime(2026, 1, 1, tzinfo=UTC)


ALL = fl.agg(
    n=fl.count(),
    pages=fl.count("page"),
    total=fl.sum("ms"),
    mean=fl.mean("ms"),
    spread=fl.stddev("ms"),
    least=fl.min("ms"),
    most=fl.max("ms"),
    first=fl.first("page"),
    last=fl.last("page"),
    every=fl.collect("page"),
    different=fl.distinct("page"),
    median=fl.quantile("ms", 0.5),
    doubled=fl.sum(lambda click: click.ms * 2),
    latest=fl.max("at"),
)


def fold(ready: ReadyAggregation, values: list[Any]) -> Any:
    state = ready.init()
    for value in values:
        state = ready.update(state, value)
    return ready.state_serde.decode(ready.state_serde.encode(state))


clicks = st.lists(
    st.builds(Click, st.integers(-1000, 1000), page=st.sampled_from([None, "/a", "/b"]))
)


@given(earlier=clicks, later=clicks)
def test_aggregates_are_what_python_says(earlier: list[Click], later: list[Click]) -> None:
    ready = ALL.for_values(Click)
    values = earlier + later
    times = [click.ms for click in values]
    pages = [click.page for click in values if click.page is not None]
    for state in fold(ready, values), ready.merge(fold(ready, earlier), fold(ready, later)):
        result = ready.result(state)
        median = result.pop("median")
        if values:
            assert median == pytest.approx(statistics.median_low(times), rel=ACCURACY * 1.001)
        else:
            assert median is None
        assert result == {
            "n": len(values),
            "pages": len(pages),
            "total": sum(times),
            "mean": statistics.mean(times) if values else None,
            "spread": pytest.approx(statistics.stdev(times)) if len(times) > 1 else None,
            "least": min(times, default=None),
            "most": max(times, default=None),
            "first": pages[0] if pages else None,
            "last": pages[-1] if pages else None,
            "every": pages,
            "different": len(set(pages)),
            "doubled": 2 * sum(times),
            "latest": Click(1).at if values else None,
        }


@given(kept=clicks, undone=clicks)
def test_what_was_added_can_be_taken_out_again(kept: list[Click], undone: list[Click]) -> None:
    ready = fl.agg(
        n=fl.count(), mean=fl.mean("ms"), pages=fl.count("page"), p9=fl.quantile("ms", 0.9)
    ).for_values(Click)
    undo = ready.undo("groups")
    state = fold(ready, undone + kept)
    for click in undone:
        state = undo(state, click)
    assert state == fold(ready, kept)


numbers = st.lists(st.sampled_from(["nan", "inf", "-inf", "1", "-2.5", "0.25"]), max_size=5)


@pytest.mark.thorough
@pytest.mark.parametrize("kind", [float, Decimal, int, Any])
@given(kept=numbers, undone=numbers)
def test_numbers_that_are_not_finite_are_subtracted_too(kind, kept, undone):
    columns = fl.agg(total=fl.sum("x"), mean=fl.mean("x"), most=fl.quantile("x", 1))
    ready = columns.for_values(TypedDict("Row", {"x": kind}), subtracts=True)
    number, serde = Decimal if kind is Decimal else float, ready.state_serde
    state = fold(ready, [{"x": number(text)} for text in undone + kept])
    for text in undone:
        state = ready.undo("groups")(serde.decode(serde.encode(state)), {"x": number(text)})
    result, values = ready.result(state), list(map(float, kept))
    assert float(result["total"]) == pytest.approx(sum(values), nan_ok=True)
    if values:
        most = math.nan if "nan" in kept else max(values)
        assert float(result["mean"]) == pytest.approx(sum(values) / len(values), nan_ok=True)
        assert result["most"] == pytest.approx(most, rel=2 * ACCURACY, nan_ok=True)


def test_a_sum_that_was_too_large_for_a_float_comes_back():
    ready = fl.agg(total=fl.sum("x")).for_values(TypedDict("Row", {"x": float}), subtracts=True)
    state, undo = fold(ready, [{"x": x} for x in (0.5, 1e308, 1e308, 1e308)]), ready.undo("groups")
    totals = [ready.result(undo(state, {"x": 1e308}))["total"] for _ in range(3)]
    assert totals == [math.inf, 1e308, 0.5]


@pytest.mark.parametrize("stored", [math.nan, math.inf])
def test_a_sum_that_an_earlier_release_left_not_finite_is_reported(stored, caplog):
    ready = fl.agg(total=fl.sum("x")).for_values(TypedDict("Row", {"x": float}), subtracts=True)
    old = msgspec.msgpack.encode({"rounded off sum x": [], "sum x": stored})
    state = ready.update(ready.state_serde.decode(old), {"x": 1.0})
    assert (repr(ready.result(state)["total"]), caplog.text) == (repr(stored), "")
    assert math.isnan(ready.result(ready.undo("groups")(state, {"x": stored}))["total"])
    assert "flowlog app rebuild" in caplog.text


def test_a_corrected_nan_row_gives_the_right_sum():
    app = fl.App("app", on_error=fl.dlq())
    rows = app.table("rows", value=float).by(lambda _: "all", name="grouped")
    totals = app.table(rows, name="totals", agg=fl.agg(total=fl.sum(lambda x: x * 1.0)))
    with app.test() as t:
        t.send("rows", 2.0, key="a")
        t.send("rows", math.nan, key="b")
        assert math.isnan(t.table(totals)["all"]["total"])
        t.restart(wipe_state=True)
        t.send("rows", 3.0, key="b")
        assert t.table(totals)["all"] == {"total": 5.0}


def test_what_cannot_be_undone_says_so() -> None:
    with pytest.raises(ConfigError, match=r"groups: every=fl\.collect\(\) can"):
        fl.agg(n=fl.count(), least=fl.min("ms"), every=fl.collect("ms")).for_values(Click).undo(
            "groups"
        )


def test_a_column_that_is_new_does_not_build_on_older_ones() -> None:
    old = fl.agg(total=fl.sum("ms"), n=fl.count("ms")).for_values(Click)
    new = fl.agg(total=fl.sum("ms"), mean=fl.mean("ms")).for_values(Click)
    state = new.state_serde.decode(old.state_serde.encode(fold(old, [Click(100), Click(200)])))
    assert new.result(state) == {"total": 300, "mean": None}
    assert new.result(new.update(state, Click(100))) == {"total": 400, "mean": 100.0}


def test_columns_share_what_they_have_in_common() -> None:
    ready = fl.agg(
        a=fl.mean("ms"), b=fl.sum("ms"), c=fl.quantile("ms", 0.5), d=fl.quantile("ms", 0.9)
    )
    assert len(ready.for_values(Click).init.__struct_fields__) == 3  # type: ignore[attr-defined]


def test_fields_of_dictionaries_are_read_by_key() -> None:
    class Row(TypedDict):
        ms: int

    for value_type in (Row, dict, dict[str, int]):
        ready = fl.agg(total=fl.sum("ms")).for_values(value_type)
        assert ready.result(fold(ready, [{"ms": 1}, {"ms": 2}])) == {"total": 3}


def test_a_function_that_raises_has_changed_nothing() -> None:
    ready = fl.agg(n=fl.count(), a=fl.distinct("a"), b=fl.sum("b")).for_values(dict)
    state = fold(ready, [{"a": 1, "b": 1}])
    before = ready.state_serde.encode(state)
    for wrong in {"a": 2, "b": "text"}, {"a": [], "b": 1}, {"a": 2}:
        with pytest.raises((TypeError, KeyError)):
            ready.update(state, wrong)
        assert ready.state_serde.encode(state) == before


def test_only_whole_numbers_add_up_in_any_order() -> None:
    assert fl.agg(n=fl.mean("ms"), p=fl.quantile("share", 0.5)).for_values(Click).merges_exactly
    assert not fl.agg(n=fl.sum("share")).for_values(Click).merges_exactly
    assert not fl.agg(n=fl.last("ms")).for_values(Click).merges_exactly


@dataclass
class Other:
    m: int


@pytest.mark.parametrize(
    ("make", "message"),
    [
        (lambda: fl.agg(), "without aggregates"),
        (lambda: fl.agg(n=fl.sum("mss")).for_values(Click), "Click has no field 'mss'"),
        (lambda: fl.agg(n=fl.mean("page")).for_values(Click), "page is text"),
        (lambda: fl.agg(Other, n=fl.count()).for_values(Click), "Other does not take"),
        (lambda: fl.quantile("ms", 95), "not between 0 and 1"),
        (
            lambda: fl.agg(n=fl.min(lambda c: max(c, c))).for_values(Click),
            "cannot infer the return type",
        ),
    ],
)
def test_mistakes_are_named_before_anything_runs(make: Any, message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        make()


def stored(aggregation: Any, *clicks: Click) -> Any:
    """The result, from a state that was stored and read back after each click."""
    ready = aggregation.for_values(Click)
    state = ready.init()
    for click in clicks:
        state = ready.state_serde.decode(ready.state_serde.encode(ready.update(state, click)))
    return ready.result(state)


def test_a_lambda_may_return_none_or_a_float_although_its_sample_did_not() -> None:
    def share(click: Any) -> Any:
        return None if click.ms < 0 else click.share if click.ms > 9 else 0

    columns = fl.count, fl.sum, fl.last, fl.max, fl.collect, fl.distinct
    aggregation = fl.agg(**{one.__name__: one(lambda c: share(c)) for one in columns})
    result = stored(aggregation, Click(1), Click(10, 0.5), Click(-1))
    assert list(result.values()) == [2, 0.5, 0.5, 0.5, [0, 0.5], 2]


@given(st.permutations([float("nan"), 1.0, 2.0]))
def test_min_and_max_ignore_a_nan(shares: list[float]) -> None:
    aggregation = fl.agg(least=fl.min("share"), most=fl.max("share"))
    assert stored(aggregation, *(Click(0, share) for share in shares)) == {"least": 1, "most": 2}


def test_a_stored_datetime_keeps_its_offset() -> None:
    text = "2026-01-01T23:30:00-05:00"
    result = stored(fl.agg(at=fl.first("at")), Click(0, at=datetime.fromisoformat(text)))
    assert result["at"].isoformat() == text


def test_the_mean_of_a_group_that_can_become_empty_must_allow_none() -> None:
    @dataclass
    class Strict:
        mean: float

    @dataclass
    class Optional:
        mean: float | None

    fl.agg(Optional, mean=fl.mean("ms")).for_values(Click).undo("groups")
    with pytest.raises(ConfigError, match="mean is None once"):
        fl.agg(Strict, mean=fl.mean("ms")).for_values(Click).undo("groups")


def test_a_value_that_would_be_read_back_as_text_is_not_aggregated() -> None:
    app = fl.App("app")
    numbers = app.topic("numbers", value=int)

    @app.stream(numbers)
    def users(number: int) -> dict[str, Any]:
        return {"user": UUID(int=number)}

    app.table(users, name="seen", agg=fl.agg(users=fl.distinct("user")))
    with pytest.raises(StateError, match="would be read back"), app.test() as t:
        t.send(numbers, 1, key="k")
