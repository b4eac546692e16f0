"""Removes single records from a partition, and from the brokers' files.

Brokers delete only whole segments, from the start of a log. So a *rewrite* has three steps:

    1. Have the brokers begin a new segment.
    2. Copy the records that stay to the end; see `stored.moved_records`.
    3. Trim the log up to the copies.

A rewrite may die at any step, and be run again. Others may write to the partition meanwhile.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterator
from contextlib import AbstractContextManager
from typing import Final

from flowlog.client.bounded import read_records
from flowlog.client.errors import ClientError, is_transient
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.client.records import ReceivedRecord
from flowlog.streams.control.creating import RECHECK_AFTER_S
from flowlog.streams.ports import INTERRUPTED, Admin, AdminTransaction
from flowlog.streams.stored.moved_records import each_once, headers_of_copy
from flowlog.streams.topology.graph.names import forget_group

log: Final = logging.getLogger("flowlog.streams.erasure")

Edit = Callable[[ReceivedRecord], ReceivedRecord | None]
"""Returns the record itself if it stays, another to replace it, or None to remove it."""

_SEGMENT_AGE: Final = "segment.ms"
_SHORT_MS: Final = "499"
"""Less than the wait for the brokers. The odd number tells our value from those of users."""
_BROKERS_DEFAULT_MS: Final = str(7 * 86_400_000)


def records_of(admin: Admin, parts: Collection[Partition]) -> Iterator[ReceivedRecord]:
    """All records, as they were first written. It waits for open transactions."""
    return each_once(read_records(admin, admin.offset_ranges(parts)))


def partitions_to_rewrite(admin: Admin, topic: str, edit: Edit) -> set[Partition]:
    """The partitions in which the edit changes a record."""
    return {
        Partition(topic, record.partition)
        for record in records_of(admin, admin.partitions([topic]))
        if edit(record) is not record
    }


def writers_of(admin: Admin, app: str, topic: str) -> set[str]:
    """`Admin.writers`, apart from the app's rewrites."""
    return {writer for writer in admin.writers(topic) if not writer.startswith(forget_group(app))}


def rewrite(admin: Admin, app: str, part: Partition, edit: Edit) -> None:
    """Copy and trim a partition, after `begin_segments`.

    Raises:
        ClientError: `INTERRUPTED` by another command, or the cluster refuses. No record is lost.
    """
    held = admin.offset_ranges([part])[part]
    with _transaction(admin, app) as transaction:
        for record in each_once(read_records(admin, {part: held})):
            if (kept := edit(record)) is not None:
                headers = list(headers_of_copy(kept))
                transaction.write(part, (kept.key, kept.value, kept.timestamp_ms, headers, None))
        transaction.commit({})
    # Another's open transaction would hide the copies from readers that no longer get the originals.
    for _ in read_records(admin, {part: OffsetRange(held.end, admin.end_offsets([part])[part])}):
        pass
    admin.delete_records({part: held.end})


def begin_segments(admin: Admin, app: str, parts: Collection[Partition]) -> None:
    """Have the brokers close the newest segments, which they neither delete nor compact.

    No request does that. So the topics get a short `segment.ms` for a moment, and an aborted record.

    Raises:
        ClientError: `INTERRUPTED` by another command, or the cluster does not respond.
    """
    before = {}
    try:
        for topic in sorted({part.topic for part in parts}):
            if (age_ms := _shorten_segments(admin, topic)) is not None:
                before[topic] = age_ms
        if not before:
            return
        admin.clock.sleep(RECHECK_AFTER_S)
        with _transaction(admin, app) as transaction:
            for part in sorted(part for part in parts if part.topic in before):
                transaction.write(part, (b"flowlog", None, admin.clock.now_ms(), None, None))
            transaction.abort()
        for topic in before:
            if admin.topic_settings(topic).get(_SEGMENT_AGE, _SHORT_MS) != _SHORT_MS:
                text = f"another command has changed {_SEGMENT_AGE} of {topic}"
                raise ClientError(text, code=INTERRUPTED, retriable=True)
    finally:
        for topic, age_ms in before.items():
            admin.alter_topic(topic, {_SEGMENT_AGE: age_ms})


def _shorten_segments(admin: Admin, topic: str) -> str | None:
    """Return the value to set again afterwards; None if the cluster refuses."""
    age_ms = admin.topic_settings(topic).get(_SEGMENT_AGE, _SHORT_MS)
    try:
        admin.alter_topic(topic, {_SEGMENT_AGE: _SHORT_MS})
    except ClientError as error:
        if is_transient(error):
            raise
        text = "%s. So the brokers' files of %s keep the key's values until a new segment begins"
        log.warning(text, error, topic)
        return None
    return _BROKERS_DEFAULT_MS if age_ms == _SHORT_MS else age_ms


def _transaction(admin: Admin, app: str) -> AbstractContextManager[AdminTransaction]:
    """All commands of an app share its id, so the next one ends that of a command that has died."""
    return admin.transaction(forget_group(app), is_bulk=True)
