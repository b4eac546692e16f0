"""A function that changes an object in place does not change what other steps see."""

from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from itertools import permutations
from typing import Any

import pytest

import flowlog as fl
from tests.streams.sandbox import Sandbox


@dataclass
class Cart:
    items: list[int]


def empty(cart: Cart) -> int:
    total = sum(cart.items)
    cart.items.clear()
    return total


async def empty_async(cart: Cart) -> int:
    return empty(cart)


def empty_stateful(cart: Cart, _: fl.State[int]) -> int:
    return empty(cart)


def empty_fold(total: int, cart: Cart) -> int:
    return total + empty(cart)


def empty_join(cart: Cart, _: Cart) -> int:
    return empty(cart)


def total_of(cart: Cart) -> int:
    return sum(cart.items)


def same(cart: Cart) -> Cart:
    return cart


BRANCHES: dict[str, Any] = {
    "map": lambda app, carts: app.stream(carts)(empty),
    "filter": lambda app, carts: app.stream(carts.filter(total_of), name="filtered")(empty),
    "async": lambda app, carts: app.stream(carts)(empty_async),
    "stateful": lambda app, carts: app.stream(carts)(empty_stateful),
    "fold": lambda app, carts: app.table(carts)(empty_fold),
    "join": lambda app, carts: app.join(carts, carts, within="1s")(empty_join),
    "agg": lambda app, carts: app.table(carts, name="agg", agg=fl.agg(n=fl.sum(total_of))),
    "sink": lambda app, carts: carts,
}


@pytest.mark.thorough
@pytest.mark.parametrize("is_computed", [False, True])
def test_each_branch_gets_the_original_value(is_computed: bool) -> None:
    expected = {"agg": b'{"n":7}', "sink": b'{"items":[7]}'}
    for pair in permutations(BRANCHES, 2):
        app = fl.App("shop")
        carts = app.topic("carts", value=Cart)
        source = app.stream(carts)(same) if is_computed else carts
        for name in pair:
            BRANCHES[name](app, source).to(name)
        with app.test() as t:
            t.send(carts, Cart([7]), key="k")
            for name in pair:
                assert [r.value for r in t.read_raw(name)] == [expected.get(name, b"7")], pair


def test_a_value_with_one_reader_is_not_copied() -> None:
    app = fl.App("shop")
    carts, seen = app.topic("carts", value=Cart), []

    def note(cart: Cart) -> Cart:
        seen.append(cart)
        return cart

    first = app.stream(carts, name="first", to="out")(note)
    app.stream(first, name="second")(note)
    first.count(name="counts")
    with app.test() as t:
        t.send(carts, Cart([]), key="k")
    assert seen[0] is seen[1]


@pytest.mark.parametrize("window", [None, fl.tumbling("1h"), fl.sliding("1h")])
def test_a_reader_of_updates_cannot_change_the_table(window: Any) -> None:
    app = fl.App("shop")
    items = app.topic("items", value=int)

    @app.table(items, window=window, init=lambda: Cart([]))
    def carts(cart: Cart, item: int) -> Cart:
        return Cart([*cart.items, item])

    app.stream(carts, to="out")(empty)
    with app.test() as t:
        for item in 1, 2:
            t.send(items, item, key="k")
        assert [record.value for record in t.read_raw("out")] == [b"1", b"3"]


def returning(item: int, items: fl.State[list[int]]) -> Cart:
    items.value = items.value or []
    items.value.append(item)
    return Cart(items.value)


def yielding(item: int, items: fl.State[list[int]]) -> Iterator[fl.Rec[str, Cart]]:
    yield fl.rec(returning(item, items))


@pytest.mark.parametrize("step", [returning, yielding])
def test_later_records_of_a_batch_do_not_change_a_result_made_of_state(step: Any) -> None:
    app = fl.App("shop")
    app.stream(app.topic("items", value=int), to="out")(step)
    with closing(Sandbox(app.topology(), partitions=1, now_ms=0)) as sandbox:
        sandbox.start()
        for item in b"1", b"2":
            sandbox.write("items", (b"k", item, 0, None, None))
        [task] = sandbox.running().values()
        sandbox.process(task, limit=2)
        sandbox.commit()
        [out] = sandbox.topic("out")
    assert [message.value() for message in out] == [b'{"items":[1]}', b'{"items":[1,2]}']
