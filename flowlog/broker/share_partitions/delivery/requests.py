"""Share groups: the plain data types with which members acquire and acknowledge records."""

from __future__ import annotations

import enum
from typing import NamedTuple


class AcknowledgeType(enum.IntEnum):
    """How a record is acknowledged; the number is the one on the wire."""

    GAP = 0  # there is no record
    ACCEPT = 1
    RELEASE = 2
    REJECT = 3
    RENEW = 4  # it needs more time (KIP-1222)


class AcquireMode(enum.IntEnum):
    """Whether the record limit may be exceeded to deliver whole batches."""

    BATCH_OPTIMIZED = 0
    RECORD_LIMIT = 1


class Acknowledgement(NamedTuple):
    """A member's acknowledgement of the records from `first_offset` to `last_offset`, inclusive.

    `types` has either one entry for all records or one per record.
    """

    first_offset: int
    last_offset: int
    types: tuple[AcknowledgeType, ...]


class Extent(NamedTuple):
    """A record batch of the log whose records may be delivered. Offsets inclusive."""

    first_offset: int
    last_offset: int


class Reading(NamedTuple):
    """The result of reading the log from `start_offset` to `end_offset` (exclusive).

    `extents` are in ascending order. Offsets outside them are not deliverable: they are compacted
    away, markers, or part of an aborted transaction.
    """

    start_offset: int
    end_offset: int
    extents: tuple[Extent, ...]


class Acquisition(NamedTuple):
    """A member's request to acquire records. Both counts are at least 1."""

    member_id: str
    max_records: int
    batch_size: int  # preferred number of records per acknowledgement
    mode: AcquireMode = AcquireMode.BATCH_OPTIMIZED


class Acquired(NamedTuple):
    """Records that a member has acquired. Offsets inclusive."""

    first_offset: int
    last_offset: int
    delivery_count: int


class Limits(NamedTuple):
    """The settings of the group that concern one partition."""

    lock_duration_ms: int = 30_000
    delivery_count: int = 5  # at least 2
    record_locks: int = 2_000  # offsets that the window may span
    may_renew: bool = True
