"""How `ts=` reads event time, and how names are checked."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, TypedDict

import pytest

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.streams import records
from flowlog.streams.topology.graph.names import checked_name
from flowlog.streams.topology.graph.time_readers import timestamp_reader

AT = datetime.fromtimestamp(12.345, UTC)


@dataclass
class Event:
    ms: int
    at: datetime

    @property
    def derived(self) -> datetime:
        return self.at


class EventDict(TypedDict):
    at: datetime


@pytest.mark.parametrize(
    ("ts", "value_type", "value"),
    [
        *((ts, Event, Event(12_345, AT)) for ts in ("ms", "at", "derived", lambda e: e.at)),
        ("at", object, Event(0, AT)),
        ("at", dict, {"at": 12_345}),
        ("at", EventDict, {"at": AT}),
        ("at", dict[str, Any], {"at": AT}),
    ],
)
def test_event_time_is_read_in_milliseconds(ts: Any, value_type: Any, value: Any) -> None:
    read = timestamp_reader(ts, value_type)
    assert read is not None
    assert read(value) == 12_345


@pytest.mark.parametrize("ts", ["at", lambda event: event.at])
@pytest.mark.parametrize(("at", "warnings"), [(datetime(2026, 5, 1), 1), (AT, 0)])
def test_a_time_without_a_zone_gives_one_warning(ts, at, warnings, caplog):
    records._warn_of_local_time.cache_clear()
    app = fl.App("times")
    events = app.topic("events", value=Event, ts=ts)
    events.count(name="counts", window=fl.tumbling("1d"))
    with app.test() as t:
        for _ in range(3):
            t.send(events, Event(0, at), key="a")
    assert caplog.text.count("without a time zone") == warnings


@pytest.mark.parametrize("name", ["", ".", "..", "a b", "a" * 250], ids=lambda name: name[:3])
def test_names_that_kafka_rejects_are_rejected(name: str) -> None:
    with pytest.raises(ConfigError):
        checked_name(name, "topic")


@pytest.mark.parametrize("value_type", [str, list[int]])
def test_a_field_that_can_never_be_a_time_is_rejected(value_type: Any) -> None:
    with pytest.raises(ConfigError, match="no field 'at'"):
        timestamp_reader("at", value_type)
