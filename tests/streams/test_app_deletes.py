"""A function whose value may be None gets deletes; `to_table` applies them."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import flowlog as fl

pytestmark = pytest.mark.thorough


@dataclass
class User:
    name: str
    at: int = 0
    tags: list[str] = field(default_factory=list)


@pytest.mark.parametrize("source", ["topic", "merge", "table", "fold", "step"])
def test_every_kind_of_step_gets_deletes_if_it_takes_none(source: str) -> None:
    app = fl.App("shop")
    topic = app.topic("users", value=User)

    def copy(user: User | None) -> User | type[fl.Tombstone]:
        return fl.Tombstone if user is None else user

    users = {
        "topic": lambda: topic,
        "merge": lambda: topic.merge(app.topic("others", value=User)),
        "table": lambda: app.table(topic),
        "fold": lambda: topic.to_table(name="latest"),
        "step": lambda: app.stream(topic)(copy),
    }[source]()

    @app.stream(users, to="plain")
    def plain(user: User | None, ctx: fl.Ctx) -> str:
        if user is not None:
            user.name = "changed"
        return f"{ctx.key} {'left' if user is None else 'came'} at {ctx.timestamp}"

    @app.stream(users, to="later")
    async def later(user: User | None) -> str:
        return "nobody" if user is None else user.name

    @app.stream(users, to="stateful")
    def stateful(user: User | None, last: fl.State[User]) -> str:
        before, last.value = last.value, user
        return "new" if before is None else before.name

    @app.stream(users, to="values")
    def values(user: User) -> str:
        return user.name

    @app.table(users)
    def deletes(count: int, user: User | None) -> int:
        return count + (user is None)

    with app.test() as t:
        t.send(topic, User("Ada"), key="a", timestamp=1)
        t.send(topic, None, key="a", timestamp=2)
        t.send(topic, User("Al"), key="a", timestamp=3)
        found = {
            name: [record.value for record in t.read(name)]
            for name in ("plain", "later", "stateful", "values")
        }
        assert t.table(deletes)["a"] == 1
    assert found == {
        "plain": ["a came at 1", "a left at 2", "a came at 3"],
        "later": ["Ada", "nobody", "Al"],
        "stateful": ["new", "Ada", "new"],
        "values": ["Ada", "Al"],
    }


def test_a_delete_does_not_move_the_time_that_values_carry() -> None:
    app = fl.App("shop")
    users = app.topic("users", value=User, ts="at")

    @app.stream(users)
    def changes(user: User | None) -> int:
        return 1

    counts = changes.count(name="counts", window=fl.tumbling("1m"))
    with app.test() as t:
        t.send(users, User("Ada", at=61_000), key="a")
        t.send(users, None, key="a")  # Its record's timestamp is decades later.
        t.send(users, User("Ada", at=62_000), key="a")
        assert [(one.start, one.value) for one in t.windows(counts, "a")] == [(60_000, 3)]


@given(st.lists(st.tuples(st.sampled_from("abc"), st.none() | st.integers(0, 3))))
def test_to_table_holds_the_latest_values(
    changes: list[tuple[str, int | None]],
) -> None:
    app = fl.App("shop")
    numbers = app.topic("numbers", value=int)
    latest = numbers.to_table(name="latest")
    by_number = latest.group_by(lambda number: number, name="by-number").count(name="keys")
    model: dict[str, int | None] = {}
    with app.test(partitions=2) as t:
        for key, number in changes:
            t.send(numbers, number, key=key)
            model[key] = number
        rows = {key: number for key, number in model.items() if number is not None}
        assert dict(t.table(latest).items()) == rows
        for number in range(4):
            assert (t.table(by_number).get(number) or 0) == [*rows.values()].count(number)


def test_deletes_are_copied_through_a_merge() -> None:
    app = fl.App("shop")
    one = app.topic("one", value=int)
    app.topic("two", value=int)
    one.merge("two").to("both")
    with app.test() as t:
        t.send("two", None, key="a")
        assert [(record.key, record.value) for record in t.read("both")] == [("a", None)]


def test_a_tombstone_does_not_pass_a_repartition_that_no_state_follows() -> None:
    app = fl.App("shop")
    numbers = app.topic("numbers", value=int)

    @app.stream(numbers)
    def delete_zero(number: int) -> int | type[fl.Tombstone]:
        return number or fl.Tombstone

    delete_zero.repartition(name="again").to("out")
    delete_zero.to("all")
    with app.test() as t:
        t.send(numbers, 1, key="a")
        t.send(numbers, 0, key="a")
        assert [record.value for record in t.read("out")] == [1]
        assert [record.value for record in t.read("all")] == [1, None]


def test_a_table_may_follow_a_step_that_sets_keys() -> None:
    app = fl.App("shop")

    @app.stream(app.topic("users", value=User))
    def by_name(user: User) -> fl.Rec[str, User]:
        return fl.rec(user, key=user.name)

    named = by_name.to_table(name="named")
    with app.test(partitions=2) as t:
        t.send("users", User("Ada"), key="1")
        assert dict(t.table(named).items()) == {"Ada": User("Ada")}


@pytest.mark.parametrize("partitions", [1, 3])
@pytest.mark.parametrize("way", ["step", "topic", "twice", "table", "fold", "step twice"])
@given(st.lists(st.tuples(st.sampled_from("ab"), st.none() | st.sampled_from(["", "x"]))))
@settings(max_examples=10)
def test_deletes_pass_a_repartition_topic_and_empty_values_stay_values(
    way: str, partitions: int, changes: list[tuple[str, str | None]]
) -> None:
    app = fl.App("shop")
    topic = app.topic("texts", value=str)

    def same_key(text: str | None, ctx: fl.Ctx) -> fl.Rec[str, str | None]:
        return fl.rec(text, key=ctx.key)

    def changes_of(table: Any) -> Any:
        @app.stream(table)
        def copy(text: str | None) -> str | type[fl.Tombstone]:
            return fl.Tombstone if text is None else text

        return copy.repartition(name="again")

    texts = {
        "step": lambda: app.stream(topic)(same_key),
        "topic": lambda: topic.repartition(name="again"),
        "twice": lambda: topic.repartition(name="once").repartition(name="again"),
        "table": lambda: changes_of(app.table(topic)),
        "fold": lambda: changes_of(topic.to_table(name="first")),
        "step twice": lambda: app.stream(topic)(same_key).repartition(name="again"),
    }[way]()
    latest = texts.to_table(name="latest")
    counts = texts.count(name="counts", window=fl.tumbling("1h"))
    with app.test(partitions=partitions) as t:
        for key, text in changes:
            t.send(topic, text, key=key)
        rows = {key: text for key, text in dict(changes).items() if text is not None}
        assert dict(t.table(latest).items()) == rows
        counted = sum(window.value for key in "ab" for window in t.windows(counts, key))
        assert counted == sum(text is not None for _, text in changes)


def test_a_delete_under_a_new_key_keeps_its_headers() -> None:
    app = fl.App("shop")

    @app.stream(app.topic("leavers", value=str))
    def gone(name: str) -> fl.Rec[str, User | None]:
        return fl.rec(None, key=name, headers=[("why", b"left")])

    @app.stream(gone, to="out")
    def seen(user: User | None, state: fl.State[int]) -> str:
        return "gone" if user is None else "here"

    with app.test(partitions=2) as t:
        t.send("leavers", "Ada", key="1")
        [record] = t.read("out")
    assert (record.key, record.value, record.headers) == ("Ada", "gone", [("why", b"left")])


def test_a_delete_without_the_new_key_is_reported(caplog: pytest.LogCaptureFixture) -> None:
    app = fl.App("shop")

    @app.stream(app.topic("users", value=User))
    def by_name(user: User | None) -> fl.Rec[str, User] | type[fl.Tombstone]:
        return fl.Tombstone if user is None else fl.rec(user, key=user.name)

    by_name.to_table(name="named")
    with app.test() as t:
        t.send("users", None, key="1")
    assert "by-name sets keys, but its fl.Tombstone deletes the key that" in caplog.text


def test_a_step_that_keeps_deletes_from_a_table_is_reported(
    caplog: pytest.LogCaptureFixture,
) -> None:
    app = fl.App("shop")
    users = app.table("users", value=User)

    @app.stream(users)
    def name(user: User) -> str:
        return user.name

    name.filter(bool).to_table(name="names")
    with app.test() as t:
        t.send(users, User("Ada"), key="a")
        assert not caplog.messages
        t.send(users, None, key="a")
    assert "name skips deletes, so names does not get them" in caplog.text
