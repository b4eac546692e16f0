"""The apps of `everyday`. Each adds up the cents of orders, and differs from a plain app in one choice."""

import enum
import pickle
import threading
import time
from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from functools import partial
from typing import Annotated, Any, Final, Literal, NamedTuple, NewType
from zoneinfo import ZoneInfo

import msgspec
import numpy as np
import pydantic
from pydantic.alias_generators import to_camel

import flowlog as fl

ITEM_COUNT: Final = 100
NOON: Final = datetime(2026, 1, 1, 12, tzinfo=UTC)


@dataclass
class Order:
    number: int
    customer: str
    shop: str
    cents: int
    quantity: int
    weight: float
    is_gift: bool
    note: str


class Answers:
    """The totals that an app has reported, and its CPU time from the first order to the last total."""

    def __init__(self, expected_cents: int) -> None:
        self.totals: dict[str, int] = {}
        self.are_complete = threading.Event()
        self.cpu_s = 0.0
        self._missing_cents = expected_cents
        self._started_s = 0.0

    def start(self) -> None:
        self._started_s = self._started_s or time.process_time()

    def report(self, key: str, total: int) -> None:
        self._missing_cents -= total - self.totals.get(key, 0)
        self.totals[key] = total
        if self._missing_cents <= 0 and not self.are_complete.is_set():
            self.cpu_s = time.process_time() - self._started_s
            self.are_complete.set()


class Case(NamedTuple):
    """One app. `build` adds its steps, and `base` names the case that it is compared with."""

    build: Callable[[fl.App, Any, Answers], None]
    base: str
    on_error: Any = "stop"
    key_field: str = "customer"
    key_count: int = 500


# Types of values


class Status(enum.Enum):
    PAID = "paid"


class Card(msgspec.Struct, tag=True):
    digits: str


class Cash(msgspec.Struct, tag=True):
    change: int


@dataclass
class Item:
    shop: str
    cents: int


def _fields(detail_type: Any) -> list[tuple[str, Any]]:
    return [*list(Order.__annotations__.items())[:-1], ("detail", detail_type)]


def _dataclass(detail_type: Any, **options: Any) -> type:
    return make_dataclass("Sale", _fields(detail_type), **options)


def _model(detail_type: Any, **config: Any) -> type:
    fields: dict[str, Any] = {name: (kind, ...) for name, kind in _fields(detail_type)}
    return pydantic.create_model("Sale", __config__=pydantic.ConfigDict(**config), **fields)


_LOCAL_NOON: Final = NOON.astimezone(ZoneInfo("Europe/Berlin"))
VALUES: Final[dict[str, tuple[type, Any]]] = {
    "dataclass": (_dataclass(str), "paid"),
    "Literal": (_dataclass(Literal["open", "paid"]), "paid"),
    "Enum": (_dataclass(Status), Status.PAID),
    "NewType": (_dataclass(NewType("Code", str)), "paid"),
    "Decimal": (_dataclass(Decimal), Decimal("19.99")),
    "time at +01:00": (_dataclass(datetime), NOON.astimezone(timezone(timedelta(hours=1)))),
    "time with ZoneInfo": (_dataclass(datetime), _LOCAL_NOON),
    "Annotated with a limit": (_dataclass(Annotated[int, msgspec.Meta(ge=0)]), 1),
    "union of classes": (_dataclass(Card | Cash), Card("1234")),
    "tuple of dataclasses": (_dataclass(tuple[Item, ...]), (Item("a", 1), Item("b", 2))),
    "`__post_init__`": (_dataclass(str, namespace={"__post_init__": lambda _: None}), "paid"),
    "NumPy array": (_dataclass(np.ndarray), np.ones(16, np.float32)),
    "pydantic": (_model(str | None), None),
    "pydantic with aliases, a limit and Decimal": (
        _model(
            Annotated[Decimal, pydantic.Field(gt=0)],
            alias_generator=to_camel,
            populate_by_name=True,
        ),
        Decimal("19.99"),
    ),
    "pydantic with a validator": (_model(Annotated[str, pydantic.AfterValidator(str.lower)]), "a"),
    "pydantic with ZoneInfo": (_model(datetime), _LOCAL_NOON),
}
"""The class of a sale, and the value of its eighth field."""


def _sales(value_name: str, app: fl.App, orders: Any, answers: Answers) -> Any:
    sale_class, detail = VALUES[value_name]

    @app.stream(orders)
    def sales(order: Order) -> sale_class:
        if order.number == 0:
            answers.start()
        return sale_class(
            number=order.number,
            customer=order.customer,
            shop=order.shop,
            cents=order.cents,
            quantity=order.quantity,
            weight=order.weight,
            is_gift=order.is_gift,
            detail=detail,
        )

    return sales


def _add_up(app: fl.App, sales: Any, answers: Answers, **options: Any) -> None:
    @app.table(sales, **options)
    def totals(total: int, sale: Any) -> int:
        return total + sale.cents

    @app.stream(totals)
    def report(total: int, ctx: fl.Ctx) -> None:
        answers.report(ctx.key, total)


def fold_by_shop(value_name: str, app: fl.App, orders: Any, answers: Answers) -> None:
    """A map, then a fold by another key."""
    _add_up(app, _sales(value_name, app, orders, answers), answers, by="shop")


def join_with_orders(value_name: str, app: fl.App, orders: Any, answers: Answers) -> None:
    """A join of two streams, in which each sale meets its own order."""

    @app.join(_sales(value_name, app, orders, answers), orders, within="1ms", grace="1h")
    def items(sale: Any, order: Order) -> Item:
        return Item(order.shop, sale.cents)

    _add_up(app, items, answers)


# Types of states. Each has 100 items from the start, and an order replaces one.


@dataclass
class Ints:
    total: int = 0
    items: list[int] = field(default_factory=lambda: [1000] * ITEM_COUNT)

    def add(self, shop: str, cents: int) -> None:
        self.total += cents
        self.items[cents % ITEM_COUNT] = cents


@dataclass
class Items:
    total: int = 0
    items: list[Item] = field(default_factory=lambda: [Item("shop", 1000)] * ITEM_COUNT)

    def add(self, shop: str, cents: int) -> None:
        self.total += cents
        self.items[cents % ITEM_COUNT] = Item(shop, cents)


class IntsModel(pydantic.BaseModel):
    total: int = 0
    items: list[int] = pydantic.Field(default_factory=lambda: [1000] * ITEM_COUNT)

    add = Ints.add


@dataclass
class IntsDeque(Ints):
    items: deque[int] = field(default_factory=lambda: deque([1000] * ITEM_COUNT, ITEM_COUNT))


@dataclass
class IntsCounter(Ints):
    items: Counter[int] = field(default_factory=lambda: Counter(range(ITEM_COUNT)))


@dataclass
class IntsArray(Ints):
    items: np.ndarray = field(default_factory=lambda: np.zeros(ITEM_COUNT, np.int32))


def fold(state_class: Any, app: fl.App, orders: Any, answers: Answers, **options: Any) -> None:
    """A fold by the records' own key. With `window=`, each window has all orders of its key."""

    @app.table(orders, **options)
    def states(state: state_class, order: Order) -> state_class:
        if order.number == 0:
            answers.start()
        state.add(order.shop, order.cents)
        return state

    if hasattr(options.get("window"), "gap_ms"):

        @states.merge
        def merge(earlier: state_class, later: state_class) -> state_class:
            raise AssertionError("orders that come in order never join two sessions")

    @app.stream(states)
    def report(state: state_class, ctx: fl.Ctx) -> None:
        answers.report(ctx.key.key if "window" in options else ctx.key, state.total)


def step(state_type: Any, make: Any, app: fl.App, orders: Any, answers: Answers) -> None:
    """A step with `fl.State`."""

    @app.stream(orders)
    def totals(order: Order, state: fl.State[state_type]) -> int:
        if order.number == 0:
            answers.start()
        if state.value is None:
            state.value = make()
        state.value.add(order.shop, order.cents)
        return state.value.total

    @app.stream(totals.to_table(name="latest"))
    def report(total: int, ctx: fl.Ctx) -> None:
        answers.report(ctx.key, total)


def _cases() -> dict[str, Case]:
    cases = {}
    for name in VALUES:
        cases[f"by: {name}"] = Case(partial(fold_by_shop, name), "by: dataclass", key_field="shop")
    for name in "dataclass", "pydantic":
        cases[f"join: {name}"] = Case(partial(join_with_orders, name), "join: dataclass")
    plain = "fold: 100 ints"
    pickled = fl.serde(Items, encode=pickle.dumps, decode=pickle.loads)
    with_state = {
        plain: partial(fold, Ints),
        "fold: 100 dataclasses": partial(fold, Items),
        "fold: 100 ints in pydantic": partial(fold, IntsModel),
        "fold: deque": partial(fold, IntsDeque),
        "fold: Counter": partial(fold, IntsCounter),
        "fold: NumPy array": partial(fold, IntsArray),
        "fold: ttl": partial(fold, Ints, ttl="1d"),
        "fold: many keys": partial(fold, Ints),
        "window: tumbling": partial(fold, Ints, window=fl.tumbling("1h")),
        "window: hopping": partial(fold, Ints, window=fl.hopping("2h", every="1h")),
        "window: session": partial(fold, Ints, window=fl.session("1h")),
        "fl.State: 100 ints": partial(step, Ints, Ints),
        "fl.State: own serde": partial(step, pickled, Items),
    }
    for name, build in with_state.items():
        case = Case(build, plain, key_count=5_000 if name == "fold: many keys" else 500)
        cases[name] = case
        cases[f"{name}, dead letters"] = case._replace(base=name, on_error=fl.dlq())
    return cases


CASES: Final = _cases()
