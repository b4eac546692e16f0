"""An annotation may name something that is defined later, or never.

This module must not import `annotations` from `__future__`, which would make them strings.
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING

import msgspec
import pytest

import flowlog as fl
from flowlog.running.shipping import pack_app, unpack_app
from flowlog.streams.topology.identity.used_code.members import members_of
from flowlog.streams.topology.identity.used_code.objects import field_types
from flowlog.streams.topology.identity.used_code.own_code import OwnCode

if TYPE_CHECKING:
    from collections.abc import Iterable
    from decimal import Decimal

    from _typeshed import Incomplete as Missing


def results(app, value):
    with app.test() as test:
        test.send("in", value, key="a")
        return [record.value for record in test.read("out")]


def test_steps_may_name_a_type_that_only_the_type_checker_knows():
    app = fl.App("shop")

    def double(number: Missing) -> Missing:
        return 2 * number

    def is_even(number: Missing) -> bool:
        return number % 2 == 0

    def first(key: Missing, value: Missing, count: int) -> int:
        return 0

    out = app.topic("out", value=int, partitioner=first)
    app.topic("in", value=int).map(double).filter(is_even).to(out)
    assert results(app, 2) == [4]


def test_a_step_may_name_a_class_that_is_defined_after_it():
    app = fl.App("shop")

    @app.stream(app.topic("in", value=int))
    def wrap(number: int) -> Later:
        return Later(number)

    @dataclass
    class Later:
        number: int

    wrap.to(app.topic("out", value=Later))
    assert results(app, 2) == [Later(2)]


def test_a_context_is_injected_beside_a_forward_reference():
    app = fl.App("shop")

    @app.stream(app.topic("in", value=int))
    def keys(number: Missing, ctx: fl.Ctx) -> str:
        return ctx.key

    keys.to(app.topic("out", value=str))
    assert results(app, 2) == ["a"]


def test_a_fold_may_name_a_type_that_only_the_type_checker_knows():
    app = fl.App("shop")

    @app.table(app.topic("in", value=int))
    def totals(total: int, number: Missing) -> int:
        return total + number

    with app.test() as test:
        test.send("in", 2, key="a")
        assert test.table(totals).get("a") == 2


@pytest.mark.parametrize("kind", ["dataclass", "struct"])
def test_a_record_may_name_its_own_class(kind):
    @dataclass
    class Plain:
        at: int
        parent: Plain | None = None

    class Packed(msgspec.Struct):
        at: int
        parent: Packed | None = None

    node = Plain if kind == "dataclass" else Packed
    app = fl.App("shop")
    source = app.topic("in", value=node, ts="at")
    source.map(lambda one: node(one.at, one)).to(app.topic("out", value=node))
    assert results(app, node(5)) == [node(5, node(5))]


def test_an_app_with_forward_references_can_be_sent_to_workers():
    app = fl.App("shop")

    def double(number: Missing) -> int:
        return 2 * number

    app.topic("in", value=int).map(double).to(app.topic("out", value=int))
    assert results(unpack_app(pack_app(app)), 2) == [4]


def test_a_lazy_annotation_gets_its_import_for_type_checkers():
    @dataclass
    class Row:
        price: Decimal

    app = fl.App("shop")

    @app.stream(app.topic("in", value=int), to="out")
    def rows(number: Missing | None) -> Iterable[Row]:
        return [Row(number or 0)] * 2

    assert repr(results(app, None)[1].price) == "Decimal('0')"


def test_the_search_for_used_code_sees_the_fields_beside_an_undefined_name():
    class Price: ...

    class Offer:
        price: Price
        extras: list[Missing]

    assert field_types(Offer) == {"price": Price, "extras": "list[Missing]"}


def test_the_annotations_of_a_class_without_source_are_not_one_of_its_methods():
    class Offer:
        cents: int

        def net(self): ...

    assert [member.name for member in members_of([], Offer, OwnCode([]))] == ["net"]
