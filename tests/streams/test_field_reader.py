"""The reader of fields gives what the serde gives, or declines."""

import enum
from dataclasses import dataclass, field, make_dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from random import Random
from typing import Annotated, Any, Literal, TypedDict
from uuid import UUID

import msgspec
import pytest

from flowlog.records import native
from flowlog.streams.serdes.field_reader import field_reader
from flowlog.streams.serdes.resolve import serde_for
from tests.records.fuzz_values import JSON_CELLS, damaged

pytestmark = pytest.mark.skipif(native.codec is None, reason=native.why_missing)


class Color(enum.Enum):
    RED = "x"


class Inner(msgspec.Struct, tag=True, forbid_unknown_fields=True, rename="upper"):
    a: int = 3


class Loose(TypedDict, total=False):
    a: int


SCALARS = [
    *(bool, int, float, str, bytes, date, datetime, time, timedelta, Decimal, UUID, Color),
    *(Literal["x", 7], Annotated[int, msgspec.Meta(gt=0)], Annotated[str, msgspec.Meta(max_length=1)]),
    Annotated[datetime, msgspec.Meta(tz=True)],
]  # fmt: skip
OTHERS = [Any, dict, list[int], list[date], dict[str, float], dict[str, Color], Inner, Loose]


@pytest.mark.parametrize("hint", SCALARS + OTHERS, ids=str)
def test_it_agrees_with_the_serde_on_used_and_unused_fields(hint):
    random, read_count = Random(0), 0
    cells = [*JSON_CELLS, '{"type":"Inner","A":1}', '{"type":"Inner","B":1}', '{"type":"x"}']
    values = [
        f'{{"n":1, "{random.choice(["é", chr(92) + "u00e9"])}":{one}}}'.encode() for one in cells
    ]
    values += [b'{"n":1}', b"null", *(damaged(one, random) for one in values * 3)]
    for own in (hint,), (hint | None, field(default=None)), (hint, field(default=5)):
        serde = serde_for(make_dataclass("Event", [("n", int), ("é", *own)]))
        for names in ["n"], ["é", "n"] if hint in SCALARS else []:
            reader = field_reader(serde, [(name,) for name in names])
            for value in values:
                if (found := reader.lists([None, value])) is not None:
                    event = serde.decode(value)
                    assert repr(found) == repr([[None, getattr(event, n)] for n in names]), value
                    read_count += b"null" not in value and value != b'{"n":1}'
    assert read_count >= 6


def test_a_path_leads_through_optional_records():
    reader = field_reader(serde_for(make_dataclass("Event", [("x", Inner | None)])), [("x", "a")])
    values = [b'{"x":null}', b'{"x":{"type":"Inner","A":7}}']
    assert reader.lists(values) == [[None, 7]]
    [column] = reader.columns(values)
    assert (column.validity, list(memoryview(column.cells).cast("q"))) == (b"\2", [0, 7])


@dataclass
class Checked:
    def __post_init__(self):
        raise ValueError


@dataclass
class Tree:
    children: "list[Tree]"


@pytest.mark.parametrize(
    "hint", [Checked, Tree, int | str, dict[int, int], Annotated[list, msgspec.Meta(max_length=0)]]
)
def test_a_class_that_it_cannot_check_has_no_reader(hint):
    serde = serde_for(make_dataclass("Event", [("n", int), ("x", hint)]))
    assert field_reader(serde, [("n",)]) is None
