"""A key whose JSON left out a default keeps its bytes, and the worker reports it."""

from collections import Counter
from dataclasses import dataclass, field
from typing import Generic, NamedTuple, NewType, TypedDict, TypeVar

import attrs
import msgspec
import pytest

import flowlog as fl
from flowlog.streams.losses import noted_losses
from flowlog.streams.serdes import key_fields
from flowlog.streams.serdes.resolve import key_serde_for, serde_for

T = TypeVar("T")
SHORT, WHOLE = b'{"city":"Bern"}', b'{"city":"Bern","country":"CH"}'


@pytest.fixture(autouse=True)
def _counts_from_zero(monkeypatch):
    monkeypatch.setattr("flowlog.streams.losses._counts", Counter())


@dataclass(frozen=True)
class Place:
    city: str
    country: str = "CH"


@dataclass(frozen=True)
class City:
    city: str


@dataclass(frozen=True, slots=True)
class Trip:
    to: Place


@dataclass(frozen=True)
class Route:
    to: Place
    legs: int = 1


class Pair(NamedTuple):
    to: Place


class Ticket(msgspec.Struct, frozen=True):
    to: Place


@dataclass(frozen=True)
class Boxed(Generic[T]):
    to: T


@dataclass(frozen=True)
class Point:
    x: float
    y: float = 0.0


@dataclass(frozen=True)
class Tagged:
    city: str
    kind: str = field(default="town", init=False)


@attrs.frozen(slots=False)
class Seat:
    row: int
    number: int


class WithDict:
    pass


@dataclass(frozen=True, slots=True)
class Mixed(WithDict):
    to: Place


BERN = Place("Bern")
PlaceId = NewType("PlaceId", Place)
KEYS = {
    "plain": (Place, SHORT, BERN),
    "new type": (PlaceId, SHORT, BERN),
    "optional": (Place | None, SHORT, BERN),
    "in slots": (Trip, b'{"to":%b}' % SHORT, Trip(BERN)),
    "in slots beside a dict": (Mixed, b'{"to":%b}' % SHORT, Mixed(BERN)),
    "nested": (Route, b'{"to":%b}' % SHORT, Route(BERN)),
    "in a tuple": (tuple[int, Place], b"[1,%b]" % SHORT, (1, BERN)),
    "in a list": (list[Place | None], b"[%b]" % SHORT, [BERN]),
    "in a dict": (dict[str, Place], b'{"a":%b}' % SHORT, {"a": BERN}),
    "in a named tuple": (Pair, b"[%b]" % SHORT, Pair(BERN)),
    "in a struct": (Ticket, b'{"to":%b}' % SHORT, Ticket(BERN)),
    "in a generic class": (Boxed[Place], b'{"to":%b}' % SHORT, Boxed(BERN)),
    "with floats": (Point, b'{"x":1.0}', Point(1.0)),
    "not in the constructor": (Tagged, b'{"city":"Bern","kind":"town"}', Tagged("Bern")),
    "attrs in another order": (Seat, b'{"number":2,"row":1}', Seat(1, 2)),
}


def levels(caplog):
    return [one.levelname for one in caplog.records if one.name == "flowlog.streams.keys"]


@pytest.mark.parametrize("case", KEYS)
def test_one_spelling_gives_a_warning_and_two_give_a_loss(case, caplog):
    key_type, data, constructed = KEYS[case]
    serde, read = key_serde_for(key_type), serde_for(key_type).decode(data)
    assert serde.encode(constructed) == msgspec.json.encode(constructed)
    assert not levels(caplog)
    assert serde.encode(read) == serde.encode(read) == data
    assert (levels(caplog), noted_losses()["keys"]) == (["WARNING"], 0)
    assert serde.encode(constructed) == serde.encode(constructed) != data
    assert (levels(caplog), noted_losses()["keys"]) == (["WARNING", "ERROR"], 1)


def test_different_keys_may_have_different_spellings():
    serde = key_serde_for(Place)
    serde.encode(serde.decode(SHORT))
    serde.encode(Place("Basel"))
    serde.encode(Place("Bern", "US"))
    assert not noted_losses()["keys"]


@pytest.mark.parametrize("key_type", [str, int, tuple[str, int], City, Boxed[City]])
def test_other_keys_get_no_extra_work(key_type):
    assert key_fields.with_field_check(key_type, repr) is repr


@pytest.mark.parametrize(("has_slots", "counts", "losses"), [(False, [1, 1], 1), (True, [2], 0)])
def test_slots_give_equal_keys_one_row(has_slots, counts, losses):
    @dataclass(frozen=True, slots=has_slots)
    class Town:
        city: str
        country: str = "CH"

    @dataclass
    class Visit:
        to: Town

    def destination(visit: Visit) -> Town:
        return visit.to

    app = fl.App("travel")
    visits = app.topic("visits", value=Visit).by(destination, name="keyed").count(name="counts")
    with app.test(partitions=3) as t:
        for place in SHORT, WHOLE:
            t.send_raw("visits", b'{"to":%b}' % place, key=b"1")
        assert [count for _, count in t.table(visits).items()] == counts
    assert noted_losses()["keys"] == losses


class Sparse(msgspec.Struct, frozen=True, omit_defaults=True):
    city: str
    country: str = "CH"


class Entries(TypedDict):
    a: int
    b: int


AB, BA = {"a": 1, "b": 2}, {"b": 2, "a": 1}


@pytest.mark.parametrize(
    ("key_type", "first", "equal"),
    [
        (dict, AB, BA),
        (dict[str, int], AB, BA),
        (Entries, AB, BA),
        (tuple[int, dict[str, int]], (1, AB), (1, BA)),
        (Sparse, Sparse("Bern"), msgspec.json.decode(WHOLE, type=Sparse)),
    ],
)
def test_a_dict_or_a_sparse_struct_in_two_forms_gives_a_loss(key_type, first, equal, caplog):
    serde = key_serde_for(key_type)
    assert serde.encode(first) == serde.encode(first) == msgspec.json.encode(first)
    assert not levels(caplog)
    assert serde.encode(equal) == serde.encode(equal) != serde.encode(first)
    assert (levels(caplog), noted_losses()["keys"]) == (["ERROR"], 1)


def test_dicts_that_differ_may_have_any_order():
    serde = key_serde_for(dict)
    for key in AB, {"b": 1, "a": 2}, {"b": 2, "a": 1.0}, {"a": [1, 2]}, {"a": [2, 1]}:
        serde.encode(key)
    assert not noted_losses()["keys"]
