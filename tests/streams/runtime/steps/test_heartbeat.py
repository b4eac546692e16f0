"""However one record leads to many calls of a function, a heartbeat can come between any two."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, make_dataclass
from typing import Any

import pytest

import flowlog as fl
from flowlog.streams.runtime import session
from flowlog.streams.runtime.steps.heartbeat import StepHeartbeat

KEYS = "a", "b", "c"
Slow = Callable[[], int]


@dataclass
class Order:
    customer: str = "ada"


def three(app: fl.App) -> Any:
    @app.stream(app.topic("in", value=int))
    def many(_: int) -> Iterator[int]:
        yield from range(3)

    return many


def three_keys(app: fl.App) -> Any:
    @app.stream(app.topic("in", value=int))
    def many(_: int) -> Iterator[fl.Rec[str, int]]:
        yield from (fl.rec(1, key=key) for key in KEYS)

    return many


def step_after(app: fl.App, source: Any, slow: Slow) -> None:
    @app.stream(source)
    def step(_: int) -> int:
        return slow()


def generator(app: fl.App, slow: Slow) -> None:
    step_after(app, three(app), slow)


def updates(app: fl.App, slow: Slow) -> None:
    step_after(app, three_keys(app).count(name="counts"), slow)


def closed_windows(app: fl.App, slow: Slow) -> None:
    step_after(app, three_keys(app).count(name="n", window=fl.tumbling("1s"), emit="close"), slow)


def timers(app: fl.App, slow: Slow) -> None:
    @app.stream(three_keys(app))
    def sets(_: int, ctx: fl.Ctx, state: fl.State[int]) -> None:
        ctx.timer("due", after="1s")

    @sets.on_timer("due")
    def due() -> None:
        slow()


def results_of_state(app: fl.App, slow: Slow) -> None:
    @app.stream(three(app))
    def keeps(number: int, state: fl.State[int]) -> int:
        return number

    step_after(app, keeps, slow)


def async_step(app: fl.App, slow: Slow) -> None:
    @app.stream(three(app))
    async def step(_: int) -> int:
        return slow()


def fold(app: fl.App, slow: Slow) -> None:
    @app.table(three(app))
    def total(state: int, _: int) -> int:
        return slow()


def generator_with_state(app: fl.App, slow: Slow) -> None:
    @app.stream(app.topic("in", value=int))
    def many(_: int, state: fl.State[int]) -> Iterator[int]:
        yield from (slow() for _ in range(3))


def validator_of_state(app: fl.App, slow: Slow) -> None:
    def check(_: object) -> None:
        slow()

    state = make_dataclass("Checked", [("count", int, 0)], namespace={"__post_init__": check})

    def fold(old: Any, _: int) -> Any:
        return old

    fold.__annotations__ |= {"old": state, "return": state}
    app.table(three_keys(app), name="checked", init=lambda: object.__new__(state))(fold)


def join(sides: Callable[[fl.App], tuple[Any, Any]], **options: Any) -> Any:
    def declare(app: fl.App, slow: Slow) -> None:
        @app.join(*sides(app), how="left", **options)
        def joined(left: int, right: int | None) -> int:
            return slow()

    return declare


def foreign_key(app: fl.App, slow: Slow) -> None:
    @app.table(three_keys(app))
    def orders(state: Order, _: int) -> Order:
        return state

    @app.join(orders, app.table("other", value=int), how="left", fk="customer")
    def joined(left: Order, right: int | None) -> int:
        return slow()


APPS = {
    one.__name__: one
    for one in (
        generator,
        updates,
        closed_windows,
        timers,
        results_of_state,
        async_step,
        fold,
        generator_with_state,
        validator_of_state,
        foreign_key,
    )
} | {
    "streams": join(lambda app: (three(app), app.topic("other", value=int)), within="1s"),
    "history": join(lambda app: (three(app), app.table("other", value=int)), history="1h"),
    "tables": join(lambda app: (three_keys(app).count(name="n"), app.table("other", value=int))),
}


@pytest.mark.parametrize("name", APPS)
def test_a_heartbeat_comes_between_any_two_calls(
    monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    app, heartbeat, missed = fl.App("app", partitions=1), StepHeartbeat(), list[bool]()
    monkeypatch.setattr(session, "StepHeartbeat", lambda: heartbeat)

    def slow() -> int:
        missed.append(heartbeat.is_due)
        heartbeat.is_due = True
        return 1

    APPS[name](app, slow)
    with app.test() as t:
        t.send("in", 1, key="key", timestamp=0)
        t.send("in", 1, key="key", timestamp=86_400_000)
    assert len(missed) >= 3
    assert not any(missed)
