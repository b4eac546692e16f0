"""Checked by mypy, not run: what a user writes has precise types."""

from __future__ import annotations

import pickle
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Annotated, Any, assert_type

import msgspec
import polars as pl

import flowlog as fl


@dataclass
class Click:
    page: str
    user: int


@dataclass
class Stats:
    n: int = 0


app = fl.App("typed")
names = app.topic("names", value=str)
assert_type(names, fl.Topic[str, str])
clicks = app.topic("clicks", key=int, value=Click)


@app.stream(names, to=app.topic("greetings", value=str))
def greet(name: str) -> str:
    return f"hello {name}"


assert_type(greet("x"), str | type[fl.Tombstone] | None)  # what any step may return
greetings: fl.Stream[str, str] = greet


@app.stream(names)
def words(line: str) -> Iterator[str]:
    yield from line.split()


counts = words.group_by(lambda w: w, name="by-word").count(name="counts")
assert_type(counts, fl.Table[str, int])
counts.to(app.topic("totals", value=int))


@app.stream(clicks)
async def score(click: Click) -> float | None:
    return None


scores: fl.Stream[int, float] = score


@app.stream(clicks)
def by_page(click: Click, ctx: fl.Ctx) -> fl.Rec[str, int]:
    return fl.rec(click.user, key=click.page)


rekeyed: fl.Stream[str, int] = by_page


@app.table(clicks, by=lambda c: c.page, window=fl.tumbling("1m", grace="10s"), emit="close")
def page_stats(stats: Stats, click: Click) -> Stats:
    stats.n += 1
    return stats


windowed: fl.WindowedTable[str, Stats] = page_stats
page_stats.to(app.topic("page-stats", key=fl.Windowed[str], value=Stats))
assert_type(page_stats(Stats(), Click("/", 1)), Stats)


@app.table(clicks, by=lambda c: c.page, window=fl.session("30m"), emit=fl.every("1s"))
def visits(stats: Stats, click: Click) -> Stats:
    return stats


@visits.merge
def _(earlier: Stats, later: Stats) -> Stats:
    return Stats(earlier.n + later.n)


by_user = clicks.group_by(lambda c: c.user, name="by-user")
recent = by_user.count(name="recent", window=fl.hopping("10s", every="5s"), emit=fl.changes())
assert_type(recent, fl.WindowedTable[int, int])
days = by_user.count(name="days", window=fl.calendar("day", tz="UTC"))
assert_type(days.to_table(name="day-rows"), fl.Table[fl.Windowed[int], int])


def user_and_count(key: fl.Windowed[int], count: int) -> str | None:
    return f"{key.key}: {count}"


assert_type(days.to_table(name="named", row=user_and_count), fl.Table[fl.Windowed[int], str])
times = app.table(
    clicks,
    by=lambda c: c.page,
    window=fl.sliding("10s"),
    agg=fl.agg(n=fl.count(), mean=fl.mean("user"), p95=fl.quantile("user", 0.95)),
    name="times",
)
assert_type(times, fl.WindowedTable[str, dict[str, Any]])
totals = app.table(clicks, by=lambda c: c.page, agg=fl.agg(Stats, n=fl.count()), name="stats")
assert_type(totals, fl.Table[str, Stats])

users = app.table("users", value=Stats)
assert_type(users, fl.Table[str, Stats])


# Joins: `how` decides what may be None.


@app.join(clicks.by(lambda c: c.page, name="by-page-of"), users)
def both(click: Click, stats: Stats) -> float:
    return click.user / stats.n


joined: fl.Stream[str, float] = both
assert_type(both(Click("/", 1), Stats(2)), float | type[fl.Tombstone] | None)


@app.join(clicks.by(lambda c: c.page, name="by-page-to"), users, how="left")
def perhaps(click: Click, stats: Stats | None) -> Click | None:
    return None if stats is None else click


@app.join(names, counts, how="left")
def known(name: str, count: int | None) -> fl.Rec[int, str]:
    return fl.rec(name, key=count or 0)


by_count: fl.Stream[int, str] = known


@app.join(clicks, by_user, within=("-5m", "10m"), how="outer", grace="1m")
def near(one: Click | None, other: Click | None) -> bool:
    return one == other


pairs: fl.Stream[int, bool] = near


@app.join(users, counts, how="outer")
def summed(stats: Stats | None, count: int | None) -> int:
    return (count or 0) + (stats.n if stats else 0)


sums: fl.Table[str, int] = summed
places = app.table("places", key=int, value=str)


@app.join(users, places, fk=lambda stats: stats.n)
def placed(stats: Stats, place: str) -> str:
    return place


by_place: fl.Table[str, str] = placed
rates = app.global_table("rates", value=float)
assert_type(rates, fl.GlobalTable[str, float])


@app.join(clicks, rates, on=lambda click: click.page, how="left")
def rated(click: Click, rate: float | None) -> float:
    return rate or 1.0


rated_clicks: fl.Stream[int, float] = rated

# State, undoing, filters and merges.


@app.stream(clicks, to="new-pages")
def first_of_page(click: Click, ctx: fl.Ctx, seen: fl.State[set[str]]) -> str | None:
    assert_type(seen.value, set[str] | None)
    pages = seen.value = seen.value or set()
    if click.page in pages:
        return None
    pages.add(click.page)
    return click.page


new_pages: fl.Stream[int, str] = first_of_page


@app.table(users.group_by(lambda stats: stats.n, name="by-n"))
def rows(count: int, stats: Stats) -> int:
    return count + 1


@rows.undo
def _(count: int, stats: Stats) -> int:
    return count - 1


assert_type(names.filter(str.isupper).map(len), fl.Stream[str, int])
assert_type(names.merge(words), fl.Stream[str, str])


@app.stream(names)
def repeated(name: str, seen: fl.StateMap[int, list[str]]) -> int:
    assert_type(next(seen.scan(from_key=1)), tuple[int, list[str]])
    return len(seen)


assert_type(repeated.filter(bool), fl.Stream[str, int])


class Paid(msgspec.Struct, tag=True):
    amount: int


class Refunded(msgspec.Struct, tag=True):
    amount: int


payments: fl.Topic[str, Paid | Refunded] = app.topic("payments", value=Paid | Refunded)
assert_type(app.topics_matching("eu-.*", value=Click), fl.Stream[str, Click])
assert_type(app.topics_matching("us-.*", key=int, value=Click), fl.Stream[int, Click])
assert_type(
    app.topic("by-page", value=Click, partitioner=lambda key, click, n: len(click.page) % n),
    fl.Topic[str, Click],
)


class Geo:
    def country(self, page: str) -> str:
        return page


@app.resource
def geo() -> Iterator[Geo]:
    yield Geo()


@app.stream(clicks, retry=fl.retry(3, on=(OSError, KeyError)), timeout="1s", rate="5/s")
async def located(click: Click, ctx: fl.Ctx, geo: fl.Resource[Geo]) -> str:
    assert_type(geo, Geo)
    assert_type(ctx.id, str)
    return geo.country(click.page)


@app.stream(clicks, batch=10, within="1s")
def lengths(rows: fl.Batch[Click]) -> list[int | None]:
    assert_type(rows[0], Click)
    return [len(row.page) or None for row in rows]


@app.stream(clicks, batch=10)
async def rekeyed_batch(rows: fl.Batch[Click], geo: fl.Resource[Geo]) -> list[fl.Rec[str, int]]:
    return [fl.rec(1, key=geo.country(row.page)) for row in rows]


@app.stream(lengths, batch=10)
async def stored(rows: fl.Batch[int]) -> None:
    assert_type(rows.contexts[0].id, str)


@app.stream("pages", batch=10)
def stored_by_name(rows: fl.Batch[str]) -> None:
    pass


located_stream: fl.Stream[int, str] = located
lengths_stream: fl.Stream[int, int] = lengths
rekeyed_batch_stream: fl.Stream[str, int] = rekeyed_batch


async def ask() -> None:
    assert_type(await counts.get("x"), int | None)
    for window in await page_stats.windows("/home", since="-1h"):
        assert_type(window.value, Stats)
        assert_type(window.start, int)
    assert_type((await counts.ask("x", stale_ok=True)).value, int | None)
    assert_type((await page_stats.ask("/home")).value, list[fl.Window[Stats]])
    async for word, count in counts.scan("a", wait="1s"):
        assert_type((word, count), tuple[str, int])
    async for page, found in page_stats.scan(since="-1h", until="-1m"):
        assert_type((page, found), tuple[str, fl.Window[Stats]])
    for page, found in page_stats.local.scan():
        assert_type((page, found), tuple[str, fl.Window[Stats]])


def test() -> None:
    with app.test() as t:
        t.send(clicks, Click("/", 1), key=7)
        [record] = t.read(clicks)
        assert_type(record.key, int)
        assert_type(record.value, Click)
        assert_type(t.table(counts)["x"], int)
        assert_type(t.windows(page_stats, "/")[0].value, Stats)


@app.cron("0 * * * *", tz="Europe/Berlin")
async def hourly_report() -> int | None:
    return 1


@app.cron("0 0 * * *")
def daily_report(ctx: fl.Ctx) -> fl.Rec[int, str]:
    return fl.rec("report", key=ctx.timestamp)


assert_type(hourly_report.filter(bool), fl.Stream[str, int])
assert_type(daily_report.filter(bool), fl.Stream[int, str])


assert_type(app.topic("in-avro", value=fl.avro(Click)), fl.Topic[str, Click])
assert_type(app.topic("packed", key=fl.msgpack(int), value=Click), fl.Topic[int, Click])
assert_type(
    app.table("rows", key=fl.debezium_key("id", int), value=fl.debezium(Click)),
    fl.Table[int, Click],
)
assert_type(app.global_table("js", value=fl.json_schema(Click)), fl.GlobalTable[str, Click])
assert_type(
    app.topic("own", value=fl.serde(str, encode=str.encode, decode=bytes.decode)),
    fl.Topic[str, str],
)


@app.stream(clicks, to="home-clicks")
def at_home(frame: pl.DataFrame) -> pl.DataFrame:
    return frame.filter(page="/")


assert_type(at_home(pl.DataFrame()), pl.DataFrame)


def nightly() -> None:
    assert_type(app.run_once(data_dir="data"), fl.RunSummary)
    assert_type(app.run_once().is_complete, bool)


page_views = app.table("page-views", key=int, value=Click)
titles = app.table("titles", value=str)
views_by_page = page_views.by(lambda click: click.page, name="visits-by-page")
assert_type(views_by_page.count(name="visit-counts", drop_empty=True), fl.Table[str, int])


@app.join(views_by_page, views_by_page)
def same_page(one: Click, other: Click) -> bool:
    return one == other


@app.join(views_by_page, titles, how="outer")
def titled(click: Click | None, title: str | None) -> str | None:
    return title


@app.join(views_by_page, titles, how="anti")
def untitled(click: Click) -> str:
    return click.page


def place(rank: int, count: int) -> str:
    return f"{rank}. {count}"


assert_type(same_page.filter(bool), fl.Table[tuple[int, int], bool])
assert_type(titled.filter(bool), fl.Table[tuple[int | None, str | None], str])
assert_type(untitled.filter(bool), fl.Table[int, str])
assert_type(page_views.top(3, by="page").to_table(name="last-pages"), fl.Table[int, Click])
hourly_top = app.topic("taps", value=int).count(name="hourly-taps", window=fl.tumbling("1h")).top(3)
assert_type(hourly_top.to_table(name="busiest"), fl.Table[fl.Windowed[str], int])
assert_type(hourly_top.to_table(name="places", row=place), fl.Table[fl.Windowed[str], str])

ordered = clicks.in_order(grace="1m", name="ordered", ties=lambda click: click.user)
assert_type(ordered, fl.Stream[int, Click])
assert_type(ordered.distinct("page", within="1h", name="new"), fl.Stream[int, Click])
assert_type(ordered.lag(name="before"), fl.Stream[int, tuple[Click, Click | None]])
stats = fl.agg(Stats, n=fl.count())
assert_type(ordered.rolling(stats, over="1m", name="minute"), fl.Stream[int, tuple[Click, Stats]])
assert_type(ordered.count_windows(10, stats, name="tens"), fl.Stream[int, Stats])
assert_type(clicks.to_table(name="latest", by_time=True), fl.Table[int, Click])

assert_type(clicks.by("page"), fl.Stream[Any, Click])
assert_type(app.table(clicks, by="page", agg=fl.sum("user"), name="sums"), fl.Table[Any, Any])
counted: fl.Table[Any, Stats] = app.view("counted", "select count(*) as n from clicks", value=Stats)


class Model:
    weight = 0.0


StoredModel = Annotated[Model, fl.serde(Model, encode=pickle.dumps, decode=pickle.loads)]


@app.stream(clicks)
def learn(click: Click, model: fl.State[StoredModel]) -> None:
    assert_type(model.value, Model | None)
