"""Copies of values."""

from collections import deque
from dataclasses import make_dataclass
from typing import Any

import msgspec
import pytest

from flowlog.streams.serdes.copying import copy_value


@pytest.mark.parametrize(
    "wrap",
    [
        lambda items: {"a": (1, [items], {2})},
        lambda items: deque([items]),
        make_dataclass("Frozen", ["items"], frozen=True),
        make_dataclass("Slots", ["items"], slots=True),
        msgspec.defstruct("Struct", ["items"], frozen=True),
    ],
)
def test_a_copy_is_equal_and_independent(wrap: Any) -> None:
    items = [1]
    copied = copy_value(wrap(items))
    items.clear()
    assert copied == wrap([1])
