"""A join with closed windows leaves room for a window that has had no record yet."""

from __future__ import annotations

from dataclasses import dataclass

import pytest

import flowlog as fl

MINUTE_MS = 60_000
NOON_MS = 1_767_614_400_000
WINDOWS = "(select time // 300000 * 300000 as w, k, sum(n) as s from uses group by all)"
TENS = f"(select w // 600000 * 600000 as w, k, sum(s) as s from {WINDOWS} group by all)"
AS_OF = "asof left join {} a on p.k = a.k and p.time >= a.w"
LEFT = "left join {} a on p.k = a.k and p.time >= a.w and p.time < a.w + 300000"
NARROW = "left join {} a on p.k = a.k and a.w between p.time and p.time + 10000"


@dataclass
class Event:
    k: str
    n: int
    time: int


def at(minute: int, key: str = "a") -> Event:
    return Event(key, minute, NOON_MS + minute * MINUTE_MS)


def joined(join: str, **options) -> fl.App:
    app = fl.App("shop")
    for topic in "uses", "pays":
        app.topic(topic, value=Event, ts="time")
    app.view("v", f"select p.n, a.s from pays p {join}", grace="30s", **options).to("out")
    return app


def rows(t) -> list[tuple]:
    return sorted(tuple(record.value.values()) for record in t.read("out"))


@pytest.mark.parametrize("partitions", [1, 3])
@pytest.mark.parametrize(
    ("join", "use", "expected"),
    [
        pytest.param(AS_OF.format(WINDOWS), 4, [(0, 4), (4, 4)], id="as of"),
        pytest.param(LEFT.format(WINDOWS), 4, [(0, 4), (4, 4)], id="left"),
        pytest.param(NARROW.format(WINDOWS), 4, [(0, 4), (4, None)], id="narrow"),
        pytest.param(AS_OF.format(TENS), 9, [(0, 9), (9, 9)], id="windows of windows"),
    ],
)
def test_a_join_waits_for_the_first_window(join, use, expected, partitions) -> None:
    with joined(join).test(partitions=partitions) as t:
        t.send("pays", at(0))
        t.send("pays", at(use))
        t.send("uses", at(use))
        t.finish()
        assert rows(t) == expected


def test_a_join_waits_for_the_first_window_after_a_pause() -> None:
    with joined(AS_OF.format(WINDOWS), idle_close="10s").test() as t:
        t.send("uses", at(-59))
        t.advance("1m")
        t.send("pays", at(0))
        t.send("pays", at(2))
        t.send("uses", at(4))
        t.finish()
        assert rows(t) == [(0, 4), (2, 4)]


@pytest.mark.parametrize("partitions", [1, 3])
def test_a_join_waits_no_longer_than_a_window_for_an_empty_input(partitions) -> None:
    with joined(AS_OF.format(WINDOWS)).test(partitions=partitions) as t:
        t.send("pays", at(0))
        t.send("pays", at(5))
        assert rows(t) == []
        t.send("pays", at(6))
        assert rows(t) == [(0, None)]


def test_a_window_of_decorators_has_the_time_of_its_last_record_and_needs_no_room() -> None:
    app = fl.App("shop")
    uses, pays = (app.topic(name, value=Event, ts="time") for name in ("uses", "pays"))
    counts = uses.by(lambda use: use.k, name="uses-by-k").count(
        name="counts", window=fl.tumbling("5m", grace="30s"), emit="close"
    )

    @app.stream(counts)
    def closed(count: int, ctx: fl.Ctx) -> fl.Rec[str, int]:
        return fl.rec(count, key=ctx.key.key)

    keyed = pays.by(lambda pay: pay.k, name="pays-by-k")

    @app.join(keyed, closed, within="10s", how="left", to=app.topic("out", value=str))
    def pairs(pay: Event, count: int | None) -> str:
        return f"{pay.n}: {count}"

    with app.test() as t:
        t.send(pays, at(0))
        t.send(pays, at(2))
        assert [record.value for record in t.read("out")] == ["0: None"]
        t.send(uses, at(2))
        t.finish()
        assert [record.value for record in t.read("out")] == ["2: 1"]
