"""Whatever a quick check accepts comes back exactly: random types, with fitting and wrong values."""

import dataclasses
import enum
from collections import Counter, defaultdict, deque
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from math import inf, nan
from random import Random
from typing import Annotated, Any, Literal, NewType
from zoneinfo import ZoneInfo

import msgspec
import numpy as np
import pydantic
import pytest

from flowlog.streams.serdes import round_trip
from flowlog.streams.serdes.exact import proof_for, proof_with_shapes
from flowlog.streams.serdes.round_trip import NotStorableError, with_round_trips
from flowlog.streams.serdes.typed_json import json_serde

BERLIN = ZoneInfo("Europe/Berlin")
NOON = datetime(2026, 1, 1, 12)


class Status(enum.StrEnum):
    PAID = "paid"


class Card(msgspec.Struct, tag=True):
    digits: str


class GiftCard(Card):
    pass


class Cash(msgspec.Struct, tag=True):
    change: int


TIMES = [
    NOON.replace(tzinfo=timezone(timedelta(hours=1))),
    NOON,
    NOON.replace(tzinfo=UTC),
    NOON.replace(tzinfo=BERLIN),
    NOON.replace(tzinfo=timezone(timedelta(seconds=-90))),
    datetime(1850, 1, 1, tzinfo=BERLIN),  # Its offset has seconds.
    datetime(2026, 3, 29, 2, 30, tzinfo=BERLIN),  # The clocks skip it.
    datetime(2026, 10, 25, 2, 30, tzinfo=BERLIN),
    datetime(2026, 10, 25, 2, 30, tzinfo=BERLIN, fold=1),
    datetime.max.replace(tzinfo=ZoneInfo("America/New_York")),
]
COMMON_LEAVES = [
    (int, [1, 0, -(10**30)]),
    (float, [1.0, -0.0, nan, inf]),
    (str | None, ["paid", None, "null"]),
    (bytes, [b"a"]),
    (Decimal, [Decimal("1.10"), Decimal("1E+30"), Decimal("NaN")]),
    (date, [NOON.date()]),
    (datetime, TIMES),
    (datetime | None, [*TIMES, None]),
    (Status, [Status.PAID, "paid"]),
    (Literal["paid", 1, None], ["paid", 1, None, "open", True, 1.0, Status.PAID]),
    (NewType("Code", str), ["a"]),
    (Annotated[int, "a note"], [1]),
    (Any, [1, [1], {"a": None}, (1,), {1: 2}]),
]
"""Types, each with values at its edges. The first value fits."""
LEAVES = [
    *COMMON_LEAVES,
    (Annotated[float, msgspec.Meta(gt=0)], [1.0, 0.0, nan]),
    (Annotated[str, msgspec.Meta(max_length=2)], ["ab", "abc"]),
    (Annotated[datetime, msgspec.Meta(tz=True)], TIMES),
    (Card | Cash | int, [Card("1"), Cash(1), 1, Cash("1"), GiftCard("1")]),
    (Counter[str], [Counter("aab"), Counter(a=0.5), Counter([1]), {"a": 1}]),
    (defaultdict[int, int], [defaultdict(int, {1: 2}), defaultdict(lambda: 5)]),
    (np.ndarray, [np.ones((2, 3), np.int8).T, np.zeros((0, 2)), np.array(nan), np.array([None])]),
]
MODEL_LEAVES = [
    *COMMON_LEAVES,
    (Annotated[int, pydantic.Field(gt=0)], [1, 0]),
    (Annotated[Decimal, pydantic.Field(max_digits=2)], [Decimal("1.5"), Decimal("1.55")]),
    (Annotated[str, pydantic.AfterValidator(str.lower)], ["a", "A"]),
    (date | str, ["a", "2026-01-01", NOON.date()]),
]
STRAY_VALUES = [value for _, values in COMMON_LEAVES for value in values]


def random_type(random, leaves, depth):
    """A type, and a function that makes values for it. Some of them do not fit."""
    if depth == 0:
        kind, values = random.choice(leaves)
        return kind, lambda: random.choice(values if random.random() < 0.9 else STRAY_VALUES)
    inner, make = random_type(random, leaves, depth - 1)
    box = dataclasses.make_dataclass("Box", [("part", inner)], slots=random.random() < 0.3)
    choices = [
        (list[inner], lambda: [make(), make()]),
        (tuple[inner, ...], lambda: (make(),)),
        (tuple[inner, int], lambda: (make(), 1)),
        (dict[str, inner], lambda: {random.choice(["a", "b", 1]): make()}),
        (deque[inner], lambda: deque([make()], random.choice([None, 3]))),
        (box, lambda: box(make())),
    ]
    if leaves is LEAVES:
        struct = msgspec.defstruct("Box", [("part", inner)])
        choices.append((struct, lambda: struct(make())))
    return random.choice(choices)


def in_full(value):
    """All that a program can see of a value, as something to compare."""
    if isinstance(value, datetime):
        return value.isoformat(), getattr(value.tzinfo, "key", None)
    if isinstance(value, np.ndarray):
        return value.dtype, value.shape, value.tobytes()
    if isinstance(value, list | tuple | deque):
        return type(value), getattr(value, "maxlen", None), list(map(in_full, value))
    if isinstance(value, dict):
        return type(value), getattr(value, "default_factory", None), in_full(list(value.items()))
    return type(value), in_full(value.part) if hasattr(value, "part") else repr(value)


def stored_or_none(serde, value):
    try:
        return serde.encode(value)
    except NotStorableError:
        return None


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("keeps_shapes", [False, True], ids=["in flight", "in a store"])
def test_whatever_a_proof_accepts_comes_back_exactly(seed, keeps_shapes):
    random = Random(seed)
    proven_count = 0
    for _ in range(100):
        kind, make = random_type(random, LEAVES, random.randrange(4))
        serde = with_round_trips(json_serde(kind), "value", "step", keeps_shapes=keeps_shapes)
        is_exact = proof_for(kind, in_json=True)
        shaped = proof_with_shapes(kind)
        for value in [make() for _ in range(15)]:
            is_proven = is_exact(value) or (shaped is not None and shaped.holds(value))
            if is_proven and (stored := stored_or_none(serde, value)):
                assert in_full(serde.decode(stored)) == in_full(value), kind
                proven_count += 1
    assert proven_count > 400


@pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("what", ["value", "state"])
def test_a_model_has_the_same_bytes_and_refusals_without_the_quick_check(seed, what, monkeypatch):
    random = Random(seed)
    for _ in range(40):
        kind, make = random_type(random, MODEL_LEAVES, random.randrange(3))
        model = pydantic.create_model("Model", part=(kind, pydantic.Field(alias="Part")))
        serde = with_round_trips(json_serde(model), what, "step", keeps_shapes=what == "state")
        values = [model.model_construct(part=make()) for _ in range(15)]
        quickly = [stored_or_none(serde, value) for value in values]
        with monkeypatch.context() as patch:
            patch.setattr(round_trip, "is_unchanged", lambda *_: False)
            assert quickly == [stored_or_none(serde, value) for value in values], kind


@pytest.mark.parametrize(("kind", "values"), LEAVES)
def test_an_everyday_value_is_proven(kind, values):
    assert proof_for(kind, in_json=True)(values[0])


def test_a_union_with_any_proves_no_class():
    assert not proof_for(Card | Any, in_json=True)(Card("1"))


def test_a_zone_is_stored_as_earlier_releases_did():
    box = dataclasses.make_dataclass("Box", [("at", datetime)])
    serde = with_round_trips(json_serde(box), "state", "step", keeps_shapes=True)
    shape = b"\x92\xa0\x91\x92\xa2at\x92\xadEurope/Berlin\x90"
    assert serde.encode(box(TIMES[3])) == b'{"at":"2026-01-01T12:00:00+01:00"}\0' + shape
