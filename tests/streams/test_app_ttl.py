"""Tables that forget keys: the same whatever the commits."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

import flowlog as fl
from flowlog.errors import ConfigError

TTL_MS = 100


class Model:
    """Sums by key as a dictionary that is searched for old keys at every step."""

    def __init__(self) -> None:
        self.now_ms = -1
        self.sums: dict[str, tuple[int, int]] = {}

    def move_to(self, time_ms: int) -> None:
        self.now_ms = max(self.now_ms, time_ms)
        for key in [key for key, (_, at_ms) in self.sums.items() if self.is_old(at_ms)]:
            del self.sums[key]

    def is_old(self, time_ms: int) -> bool:
        return self.now_ms - time_ms > TTL_MS

    def add(self, key: str, value: int, time_ms: int) -> None:
        self.move_to(time_ms)
        total, at_ms = self.sums.get(key, (0, -1))
        self.sums[key] = total + value, max(at_ms, time_ms)
        self.move_to(time_ms)

    def look(self, key: str, time_ms: int) -> int | None:
        self.move_to(time_ms)
        return self.sums[key][0] if key in self.sums else None

    def values(self) -> dict[str, int]:
        return {key: total for key, (total, _) in self.sums.items()}


keys = st.sampled_from("abcd")
steps = st.tuples(st.sampled_from(["add", "look"]), keys, st.integers(-30, 80))


LATE = [("add", "a", 0), ("add", "b", 150)], [("add", "c", -95)], [("add", "d", 102)]
"""The second commit writes a key that is nearly too old already, the third makes it too old."""
SOON = [("add", "a", 0)], [("add", "b", 95)], [("add", "c", 8)]
"""The second looks for old keys, and finds one that will be too old before the next look."""


@pytest.mark.thorough
@settings(max_examples=50, deadline=None)
@example(list(LATE))
@example(list(SOON))
@given(st.lists(st.lists(steps, max_size=6), max_size=8))
def test_a_key_that_has_not_changed_for_long_is_gone_everywhere(
    commits: list[list[tuple[str, str, int]]],
) -> None:
    app = fl.App("shop")
    amounts = app.topic("amounts", value=int)
    questions = app.topic("questions", value=int)
    answers = app.topic("answers", value=int)
    emitted_before = app.topic("handed-on", value=int)

    @app.table(amounts, ttl=TTL_MS)
    def sums(total: int, amount: int) -> int:
        return total + amount

    @app.join(questions, sums, how="left", to=answers)
    def answer(question: int, total: int | None) -> int:
        return -1 if total is None else total

    sums.to(emitted_before)
    model, expected = Model(), []
    readers: dict[Any, Any] = {}
    changelog: dict[Any, Any] = {}
    time_ms = 1000
    with app.test() as t:
        for todo in commits:
            with t.one_commit():
                for what, key, later_ms in todo:
                    time_ms += later_ms
                    if what == "add":
                        t.send(amounts, 1, key=key, timestamp=time_ms)
                        model.add(key, 1, time_ms)
                    else:
                        t.send(questions, 0, key=key, timestamp=time_ms)
                        total = model.look(key, time_ms)
                        expected.append(-1 if total is None else total)
            assert dict(t.table(sums).items()) == model.values()
            for record in t.read(emitted_before):
                readers[record.key] = record.value
            assert {k: v for k, v in readers.items() if v is not None} == model.values()
            for row in t.read_raw("shop-sums-changelog"):
                changelog[row.key] = row.value
            kept = {
                k.decode(): int(v) for k, v in changelog.items() if v and not k.startswith(b"\0")
            }
            assert kept == model.values()
        assert [record.value for record in t.read(answers)] == expected


def test_tables_that_cannot_forget_keys_say_so() -> None:
    app = fl.App("shop")
    names = app.topic("names", value=str)
    with pytest.raises(ConfigError, match="windows has no ttl"):
        app.table(names, agg=fl.agg(n=fl.count()), name="n", window=fl.tumbling("1m"), ttl="1h")  # type: ignore[call-overload]
    with pytest.raises(ConfigError, match="as a table has no ttl"):
        app.table("people", value=str, ttl="1h")  # type: ignore[call-overload]
    with pytest.raises(ConfigError, match="every row would expire at once"):
        app.table(names, agg=fl.agg(n=fl.count()), name="n", ttl=0)


def test_tables_made_of_a_table_follow_when_its_keys_go() -> None:
    app = fl.App("shop")
    orders, names = app.topic("orders", value=str), app.topic("names", value=str)

    @app.table(orders, ttl="1h")
    def latest(_: str, city: str) -> str:
        return city

    by_city = latest.by(lambda city: city, name="by-city").count(name="customers")
    people = app.table(names)

    @app.join(latest, people)
    def labels(city: str, name: str) -> str:
        return f"{name} in {city}"

    hour_ms = 3_600_000
    with app.test() as t:
        t.send(names, "Ada", key="a", timestamp=0)
        t.send(orders, "Rome", key="a", timestamp=0)
        t.send(orders, "Rome", key="b", timestamp=hour_ms // 2)
        assert dict(t.table(by_city).items()) == {"Rome": 2}
        assert dict(t.table(labels).items()) == {"a": "Ada in Rome"}
        t.send(orders, "Bonn", key="c", timestamp=hour_ms + 1)
        assert dict(t.table(by_city).items()) == {"Rome": 1, "Bonn": 1}
        assert dict(t.table(labels).items()) == {}


@pytest.mark.parametrize("is_joined", [False, True])
def test_keys_expire_behind_a_new_key_on_a_backlog(is_joined: bool) -> None:
    app = fl.App("door")
    tries, checks = app.topic("tries", value=str), app.topic("checks", value=str)
    out = app.topic("out", value=int)

    @app.table(tries, by=lambda user: user, ttl=15)
    def counts(count: int, _: str) -> int:
        return count + 1

    def check(_: str, count: int | None) -> int:
        return count or 0

    if is_joined:
        app.join(checks, counts, how="left", to=out)(check)
    with app.test(partitions=2) as t:
        with t.backlog():
            for number, at in enumerate([0, 10, 100, 110, 120, 130, 140]):
                t.send(tries, "ada", partition=number % 2, timestamp=at)
            for at in (20, 50):
                t.send(checks, "now", key="ada", timestamp=at)
        assert t.table(counts)["ada"] == 5
        assert [record.value for record in t.read(out)] == ([2, 0] if is_joined else [])


@pytest.mark.parametrize("behind_ms", [0, 60])
def test_a_key_that_expires_early_because_its_stream_is_behind_is_reported(
    behind_ms: int, caplog: pytest.LogCaptureFixture
) -> None:
    app = fl.App("shop")
    orders = app.topic("orders", value=int)

    @app.table(orders, ttl=f"{TTL_MS}ms")
    def spent(total: int, order: int) -> int:
        return total + order

    with app.test() as t:
        t.send(orders, 1, key="ada", timestamp=1_000)
        t.send(orders, 1, key="bob", timestamp=1_050 + behind_ms)
        t.send(orders, 1, key="ada", timestamp=1_050)
        assert t.table(spent)["ada"] == (1 if behind_ms else 2)
    assert ("expired that much too early" in caplog.text) == bool(behind_ms)


def test_a_table_says_where_the_event_time_belongs():
    app = fl.App("app")
    with pytest.raises(ConfigError, match="belongs to the topic") as caught:
        app.table("rates", value=dict, ts=lambda row: row["at"])
    assert "app.table(app.topic('rates', value=..., ts=...))" in caught.value.hint
    rates = app.table(app.topic("rates", value=dict, ts=lambda row: row["at"]))
    with app.test() as t:
        t.send("rates", {"at": t.now_ms}, key="EUR")
        assert t.table(rates)["EUR"] == {"at": t.now_ms}
