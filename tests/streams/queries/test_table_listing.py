"""Which tables of another version fit a client's code."""

from dataclasses import dataclass, field
from datetime import datetime
from decimal import Decimal
from enum import Enum
from typing import NamedTuple

import msgspec
import pydantic
import pytest

import flowlog as fl
from flowlog.streams.queries.table_listing import ListedTable, TableListing
from flowlog.streams.runtime.serving.table_routes import _types_of


class Plan(Enum):
    FREE = "free"


class LaterPlan(Enum):
    FREE = "free"
    PAID = "paid"


class Place(NamedTuple):
    city: str
    floor: int


class OtherPlace(NamedTuple):
    city: str


@dataclass
class User:
    name: str
    plan: Plan


@dataclass
class LaterUser:
    name: str
    plan: LaterPlan
    tags: list[str] = field(default_factory=list)


@dataclass
class AgedUser:
    name: str
    plan: Plan
    age: int


@dataclass
class RenamedUser:
    plan: Plan
    login: str = ""


class Account(pydantic.BaseModel):
    owner: User | None = None
    balance: Decimal = pydantic.Field(alias="Balance")
    places: dict[str, Place] = {}
    opened: datetime


class Login(msgspec.Struct, tag=True):
    user: str


class Logout(msgspec.Struct, tag=True):
    user: str


def table(value, key=str):
    return fl.App("shop").table("rows", key=key, value=value)


def users():
    return fl.App("shop").topic("users", value=AgedUser)


def misfit(live, own):
    node = live._as_node()
    kind = "key-value" if node.window is None else "window"
    names = node.name, kind, node.state_key_serde.name, node.result_serde.name
    sent = msgspec.json.encode(ListedTable(*names, **_types_of(node)))
    return TableListing((msgspec.json.decode(sent, type=ListedTable),), {}).misfit(own._as_node())


@pytest.mark.parametrize(
    "declare",
    [
        *(
            lambda value=value: table(value)
            for value in (int, float, str, bytes, dict, list[Place], User, Account, Login | Logout)
        ),
        *(lambda key=key: table(int, key) for key in (int, bytes, Place, tuple[str, int], Plan)),
        lambda: table(fl.msgpack(User)),
        lambda: table(fl.int64, fl.int32),
        lambda: users().count(name="rows", window=fl.session("1m")),
        lambda: users().count(name="rows", window=fl.tumbling("1m")).to_table(name="flat"),
    ],
)
def test_a_table_fits_its_own_code(declare):
    assert misfit(declare(), declare()) == ""


@pytest.mark.parametrize(
    ("live", "own"),
    [(LaterUser, User), (User, LaterUser), (AgedUser, User), (int, float), (User, dict)],
)
def test_other_types_fit_if_they_read_the_rows(live, own):
    assert misfit(table(live), table(own)) == ""


@pytest.mark.parametrize(
    ("live", "own", "reason"),
    [
        ([User], [AgedUser], "field age is new and has no default"),
        ([User], [RenamedUser], "field name was replaced by login"),
        ([int], [str], "values changed"),
        ([int], [User], "type changed"),
        ([User], [fl.msgpack(User)], "values changed"),
        ([fl.int64], [int], "values changed"),
        ([int, str], [int, int], "keys changed"),
        ([int, str], [int, Place], "keys changed"),
        ([int, Place], [int, OtherPlace], "keys changed"),
    ],
)
def test_rows_that_would_be_misread_or_not_found_do_not_fit(live, own, reason):
    assert reason in misfit(table(*live), table(*own))


def test_a_table_with_windows_does_not_fit_one_without():
    windowed = users().count(name="rows", window=fl.tumbling("1m"))
    assert "windows" in misfit(windowed, users().count(name="rows"))
