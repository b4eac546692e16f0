"""Every message at every version: flowlog writes kio's bytes and reads them back."""

from __future__ import annotations

import dataclasses
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from flowlog.wire.codec import read_message, write_message
from flowlog.wire.dropped_versions import DROPPED_VERSIONS
from flowlog.wire.schema import Direction, kio_class, own_fields
from tests.wire.kio_peer import kio_read, kio_write, to_kio
from tests.wire.samples import MESSAGES, as_read, drawn, examples, filled, schemas


def _without_own_fields(value: Any) -> Any:
    """kio does not know flowlog's own tagged fields. At their defaults they are not written."""
    if isinstance(value, tuple):
        return tuple(map(_without_own_fields, value))
    if not dataclasses.is_dataclass(value):
        return value
    names = {field.name for field in dataclasses.fields(value)}
    api = type(value).__module__.rpartition(".")[2]
    names -= {field.name for field in own_fields(api, type(value).__name__)}
    return type(value)(**{name: _without_own_fields(getattr(value, name)) for name in names})


def _check(name: str, direction: Direction, message: Any) -> None:
    for schema in schemas(name, direction):
        version = schema.version
        expected = as_read(message, schema)
        data = write_message(name, version, direction, message)
        assert read_message(name, version, direction, memoryview(data)) == expected, f"v{version}"
        if (name, version) in DROPPED_VERSIONS:  # kio has no class for it.
            continue
        kio_message = to_kio(expected, kio_class(name, version, direction))
        data = write_message(name, version, direction, _without_own_fields(message))
        assert data == kio_write(kio_message), f"v{version}"
        assert kio_read(name, version, direction, data) == kio_message, f"v{version}"


@pytest.mark.thorough
@pytest.mark.parametrize(("name", "direction"), MESSAGES)
@settings(
    max_examples=examples(10),
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large],
)
@given(data=st.data())
def test_any_message_is_written_and_read_as_kio_does(
    name: str, direction: Direction, data: st.DataObject
) -> None:
    _check(name, direction, data.draw(drawn(name, direction)))


@pytest.mark.parametrize(("name", "direction"), MESSAGES)
def test_a_message_with_something_in_every_field_is_written_and_read_as_kio_does(
    name: str, direction: Direction
) -> None:
    for schema in schemas(name, direction):
        _check(name, direction, filled(name, direction, schema))
