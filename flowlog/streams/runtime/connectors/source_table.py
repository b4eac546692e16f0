"""Computes the updates and deletes that make a table match the files that it is loaded from.

It also counts the keys that these files repeat.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from hashlib import blake2b
from typing import Any, Final

from flowlog.client.bounded import BoundedReader, skip_deleted
from flowlog.streams.connectors.corrections import TableChange
from flowlog.streams.on_error import STOP
from flowlog.streams.records import Rec
from flowlog.streams.topology.graph.connectors import DeclaredSource

from .turn import Turn

log: Final = logging.getLogger("flowlog.streams.connectors")

_EXPIRED: Final = (
    "records of %s have expired, so its table keeps their keys even if no file has them any more."
    " Set the topic's cleanup.policy to compact"
)
COUNTED_KEYS_MAX: Final = 1_000_000
"""A single run remembers so many keys, and counts only their repeats."""


class TableOfSource:
    """The table that a file source fills, for one run of the source. It is a `SourceTable`.

    Its rows are the last record of each key in the source's topic.
    """

    def __init__(self, source: DeclaredSource, turn: Turn) -> None:
        self.stops_at_bad_rows = source.on_error == STOP
        self._topic = source.topic
        self._admin = turn.admin
        self._orders = turn.orders
        self._seen: set[int] = set()

    def change_to(self, records: Iterable[Any]) -> TableChange:
        """The updates and deletes that make the table equal to these records.

        All keys are in memory meanwhile, and so are the rows that differ.
        """
        keys = self._topic.key_serde_or_text
        values = self._topic.value_serde
        held = self._digests()
        wanted = set[bytes]()
        updates = dict[bytes, Any]()
        self._seen.clear()
        self._orders.repeated_count = 0
        for record in (record for record in records if record.key is not None):
            key = keys.encode(record.key)
            self._orders.repeated_count += key in wanted
            wanted.add(key)
            if held.get(key) == _digest(values.encode(record.value)):
                updates.pop(key, None)
            else:
                updates[key] = record
        deletes = [Rec(None, keys.decode(key), None, None) for key in held if key not in wanted]
        return TableChange(list(updates.values()), deletes, len(held))

    def count_repeats(self, keys: Iterable[bytes | None]) -> None:
        """Count the repeats among the keys of the records that the source writes."""
        for number in map(hash, filter(None, keys)) if self._orders.is_once else ():
            if number in self._seen:
                self._orders.repeated_count += 1
            elif len(self._seen) < COUNTED_KEYS_MAX:
                self._seen.add(number)

    def _digests(self) -> dict[bytes, bytes]:
        """The digests of the committed rows, by key."""
        admin = self._admin
        digests = dict[bytes, bytes]()
        ranges = admin.offset_ranges(admin.partitions([self._topic.name]))
        expires = "delete" in admin.topic_settings(self._topic.name).get("cleanup.policy", "")
        if expires and any(offsets.start for offsets in ranges.values()):
            log.warning(_EXPIRED, self._topic.name)
        for message in BoundedReader(admin, ranges, on_deleted=skip_deleted):
            if message.value() is None:
                digests.pop(message.key(), None)
            elif message.key() is not None:
                digests[message.key()] = _digest(message.value())
        return digests


def _digest(value: bytes) -> bytes:
    return blake2b(value, digest_size=16).digest()
