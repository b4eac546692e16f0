"""Mistakes in an app are reported when it is declared, each by one error that says how to mend it."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any, NewType, Protocol, TypedDict

import pytest

import flowlog as fl
from flowlog.errors import FlowlogError


@dataclass
class Click:
    page: str
    user: int


@dataclass
class User:
    name: str
    tier: str = "basic"


@dataclass
class Stats:
    n: int = 0


class World:
    """A small app for each mistake. Its parts are untyped here: a type checker finds most of them."""

    def __init__(self) -> None:
        self.app: Any = fl.App("shop")
        self.clicks: Any = self.app.topic("clicks", value=Click)
        self.names: Any = self.app.topic("names", value=str)
        self.totals: Any = self.app.topic("totals", value=int)
        self.users: Any = self.app.table("users", value=User)


MISTAKES: list[tuple[Callable[[World], object], str, str]] = []


def mistake(message: str, fix: str) -> Callable[[Callable[[World], object]], None]:
    """What the error says about this, and what its hint has in it."""

    def note(function: Callable[[World], object]) -> None:
        MISTAKES.append((function, message, fix))

    return note


@mistake("takes name: int and gets str from names", "name: str")
def argument_of_another_type(w: World) -> None:
    @w.app.stream(w.names)
    def greet(name: int) -> str:
        return f"hello {name}"


@mistake("greet gives str, topic totals wants int", "value=str")
def result_of_another_type(w: World) -> None:
    @w.app.stream(w.names, to=w.totals)
    def greet(name: str) -> str:
        return f"hello {name}"


@mistake("seen needs keys of type str, int or bytes", "fl.StateMap[str, Item]")
def map_without_types(w: World) -> None:
    @w.app.stream(w.names)
    def note(name: str, seen: fl.StateMap) -> None: ...  # type: ignore[type-arg]  # the mistake


@mistake("asks for the map others, but note has none", "same name")
def timer_with_another_map(w: World) -> None:
    @w.app.stream(w.names)
    def note(name: str, seen: fl.StateMap[str, int]) -> None: ...

    @note.on_timer("due")
    def due(others: fl.StateMap[str, int]) -> None: ...


@mistake("is a decorator for a fold, not a table", "only key= and value=")
def table_of_a_topic_with_a_name(w: World) -> None:
    w.app.join(w.names, w.app.table("prices", value=int, name="latest"))


@mistake("more than one dataclass", "tag=True")
def union_of_dataclasses(w: World) -> None:
    w.app.topic("events", value=Click | User)


@mistake("greet returns nothing", "return")
def forgotten_return(w: World) -> None:
    @w.app.stream(w.names)
    def greet(name: str) -> str:  # type: ignore[empty-body]
        name.title()


@mistake("greet returns nothing", "return")
def nothing_for_the_topic(w: World) -> None:
    @w.app.stream(w.names, to=w.totals)
    def greet(name):  # type: ignore[no-untyped-def]
        name.title()


@mistake("visits returns nothing", "return")
def fold_without_return(w: World) -> None:
    @w.app.table(w.clicks)
    def visits(stats: Stats, click: Click):  # type: ignore[no-untyped-def]
        stats.n += 1


@mistake("one_visit returns nothing", "return")
def merge_without_return(w: World) -> None:
    @w.app.table(w.clicks, window=fl.session("30m"))
    def visits(stats: Stats, click: Click) -> Stats:
        return stats

    @visits.merge
    def one_visit(earlier: Stats, later: Stats) -> Stats:  # type: ignore[return]
        earlier.n += later.n


@mistake("nothing can fill its parameter database", "fl.Ctx")
def parameter_that_nothing_fills(w: World) -> None:
    @w.app.stream(w.names)
    def greet(name: str, database: dict[str, str]) -> str:
        return database[name]


@mistake("greet gets 1 values and takes 0", "def greet(names)")
def no_parameter(w: World) -> None:
    @w.app.stream(w.names)
    def greet() -> str:
        return "hello"


@mistake("takes user: User and gets Click from clicks", "swap its parameters")
def join_with_swapped_types(w: World) -> None:
    @w.app.join(w.clicks, w.users)
    def enrich(user: User, click: Click) -> str:
        return user.name


@mistake(r"takes user: User and gets User \| None from users", r"user: User | None")
def left_join_that_forgets_none(w: World) -> None:
    @w.app.join(w.clicks, w.users, how="left")
    def enrich(click: Click, user: User) -> str:
        return user.name


@mistake("visits is not a fold", "return the next state")
def generator_as_a_fold(w: World) -> None:
    @w.app.table(w.clicks)
    def visits(stats: Stats, click: Click) -> Iterator[Stats]:
        yield stats


@mistake("takes Stats as its state and returns int", "return the next state")
def fold_that_returns_something_else(w: World) -> None:
    @w.app.table(w.clicks)
    def visits(stats: Stats, click: Click) -> int:
        return stats.n + 1


@mistake(
    r'emit="close", fl.changes\(\), late and idle_close are for tables with window=', "fl.tumbling"
)
def emit_without_a_window(w: World) -> None:
    w.app.table(w.clicks, emit="close")


@mistake("window='1m' is not a window", "fl.tumbling")
def window_as_text(w: World) -> None:
    w.app.table(w.clicks, window="1m")


@mistake("a lambda has no name", "name=")
def lambda_without_a_name(w: World) -> None:
    w.app.stream(w.names)(lambda name: name)


@mistake("'names' is declared twice", "call app.topic")
def topic_declared_twice(w: World) -> None:
    w.app.topic("names", value=str)


@mistake("is not a topic, stream or table", "@app.stream")
def decorator_without_parentheses(w: World) -> None:
    @w.app.stream
    def greet(name: str) -> str:
        return name


@mistake("belongs to <app other>", "declare the topic in both")
def topic_of_another_app(w: World) -> None:
    w.app.stream(fl.App("other").topic("x", value=str))


@mistake("Click has no field 'pgae'", "page")
def key_of_no_field(w: World) -> None:
    w.clicks.by("pgae")


@mistake("a new key cannot start from", "defaults")
def state_without_defaults(w: World) -> None:
    @w.app.table(w.clicks)
    def last(user: User, click: Click) -> User:
        return user


@mistake("an async generator is not a step", "async def with return")
def async_generator(w: World) -> None:
    @w.app.stream(w.names)
    async def greet(name: str) -> AsyncIterator[str]:
        yield name


@mistake("two streams are joined within some time", 'within="5m"')
def streams_without_within(w: World) -> None:
    w.app.join(w.names, w.clicks)


@mistake("keys of type int, users of type str", ".by(")
def join_of_other_keys(w: World) -> None:
    @w.app.join(w.app.topic("payments", key=int, value=int), w.users)
    def pay(amount: int, user: User) -> int:
        return amount


@mistake("on_error='ignore'", "skip")
def unknown_policy(w: World) -> None:
    w.app.stream(w.names, on_error="ignore")


@mistake("has no field 'at'", "ts=")
def time_from_a_field_that_is_not_there(w: World) -> None:
    w.app.topic("timed", value=Click, ts="at")


@mistake("two steps are named greet", "name=")
def two_steps_of_one_name(w: World) -> None:
    for _ in range(2):

        @w.app.stream(w.names)
        def greet(name: str) -> str:
            return name

    w.app.topology()


@mistake("does not declare the type of its state", "fl.State")
def state_without_a_type(w: World) -> None:
    @w.app.stream(w.names)
    def greet(name: str, seen: fl.State) -> str:  # type: ignore[type-arg]
        return name


@mistake("latest=fl.last.. cannot be undone when a row changes", "no order of arrival")
def aggregate_of_rows_that_cannot_be_undone(w: World) -> None:
    w.app.table(w.users, by=lambda u: u.tier, name="tiers", agg=fl.agg(latest=fl.last("name")))


@mistake("tiers: table rows can be updated or deleted", "@app.stream")
def window_over_rows(w: World) -> None:
    w.users.by(lambda u: u.tier, name="by-tier").count(name="tiers", window=fl.tumbling("1m"))


@mistake("pages folds stream records, which are never retracted", "remove it")
def undo_of_records(w: World) -> None:
    @w.app.table(w.clicks)
    def pages(n: int, click: Click) -> int:
        return n + 1

    @pages.undo
    def _(n: int, click: Click) -> int:
        return n - 1


@mistake("greet run beside its task, so it cannot have an fl.StateMap", "plain function")
def state_map_of_an_async_function(w: World) -> None:
    @w.app.stream(w.names)
    async def greet(name: str, seen: fl.StateMap[str, int]) -> str:
        return name


@mistake("state must come right after the values", "parameters with defaults come last")
def state_behind_a_default(w: World) -> None:
    @w.app.stream(w.names)
    def greet(name: str, greeting: str = "hello", state: fl.State[int] = None) -> str:  # type: ignore[assignment]
        return f"{greeting} {name}"


@mistake("topic 'visits' is not known", 'app.topic("visits", value=...)')
def name_of_no_topic(w: World) -> None:
    w.clicks.merge("visits")


@mistake("a join of two streams has no fk=", "with on=")
def foreign_key_of_streams(w: World) -> None:
    w.app.join(w.clicks, w.names, within="1s", fk="user")


@mistake("cannot be a key", "tuple(sorted(")
def set_as_a_key(w: World) -> None:
    w.clicks.by(lambda click: frozenset([click.page]), name="by-pages", key=frozenset[str])


@mistake("is a timedelta and has no sum", "total_seconds()")
def sum_of_durations(w: World) -> None:
    def duration(click: Click) -> timedelta:
        return timedelta(seconds=click.user)

    w.app.table(w.clicks, agg=fl.agg(total=fl.sum(duration)), name="totals")


@mistake("global table has no grace=", "in_order(grace=")
def grace_for_a_global_table(w: World) -> None:
    w.app.join(w.clicks, w.app.global_table("rates", value=float), on=str, grace="1s")


@mistake("must take one value", "@app.stream")
def filter_with_a_context(w: World) -> None:
    w.clicks.filter(lambda click, ctx: ctx.key)


@mistake("must take one value", "@app.stream")
def key_function_with_a_context(w: World) -> None:
    w.users.group_by(lambda user, ctx: ctx.key, name="by-key", key=str)


@pytest.mark.parametrize(
    ("make", "message", "fix"), [pytest.param(*row, id=row[0].__name__) for row in MISTAKES]
)
def test_a_mistake_is_one_error_that_names_the_fix(
    make: Callable[[World], object], message: str, fix: str
) -> None:
    with pytest.raises(FlowlogError, match=message) as caught:
        make(World())
    assert fix in caught.value.hint


class Named(Protocol):
    @property
    def name(self) -> str: ...


class Row(TypedDict):
    page: str


UserId = NewType("UserId", str)


def test_what_is_right_or_cannot_be_known_is_not_refused() -> None:
    """Nothing here is a mistake; none of these functions is called."""
    w = World()
    rows = w.app.topic("rows", value=Row)
    ids = w.app.topic("ids", value=UserId)

    def use(source: Any, **options: Any) -> Callable[[Any], None]:
        decorate: Callable[[Any], None] = w.app.stream(source, **options)
        return decorate

    @use(w.names)
    def untyped(name):  # type: ignore[no-untyped-def]
        return name

    @use(w.names, to=w.totals)
    def anything(name: Any) -> Any:
        return name

    @use(w.names)
    def wide(name: object) -> None: ...

    @use(w.names, to=w.totals)
    def explicit_none(name: str) -> int | None:
        return None

    @use(w.totals)
    def number(total: float) -> float:
        return total / 2

    @use(rows)
    def mapping(row: Mapping[str, Any]) -> dict[str, str]:
        return dict(row)

    @use(ids, to=w.names)
    def new_type(user: UserId) -> UserId:
        return user

    @use(w.users)
    def protocol(user: Named) -> str:
        return user.name

    @use(w.names, to=w.clicks)
    def same_json(name: str) -> dict[str, Any]:
        return {"page": name, "user": 1}

    @use(w.names)
    def defaults(name: str, greeting: str = "hello", *rest: str, **more: str) -> str:
        return greeting + name

    @use(w.names)
    def never_returns(name: str) -> str:
        raise ValueError(name)

    @use(w.names, to=w.names)
    def sometimes(name: str) -> str | None:
        return name or None

    @use(w.names)
    def with_context(name: str, ctx: fl.Ctx | None = None) -> str:
        return name if ctx is None else ctx.topic

    w.names.map(str.upper).map(len, value=int).filter(bool)
    w.names.map(int, value=int)
    assert w.app.topology().sub_topologies


def test_a_subclass_is_as_good_as_its_class() -> None:
    @dataclass
    class Purchase(Click):
        items: list[str] = field(default_factory=list)

    w = World()
    purchases = w.app.topic("purchases", value=Purchase)

    @w.app.stream(purchases, to=w.clicks)
    def page(click: Click) -> Purchase:
        return Purchase(click.page, click.user)

    w.app.topology()


def test_a_table_decorator_that_gets_no_function_is_a_warning(caplog):
    app = fl.App("shop")
    decorator = app.table("prices", value=int, name="total")
    app.table("names", value=str)
    app.topology()
    assert "<topic prices> has added no table" in caplog.text
    caplog.clear()

    @decorator
    def total(before: int, price: int) -> int:
        return before + price

    app.topology()
    assert not caplog.text
