"""Compares the native JSON of random dataclasses with msgspec's. `fuzz.py` runs it."""

import enum
import json
from contextlib import suppress
from dataclasses import MISSING, field, fields, is_dataclass, make_dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from math import inf, nan
from random import Random
from typing import Annotated, Literal, get_args
from unittest.mock import patch
from zoneinfo import ZoneInfo

import msgspec

from flowlog.streams.serdes import dataclass_json
from flowlog.streams.serdes.round_trip import with_round_trips
from flowlog.streams.serdes.stand_ins import StandIn, partial_decoder, whole_value
from flowlog.streams.serdes.typed_json import json_serde
from tests.records.fuzz_values import JSON_CELLS, damaged

Colour = enum.Enum("Colour", {"RED": "x", "BLUE": "7"})
TEXTS = ["", "null", "é€😀", '"', "\\", "\n", "\x1f", "\x7f", "a,b}", "\ud800"]
VALUES = {
    int: [0, -1, 99, 100, 10**18 - 1, -(2**63), 2**63, 2**70],
    float: [0.0, -0.0, 0.1, -123456.789, 0.30000000000000004, 1e22, 5, nan, -inf],
    str: [
        "x" * size + text + "y" * rest for text in TEXTS for size in (0, 9, 31) for rest in (0, 8)
    ],
    bool: [True, False],
    int | str | None: [1, "1", None],
    int | float: [1, 1.0],
    float | None: [None, 2.5, nan],
    bytes: [b"", b"A"],
    Decimal: [Decimal("1.50")],
    date: [date(2026, 1, 2)],
    datetime: [datetime(2026, 1, 2, tzinfo=one) for one in (None, UTC, ZoneInfo("Asia/Tokyo"))],
    Colour: list(Colour),
    # The oldest msgspec takes no Literal with both text and numbers.
    Literal["x", "7"]: ["x", "7"],
    Literal[7, 8]: [7, 8],
    Annotated[int, msgspec.Meta(ge=1)]: [0, 7],
    list[float | None]: [[], [1.5, None], [nan], (1.0,)],
    dict[str, list[str]]: [{}, {"]": ["}", '\\"']}],
}
ODD = [msgspec.UNSET, *(one for values in VALUES.values() for one in values[:9])]
NAMES = ["a", "b", "price", "prices", "date_time", "date_type", "a_name_of_more_than_sixteen"]


def some_class(random: Random, depth: int = 0) -> type:
    made = []
    for name in random.sample(NAMES, random.randint(1, 4)):
        kind, default = random.choice([int, str, random.choice(list(VALUES))]), field()
        if depth < 2 and random.random() < 0.15:
            kind = random.choice([inner := some_class(random, depth + 1), inner | None])
        elif random.random() < 0.3:
            first = VALUES[kind][0]
            default = field(default=first) if first.__hash__ else field(default_factory=type(first))
        made.append((name, kind, default))
    options = {name: random.random() < 0.3 for name in ("frozen", "slots")}
    return make_dataclass("Made", made, kw_only=True, **options)


def some_value(kind, random: Random):
    if random.random() < 0.03:
        return random.choice(ODD)
    if kind is float and random.randrange(2):
        return round(random.uniform(-1e4, 1e4), random.randrange(14))
    if kind in VALUES:
        return random.choice(VALUES[kind])
    if not is_dataclass(kind):
        return random.choice([None, some_value(get_args(kind)[0], random)])
    value = kind(**{one.name: some_value(one.type, random) for one in fields(kind)})
    if random.random() < 0.05 and hasattr(value, "__dict__"):
        vars(value)["undeclared"] = 1
    return value


def respelled(encoded: bytes, random: Random) -> bytes:
    """With fields that are missing, repeated, unknown, wrong or in another order."""
    pairs = []
    with suppress(ValueError, AttributeError):
        pairs = [(name, json.dumps(one)) for name, one in json.loads(encoded).items()]
    pairs += [(random.choice([*NAMES, r"\u0061"]), random.choice(JSON_CELLS))] * random.randrange(2)
    random.shuffle(pairs)
    comma, colon = random.choice([(",", ":"), (", ", ": "), (" , ", ":\n"), (",", " :")])
    parts = (f'"{name}"{colon}{cell}' for name, cell in pairs if random.random() < 0.9)
    return f"{{{comma.join(parts)}}}".encode()


def outcome(function, argument):
    try:
        found = function(argument)
    except Exception as error:
        return type(error), str(error)
    return found if type(found) is bytes else repr((found, getattr(found, "__dict__", MISSING)))


def serdes_of(kind: type) -> list:
    serde = json_serde(kind)
    checked = (with_round_trips(serde, "value", "step", keeps_shapes=one) for one in (False, True))
    return [serde, *checked]


def fuzz_dataclasses(codec, *, seed: int, rounds: int) -> int:
    """A round is one class. Returns how many values surely took the native way."""
    random, native_count = Random(seed), 0
    for _ in range(rounds):
        kind = some_class(random)
        used = {one.name for one in fields(kind) if random.randrange(2)}
        with patch.object(dataclass_json, "codec", None):
            plains = serdes_of(kind)
        with patch.object(dataclass_json, "codec", codec):
            natives = [(one, partial_decoder(one, used)) for one in serdes_of(kind)]
            assert all(dataclass_json.is_native(one.encode) for one, _ in natives)
        for plain, (native, partial) in list(zip(plains, natives, strict=True)) * 8:
            value = some_value(kind, random)
            encoded = outcome(plain.encode, value)
            assert outcome(native.encode, value) == encoded, value
            encoded = encoded if type(encoded) is bytes else b"{}"
            other = respelled(encoded, random)
            for data in encoded, other, damaged(encoded, random), damaged(other, random):
                expected = outcome(plain.decode, data)
                assert outcome(native.decode, data) == expected, (data, fields(kind))
                if type(expected) is tuple:
                    assert outcome(partial, data) == expected, data
                else:
                    whole, decoded = whole_value(partial(data)), plain.decode(data)
                    assert repr(whole) == repr(decoded), data
                    assert outcome(native.encode, whole) == outcome(plain.encode, decoded), data
                    native_count += isinstance(partial(data), StandIn)
    return native_count
