"""The header of a record that `flowlog app forget` has copied to the end of its partition.

A log loses records only from its start. So to remove some, the command copies the others and trims.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Final

from flowlog.client.records import Headers, ReceivedRecord

MOVED_HEADER: Final = "flowlog.moved"
"""`OFFSET@TIMESTAMP` of the record as it was first written. It counts only as the last header."""
_PLACE: Final = re.compile(rb"(\d+)@(-?\d+)")


def headers_of_copy(record: ReceivedRecord) -> Headers:
    """`record`: as it was first written."""
    return *record.headers, (MOVED_HEADER, b"%d@%d" % (record.offset, record.timestamp_ms))


def as_first_written(record: ReceivedRecord) -> ReceivedRecord:
    """The record with its first offset and timestamp, and without the header."""
    name, value = record.headers[-1] if record.headers else ("", None)
    if name != MOVED_HEADER or not (place := _PLACE.fullmatch(value or b"")):
        return record
    offset, time_ms = map(int, place.groups())
    return replace(record, offset=offset, timestamp_ms=time_ms, headers=record.headers[:-1])


def each_once(records: Iterable[ReceivedRecord]) -> Iterator[ReceivedRecord]:
    """The records as they were first written. Until the trim, a partition has them beside their copies."""
    seen = set[tuple[str, int, int]]()
    for record in map(as_first_written, records):
        if (place := (record.topic, record.partition, record.offset)) not in seen:
            seen.add(place)
            yield record
