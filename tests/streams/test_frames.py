"""Steps on frames under `app.test()`: the same records as a step on rows gives, and the same errors."""

import enum
import random
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Annotated, List, NamedTuple, TypedDict  # noqa: UP035 - see `Bare`
from uuid import UUID

import msgspec
import polars as pl
import pyarrow as pa
import pydantic
import pytest
from google.protobuf import type_pb2

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.streams.errors import ProcessingError, TopologyError
from flowlog.streams.runtime.steps import chains
from flowlog.streams.runtime.tasks.pace import Pace
from flowlog.streams.testing import START_MS as NOW_MS
from flowlog.streams.topology.topology import TaskId


@dataclass
class Click:
    page: str
    ms: int


@pytest.fixture(autouse=True, params=["short ways", "generated code"])
def way(request, monkeypatch):
    if request.param == "generated code":
        monkeypatch.setattr(chains, "plan_batches", lambda *_: None)
        monkeypatch.setattr(chains, "writers_of", lambda *_: [])


def app_of(function, value=Click, result=None, on_error=None, **topic):
    app = fl.App("frames")
    source = app.topic("in", value=value, **topic)
    target = app.topic("out", value=result or value, key=topic.get("key", str))
    app.stream(source, to=target, name="step", on_error=on_error)(function)
    return app


def send_all(t, values):
    with t.backlog():
        for at, value in enumerate(values):
            if isinstance(value, bytes):
                t.send_raw("in", value, key=b"k%d" % at, timestamp=NOW_MS + at)
            else:
                t.send("in", value, key=f"k{at}", timestamp=NOW_MS + at)


def run(app, values):
    with app.test() as t:
        send_all(t, values)
        return t.read("out"), t.dead_letters()


def same_polars(frame: pl.DataFrame) -> pl.DataFrame:
    return frame


def same_arrow(frame: pa.Table) -> pa.Table:
    return frame


def test_a_backlog_is_one_frame_whose_results_keep_keys_and_times():
    schemas = []

    def slow(frame: pl.DataFrame) -> pl.DataFrame:
        schemas.append((len(frame), dict(frame.schema)))
        return frame.filter(pl.col("ms") > 1)

    out, _ = run(app_of(slow), [Click("a", 2), Click("b", 1), Click('"é\n', 3)])

    assert [(one.key, one.value, one.timestamp) for one in out] == [
        ("k0", Click("a", 2), NOW_MS),
        ("k2", Click('"é\n', 3), NOW_MS + 2),
    ]
    own = {"_key": pl.String, "_timestamp": pl.Datetime("us", "UTC")}
    assert schemas == [(3, {"page": pl.String, "ms": pl.Int64, **own})]


class Colour(enum.Enum):
    RED = "red"


class Point(NamedTuple):
    x: float
    y: float


class Renamed(msgspec.Struct, rename="camel", kw_only=True):
    long_name: str
    note: str | None = None


class Rich(msgspec.Struct):
    at: datetime
    day: date
    took: timedelta
    price: Decimal
    id: UUID
    colour: Colour
    data: bytes
    points: list[Point]
    inner: Renamed | None
    tags: dict[str, int]
    either: int | str


class Bare(msgspec.Struct):
    items: List  # noqa: UP006 - unlike `list`, it has an origin but no arguments


class Model(pydantic.BaseModel):
    name: str = pydantic.Field(alias="Name")
    sizes: list[int]


class Row(TypedDict):
    name: str
    share: float | None


AT = datetime(2025, 1, 2, 3, 4, 5, 678, UTC)
SCALARS = AT, AT.date(), timedelta(1, 2, 3), Decimal("1.25"), UUID(int=7), Colour.RED, b"\xff"
VALUES = {
    "rich": (
        Rich,
        [
            Rich(*SCALARS, [Point(0.1, 2.0)], Renamed(long_name="x"), {"a": 1}, 5),
            Rich(*SCALARS, [], None, {}, "5"),
        ],
    ),
    "renamed": (Renamed, [Renamed(long_name="x"), Renamed(long_name="", note="n")]),
    "pydantic": (Model, [Model(Name="a", sizes=[1, 2])]),
    "typed dict": (Row, [{"name": "a", "share": None}, {"name": "b", "share": float("inf")}]),
    "bare list": (Bare, [Bare([1, "a"])]),
    "int": (int, [0, -(2**63), 2**63 - 1]),
    "str": (str, ["", "é"]),
    "avro": (fl.avro(Click), [Click("a", 1)]),
    "protobuf": (fl.protobuf(type_pb2.Field), [type_pb2.Field(name="a", kind=3, options=[{"name": "o"}])]),
}  # fmt: skip


@pytest.mark.parametrize("function", [same_polars, same_arrow])
@pytest.mark.parametrize("name", VALUES)
def test_values_come_back_as_they_were(name, function):
    kind, values = VALUES[name]
    out, _ = run(app_of(function, kind), values)
    assert [one.value for one in out] == values


BAD = [
    b"{",
    b"",
    b'{"page":"a"}',
    b'{"page":"a","ms":null}',
    b'{"page":"a","ms":1.5}',
    b'{"page":"a","ms":"1"}',
    b'{"page":"a","ms":9223372036854775808}',
    b'{"page":"a","ms":1}{"page":"b","ms":2}',
    b'{"page":"raise","ms":1}',
    b'{"page":"null","ms":1}',
]


def fussy(frame: pl.DataFrame) -> pl.DataFrame:
    assert "raise" not in frame["page"]
    return frame.with_columns(ms=pl.when(pl.col("page") != "null").then("ms"))


@pytest.mark.parametrize("seed", range(5))
def test_each_record_is_a_result_or_a_dead_letter_and_both_are_in_order(seed):
    draw = random.Random(seed)
    values = [*(Click("a", n) for n in range(40)), *draw.sample(BAD, draw.randint(1, len(BAD)))]
    draw.shuffle(values)

    out, letters = run(app_of(fussy, on_error=fl.dlq()), values)

    assert [one.value for one in out] == [one for one in values if isinstance(one, Click)]
    assert {(int(one.field("offset")), one.value) for one in letters} == {
        (at, one) for at, one in enumerate(values) if isinstance(one, bytes)
    }
    assert len(out) + len(letters) == len(values)


@pytest.mark.parametrize("bad", BAD)
def test_by_default_a_bad_record_stops_the_app_and_is_named(bad):
    with pytest.raises(ProcessingError, match="in-0@1"):
        run(app_of(fussy), [Click("a", 1), bad, Click("b", 2)])


def test_a_dead_letter_is_replayed_as_a_frame():
    broken = {"b"}

    def step(frame: pl.DataFrame) -> pl.DataFrame:
        assert not broken.intersection(frame["page"])
        return frame

    with app_of(step, on_error=fl.dlq()).test() as t:
        send_all(t, [Click("a", 1), Click("b", 2)])
        broken.clear()
        t.replay(*t.dead_letters())
        assert [(one.key, one.value.page) for one in t.read("out")] == [("k0", "a"), ("k1", "b")]


@dataclass
class Checked:
    page: str
    ms: Annotated[int, msgspec.Meta(ge=0)]
    tags: list[str] = field(default_factory=list)


@pytest.mark.parametrize(
    ("result", "change", "problem"),
    [
        (Click, lambda f: f.with_columns(pl.col("ms") / 2), "Expected `int`, got `float`"),
        (Click, lambda f: f.with_columns(page=1), "Expected `str`"),
        (Click, lambda f: f.drop("ms"), "missing required field `ms`"),
        (Click, lambda f: f.with_columns(more=1), "no place for the column 'more'"),
        (Click, lambda f: f.with_columns(_key=1), "Expected `str`"),
        (Click, lambda f: f.with_columns(_timestamp=datetime(2025, 1, 1)), "with a zone"),
        (Click, lambda f: f.with_columns(_headers=1), "_headers is not a list"),
        (Click, lambda f: f["ms"], "returned a Series"),
        (dict, lambda f: f.with_columns(page=pl.Series([object()])), "Python objects"),
        (Checked, lambda f: f.with_columns(ms=-1), ">= 0"),
    ],
)
def test_a_result_that_does_not_fit_is_refused(result, change, problem):
    def step(frame: pl.DataFrame) -> pl.DataFrame:
        return change(frame)

    with pytest.raises(ProcessingError, match=problem):
        run(app_of(step, result=result), [Click("a", 1)])


def test_the_columns_of_the_record_are_read_and_written():
    def step(
        frame: Annotated[pl.DataFrame, "_offset", "_partition", "_headers", "_deleted"],
    ) -> pl.DataFrame:
        return frame.with_columns(_key=pl.col("_key") + 1, ms=pl.col("_offset")).lazy()

    with app_of(step, key=int).test() as t:
        t.send("in", Click("a", 9), key=1, headers=[("h", b"1"), ("h", None)])
        with t.backlog():
            t.send("in", None, key=2)
            t.send("in", Click("b", 9))
        assert [(one.key, one.value, list(one.headers or ())) for one in t.read("out")] == [
            (2, Click("a", 0), [("h", b"1"), ("h", None)]),
            (3, None, []),
            (None, Click("b", 2), []),
        ]


def test_results_without_keys_or_times_are_warned_of_and_get_the_latest_believed_time(caplog):
    def step(frame: pl.DataFrame) -> pl.DataFrame:
        return frame.group_by("page").agg(pl.sum("ms"))

    with app_of(step).test() as t:
        send_all(t, [Click("a", 1), Click("a", 2)])
        with t.backlog():
            t.send("in", Click("a", 4), timestamp=NOW_MS + 5)
            t.send("in", Click("a", 8), timestamp=NOW_MS * 2)
        assert [(one.key, one.value.ms, one.timestamp) for one in t.read("out")] == [
            (None, 3, NOW_MS + 1),
            (None, 12, NOW_MS + 5),
        ]
    assert [caplog.text.count(f"without {one},") for one in ("_key", "_timestamp")] == [1, 1]


@pytest.mark.parametrize("ts", ["ms", lambda click: click.ms])
def test_event_time_comes_from_the_value_and_seconds_are_warned_of(ts, caplog):
    app = app_of(same_polars, ts=ts)
    with app.test() as t:
        send_all(t, [Click("a", NOW_MS - 7)])
        send_all(t, [Click("b", NOW_MS - 5), Click("c", NOW_MS // 1000)])
        assert [one.timestamp for one in t.read("out")] == [NOW_MS - 7, NOW_MS - 5, NOW_MS // 1000]
    assert "looks like seconds" in caplog.text


@pytest.mark.parametrize("point", ["now", "flushed", "committed"])
def test_windows_after_a_frame_count_each_record_once_through_a_crash(point):
    app = fl.App("frames")

    @app.stream(app.topic("in", value=Click))
    def by_page(frame: pl.DataFrame) -> Annotated[pl.DataFrame, Click]:
        return frame.with_columns(_key="page")

    @app.table(by_page, window=fl.tumbling(10), emit="close")
    def sums(total: int, click: Click) -> int:
        return total + click.ms

    sums.to(out := app.topic("out", key=fl.Windowed[str], value=int))
    with app.test(partitions=3) as t:
        with t.one_commit():
            send_all(t, [Click("ab"[n % 2], n) for n in range(20)])
            t.crash(at=point)
        t.restart(wipe_state=True)
        for partition in range(3):
            t.send("in", Click("z", 0), timestamp=NOW_MS + 1000, partition=partition)
        t.advance("1m")
        closed = [(one.key.key, one.key.start - NOW_MS, one.value) for one in t.read(out)]
    assert sorted(closed) == [("a", 0, 20), ("a", 10, 70), ("b", 0, 25), ("b", 10, 75)]


def test_a_frame_step_follows_a_table_and_feeds_other_steps():
    app = fl.App("frames")

    @app.table(app.topic("in", value=Click))
    def totals(total: int, click: Click) -> int:
        return total + click.ms

    @app.stream(totals)
    def doubled(frame: pl.DataFrame) -> Annotated[pl.DataFrame, int]:
        return frame.with_columns(pl.col("value") * 2)

    @app.stream(doubled, to=app.topic("out", value=str))
    def text(total: int) -> str:
        return str(total)

    out, _ = run(app, [Click("a", 1), Click("a", 2)])
    assert [(one.key, one.value) for one in out] == [("k0", "2"), ("k1", "4")]


def test_a_step_gets_resources_and_need_not_return_anything():
    app, pages = fl.App("frames"), []

    @app.resource
    def store() -> Iterator[list]:
        yield pages

    @app.stream(app.topic("in", value=Click))
    def save(frame: pa.Table, store: fl.Resource[list]) -> None:
        store += frame["page"].to_pylist()

    with app.test() as t:
        send_all(t, [Click("a", 1), Click("b", 2)])
    assert pages == ["a", "b"]


def test_mistakes_are_reported_when_the_app_is_declared():
    def lazy(frame: pl.LazyFrame) -> pl.DataFrame: ...
    async def waits(frame: pl.DataFrame) -> pl.DataFrame: ...
    def rows(frame: pl.DataFrame) -> Click:
        return Click("a", 1)

    def context(frame: pl.DataFrame, ctx: fl.Ctx) -> pl.DataFrame:
        return frame

    def unknown(frame: Annotated[pl.DataFrame, "_offsets"]) -> pl.DataFrame:
        return frame

    def other(frame: Annotated[pl.DataFrame, Checked]) -> pl.DataFrame:
        return frame

    for function, problem in [
        (lazy, "cannot take a polars.LazyFrame"),
        (waits, "must be a plain function"),
        (rows, "returns a frame or None"),
        (context, "ctx"),
        (unknown, "not a column of the record"),
        (other, "takes rows of Checked and gets Click"),
    ]:
        with pytest.raises((ConfigError, TopologyError), match=problem):
            app_of(function)
    with pytest.raises(TopologyError, match="are not known"):
        app_of(same_polars, dict)


def test_a_backfill_cannot_pass_through_a_frame_step():
    app = fl.App("frames")

    @app.stream(app.topic("in", value=Click))
    def step(frame: pl.DataFrame) -> Annotated[pl.DataFrame, Click]:
        return frame

    @app.table(step, backfill=True)
    def counts(count: int, click: Click) -> int:
        return count + 1

    with pytest.raises(TopologyError, match="step"):
        app.topology()


@pytest.mark.parametrize(("call_s", "row_s", "rows"), [(0.3, 0, 16_000), (0, 0.01, 50), (0, 9, 1)])
def test_frames_grow_until_a_call_takes_half_a_second(call_s, row_s, rows):
    pace, task = Pace(), TaskId(0, 0)
    for _ in range(40):
        count = pace.limit(task, takes_frames=True)
        pace.note(task, count, call_s + count * row_s, takes_frames=True)
    assert pace.limit(task, takes_frames=True) == rows
