"""What is stored is what comes back, or the record fails with the field's name."""

import json
from collections import Counter
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from math import inf, isnan, nan
from typing import Any, Literal
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import numpy as np
import pydantic
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

import flowlog as fl
from flowlog.streams.errors import ProcessingError, StateError
from flowlog.streams.queries.texts import value_field
from flowlog.streams.serdes.resolve import serde_for
from flowlog.streams.serdes.round_trip import NotStorableError, with_round_trips

BERLIN = ZoneInfo("Europe/Berlin")
ZONES = st.sampled_from([None, BERLIN, ZoneInfo("America/New_York")])
TIMES = st.datetimes(
    datetime(1990, 1, 1), datetime(2100, 1, 1), timezones=ZONES, allow_imaginary=False
)
FITTING = {
    int: st.integers(-(10**30), 10**30),
    float: st.floats(),
    float | None: st.none() | st.floats(),
    str: st.text(),
    Decimal: st.decimals(allow_nan=False, allow_infinity=False),
    date: st.dates(),
    datetime: TIMES,
    UUID: st.uuids(),
    set[int]: st.sets(st.integers()),
    tuple[int, float]: st.tuples(st.integers(), st.floats()),
    list: st.lists(st.tuples(st.integers(), st.text())),
    list[datetime]: st.lists(TIMES, max_size=3),
    dict[int, float]: st.dictionaries(st.integers(0, 9), st.floats()),
}
ANYTHING = st.one_of(*FITTING.values(), st.just(Counter(a=1)), st.just({1: 2}), st.just({"a": ()}))
CLASSES = {
    "dataclass": lambda kind: make_dataclass("Box", [("part", kind)]),
    "struct": lambda kind: msgspec.defstruct("Box", [("part", kind)], frozen=True),
    "model": lambda kind: pydantic.create_model("Box", part=(kind, ...)),
}


def describe(value):
    """Equal for equal values of the same types, also for NaN. An integer may become a float."""
    if isinstance(value, list | tuple):
        return type(value), [describe(one) for one in value]
    if isinstance(value, dict):
        return type(value), {key: describe(one) for key, one in value.items()}
    if isinstance(value, datetime):
        return value.isoformat(), value.tzinfo
    return "nan" if value != value else value


def stored(kind, box, value):
    cls = CLASSES[box](kind)
    serde = with_round_trips(serde_for(cls), "state", "step", keeps_shapes=True)
    return serde.decode(serde.encode(getattr(cls, "model_construct", cls)(part=value))).part


@pytest.mark.parametrize("box", CLASSES)
@given(data=st.data())
def test_a_value_of_its_declared_type_comes_back(box, data):
    kind = data.draw(st.sampled_from(list(FITTING)))
    value = data.draw(FITTING[kind])
    assert describe(stored(kind, box, value)) == describe(value)


@pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")
@pytest.mark.parametrize("box", CLASSES)
@given(kind=st.sampled_from([*FITTING, Any, dict]), value=ANYTHING)
def test_any_value_comes_back_or_is_refused_by_name(box, kind, value):
    try:
        outcome = stored(kind, box, value)
    except NotStorableError as error:
        outcome = error
    if isinstance(outcome, NotStorableError):
        assert "part" in str(outcome)
    else:
        assert describe(outcome) == describe(value)


@pytest.mark.parametrize("wipe_state", [False, True])
def test_a_restart_does_not_change_a_total_with_a_nan(wipe_state):
    @dataclass
    class Total:
        sum: float | None = None

    app = fl.App("app")

    @app.table(app.topic("in", value=float))
    def totals(total: Total, value: float) -> Total:
        return Total((total.sum or 0) + value)

    totals.to("out")
    with app.test() as t:
        for value in [1.0] * 30 + [nan]:
            t.send("in", value, key="k")
        t.crash()
        t.restart(wipe_state=wipe_state)
        t.send("in", 1.0, key="k")
        assert isnan(t.table(totals)["k"].sum)
        assert t.read_raw("out")[-1].value == b'{"sum":NaN}'


@pytest.mark.parametrize("box", CLASSES)
def test_a_step_gets_the_numbers_that_python_writes(box):
    app, got = fl.App("app"), []
    app.topic("in", value=CLASSES[box](float)).map(lambda one: got.append(one.part), value=int)
    with app.test() as t:
        for value in nan, inf, -inf:
            t.send_raw("in", json.dumps({"part": value}).encode())
    assert describe(got) == describe([nan, inf, -inf])


def test_numpy_scalars_are_stored_as_plain_numbers():
    @dataclass
    class Stats:
        mean: float = 0.0
        count: int = 0

    app = fl.App("app")

    @app.table(app.topic("in", value=float), window=fl.tumbling("1m"))
    def stats(state: Stats, value: float) -> Stats:
        return Stats(np.float64(value), np.int64(state.count + 1))

    with app.test() as t:
        t.send("in", 1.5, key="k")
        assert [window.value for window in t.windows(stats, "k")] == [Stats(1.5, 1)]


def test_tuples_and_zones_survive_a_restart_and_stay_out_of_topics():
    @dataclass
    class Seen:
        pairs: list = field(default_factory=list)
        last: datetime | None = None

    app, before = fl.App("app"), []

    @app.table(app.topic("in", value=int))
    def seen(state: Seen, value: int) -> Seen:
        before.append((list(state.pairs), state.last and state.last.tzinfo))
        return Seen([*state.pairs, (value, "a")], datetime(2026, 1, 1, tzinfo=BERLIN))

    seen.to("out")
    with app.test() as t:
        t.send("in", 1, key="k")
        t.crash()
        t.restart(wipe_state=True)
        t.send("in", 2, key="k")
        assert before[1] == ([(1, "a")], BERLIN)
        assert json.loads(t.read_raw("out")[0].value)["pairs"] == [[1, "a"]]
        assert t.table(seen)["k"].pairs == [[1, "a"], [2, "a"]]


def late_loss(kind, **options):
    """The 100th state has a date in a bare dict."""
    app = fl.App("app", **options)
    numbers = app.topic("in", value=int)

    def grow(state: dict, value: int) -> dict:
        state["count"] = state.get("count", 0) + 1
        state["day"] = date(2026, 1, 1) if value == 100 else None
        return state

    def keep(value: int, state: fl.State[dict]) -> None:
        state.value = grow(state.value or {}, value)

    if kind == "step":
        app.stream(numbers)(keep)
    else:
        app.table(numbers, window=fl.tumbling("1m") if kind == "window" else None)(grow)
    return app


@pytest.mark.parametrize("kind", ["table", "window", "step"])
def test_a_late_value_that_cannot_be_stored_stops_the_worker(kind):
    app = late_loss(kind)
    with app.test() as t:
        for value in range(100):
            t.send("in", value, key="k")
        with pytest.raises(StateError, match=r"state\['day'\]"):
            t.send("in", 100, key="k")


@pytest.mark.parametrize("kind", ["table", "window", "step"])
def test_on_error_applies_to_the_record_whose_state_cannot_be_stored(kind):
    app = late_loss(kind, on_error=fl.dlq())
    with app.test() as t:
        for value in 99, 100, 101:
            t.send("in", value, key="k")
        rows = t.read_raw("app-keep-changelog" if kind == "step" else "app-grow-changelog")
        state = [row.value for row in rows if row.key.startswith(b"k")][-1]
        assert json.loads(state) == {"count": 2, "day": None}
        assert [letter.value for letter in t.read_raw("app-dlq")] == [b"100"]


def test_json_that_is_nested_too_deeply_fails_its_record():
    app = fl.App("app")
    app.topic("in", value=list).map(len, value=int)
    with app.test() as t, pytest.raises(ProcessingError, match="RecursionError"):
        t.send_raw("in", b"[" * 100_000 + b"]" * 100_000)


def test_a_number_is_not_taken_for_bytes():
    with pytest.raises(TypeError):
        serde_for(bytes).encode(5)


@pytest.mark.parametrize("box", CLASSES)
@given(time=st.datetimes(datetime(1990, 1, 1), datetime(2100, 1, 1), timezones=ZONES))
@example(time=datetime(2026, 3, 29, 2, 30, tzinfo=BERLIN))  # The clocks skip it.
@example(time=datetime(2026, 10, 25, 2, 30, tzinfo=BERLIN, fold=1))
def test_a_value_in_flight_keeps_its_zone_and_stays_json(box, time):
    cls = CLASSES[box](list[datetime])
    serde = with_round_trips(serde_for(cls), "value", "step")
    encoded = serde.encode(cls(part=[time]))
    assert describe(serde.decode(encoded).part) == describe([time])
    assert datetime.fromisoformat(json.loads(encoded)["part"][0]).isoformat() == time.isoformat()


@given(st.text(" \t", max_size=40))
def test_white_space_that_a_producer_wrote_is_no_zone(space):
    serde = with_round_trips(serde_for(datetime), "value", "step")
    assert serde.decode(f'"2026-01-01T00:00:00Z"{space}\t'.encode()).tzinfo is UTC


def test_a_zone_survives_by_and_an_aggregate_with_a_restart():
    @dataclass
    class Visit:
        at: datetime

    app, zones = fl.App("app"), []

    @app.stream(app.topic("in", value=int))
    def visits(month: int) -> Visit:
        return Visit(datetime(2026, month, 1, tzinfo=BERLIN))

    keyed = visits.by(lambda visit: "all", key=str, name="keyed")

    @app.stream(keyed)
    def behind(visit: Visit, state: fl.State[int]) -> None:
        zones.append(visit.at.tzinfo)

    times = app.table(keyed, name="times", agg=fl.agg(first=fl.min("at"), n=fl.distinct("at")))
    with app.test() as t:
        t.send("in", 1, key="k")
        t.crash()
        t.restart(wipe_state=True)
        t.send("in", 7, key="k")
        assert t.table(times)["all"] == {"first": datetime(2026, 1, 1, tzinfo=BERLIN), "n": 2}
    assert zones == [BERLIN, BERLIN]


@given(data=st.data(), column=st.sampled_from([fl.first, fl.last, fl.collect]))
def test_an_aggregate_gives_the_same_from_its_stored_state(data, column):
    kind = data.draw(st.sampled_from([one for one in FITTING if one is not list]))
    box = CLASSES["dataclass"](kind)
    ready = fl.agg(kept=column("part"), large=fl.sum(lambda _: 2**70)).for_values(box)
    state = ready.update(ready.init(), box(data.draw(FITTING[kind])))
    serde = with_round_trips(ready.state_serde, "state", "step", keeps_shapes=True)
    after = serde.decode(serde.encode(state))
    assert describe(ready.result(after)) == describe(ready.result(state))


@pytest.mark.parametrize("window", [None, fl.tumbling("1m"), fl.hopping("2m", every="1m")])
def test_an_aggregate_holds_large_integers(window):
    app = fl.App("app")
    columns = fl.agg(sum=fl.sum("wei"), least=fl.min("wei"), n=fl.distinct("wei"))
    app.table(app.topic("in", value=dict), name="sums", window=window, agg=columns).to("out")
    with app.test() as t:
        for wei in 2**63, 2**63, -(10**30):
            t.send("in", {"wei": wei}, key="k")
            t.crash()
            t.restart(wipe_state=True)
        wanted = {"sum": 2**64 - 10**30, "least": -(10**30), "n": 2}
        assert json.loads(t.read_raw("out")[-1].value) == wanted


@pytest.mark.parametrize(
    ("column", "bad", "words"),
    [
        (fl.quantile("ms", 0.5), nan, "typical: ms is nan"),
        (fl.quantile("ms", 0.5), inf, "typical: ms is inf"),
        (fl.quantile("ms", 0.5), -inf, "typical: ms is -inf"),
        (fl.last("ms"), date(2026, 1, 1), "last_ms"),
        (fl.collect("ms"), {1, 2}, "list_ms"),
        (fl.sum("ms"), Decimal(1), "sum ms"),
    ],
)
def test_on_error_applies_to_a_value_that_an_aggregate_cannot_hold(column, bad, words, caplog):
    app = fl.App("app", on_error="skip")
    rows = app.topic("in", value=int).map(lambda ms: {"ms": ms or bad}, value=dict)
    table = app.table(rows, name="times", agg=fl.agg(n=fl.count(), typical=column))
    with app.test() as t:
        for ms in 5, 0, 7:
            t.send("in", ms, key="k")
        assert t.table(table)["k"]["n"] == 2
    assert words in caplog.text


@pytest.mark.parametrize(
    ("kind", "good", "bad"),
    [
        (tuple[str, int], ("a", 1), ("a", None)),
        (tuple[str, Any], ("a", nan), ("a", date(2026, 1, 1))),
        (tuple[str, float], ("a", 1), ("a", 2**60 + 1)),
        (UUID, str(UUID(int=1)), "nobody"),
        (Literal["a", "b"], "a", "c"),
    ],
)
def test_a_key_that_would_not_be_read_back_fails_its_record(kind, good, bad):
    app = fl.App("app", on_error=fl.dlq())
    keyed = app.topic("in", value=int).by(lambda n: good if n else bad, key=kind, name="keyed")
    keyed.count(name="counts").to("out")
    with app.test() as t:
        for number in 1, 0, 2:
            t.send("in", number, key="k")
        assert [letter.value for letter in t.read_raw("app-dlq")] == [b"0"]
        assert t.read_raw("out")[-1].value == b"2"


@pytest.mark.parametrize("box", CLASSES)
@pytest.mark.parametrize("value", [1, nan])
def test_a_byte_order_mark_before_a_record_is_skipped(box, value):
    cls, app, got = CLASSES[box](type(value)), fl.App("app"), []
    app.topic("in", value=cls).map(lambda one: got.append(one.part), value=int)
    record = json.dumps({"part": value}).encode("utf-8-sig")
    with app.test() as t:
        t.send_raw("in", record)
    assert describe([*got, serde_for(cls).decode(record).part]) == describe([value, value])


@pytest.mark.parametrize(
    ("kind", "stored", "shown"),
    [(float, b"nan", b"NaN"), (float, b"-inf", b"-Infinity"), (list, b"\xef\xbb\xbf[1]", b"[1]")],
)
def test_a_query_shows_the_value_that_is_stored(kind, stored, shown):
    assert msgspec.json.encode(value_field("v", serde_for(kind), stored)) == b'{"v":%b}' % shown


class Priced(msgspec.Struct):
    note: str
    level: float
    costs: list[Decimal]


def test_a_nan_in_one_field_does_not_round_a_decimal_in_another():
    app = fl.App("app")
    topic = app.topic("in", value=Priced)
    text = b'{"note":"a \\" NaN","level":-Infinity,"costs":[12345678901234567.890123,1.10]}'
    value = topic.value_serde.decode(text)
    assert (value.note, value.level) == ('a " NaN', float("-inf"))
    assert list(map(str, value.costs)) == ["12345678901234567.890123", "1.10"]
