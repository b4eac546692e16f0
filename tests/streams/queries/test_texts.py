"""Values and keys as answers show them."""

from __future__ import annotations

from datetime import date
from typing import Any

import msgspec
import pytest

from flowlog.streams.queries.texts import key_field, key_from_text, value_field
from flowlog.streams.serdes.resolve import serde_for
from flowlog.streams.serdes.serde import int64


@pytest.mark.parametrize(
    ("value_type", "data", "shown"),
    [
        (str, b"a", {"value": "a"}),
        (bytes, b"AAEC", {"value": "AAEC"}),
        (bytes, b"\x00\x01\xff", {"value_base64": "AAH/"}),
        (int, b"7", {"value": 7}),
        (int, b"x", {"value_base64": "eA=="}),
        (int64, b"x", {"value_base64": "eA=="}),
        (list[int], b"[1]", {"value": [1]}),
        (list[int], b"no JSON", {"value_base64": "bm8gSlNPTg=="}),
        (list[str], b'["\xff"]', {"value_base64": "WyL/Il0="}),
    ],
)
def test_what_a_producer_wrote_never_breaks_an_answer(
    value_type: Any, data: bytes, shown: dict[str, Any]
) -> None:
    field = value_field("value", serde_for(value_type), data)
    assert msgspec.json.decode(msgspec.json.encode(field)) == shown


@pytest.mark.parametrize(
    ("key_type", "key", "text"),
    [(date, date(2026, 1, 5), "2026-01-05"), (str | int, "5", '"5"'), (str | int, 5, "5")],
)
def test_a_key_is_shown_as_it_can_be_asked_for(key_type: Any, key: Any, text: str) -> None:
    serde = serde_for(key_type)
    encoded = serde.encode(key)
    assert key_field(serde, encoded) == {"key": text}
    assert key_from_text(serde, text) == encoded


def test_a_value_with_a_nan_stays_readable():
    field = value_field("value", serde_for(dict), b'{"n":3,"mean":NaN}')
    assert msgspec.json.encode(field) == b'{"value":{"n":3,"mean":NaN}}'
