"""Reads changelogs for commands and checks. A task restores its stores with `stored.changelog`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from flowlog.client.bounded import BoundedReader, skip_deleted
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.streams.ports import Admin
from flowlog.streams.state.entry import ChangelogRow
from flowlog.streams.stored.changelog import INPUTS_KEY
from flowlog.streams.windows.session_log import SessionRecords


def changelog_messages(admin: Admin, ranges: Mapping[Partition, OffsetRange]) -> Iterator[Any]:
    """All that is left in these ranges: rows, deletes, and each commit's input offsets."""
    messages = BoundedReader(admin, ranges, on_deleted=skip_deleted)
    return (message for message in messages if message.key() is not None)


def row_messages(admin: Admin, ranges: Mapping[Partition, OffsetRange]) -> Iterator[Any]:
    """The rows and deletes in these ranges, without the commits' input offsets."""
    return (message for message in changelog_messages(admin, ranges) if message.key() != INPUTS_KEY)


def logged_rows(messages: Iterable[Any], sessions: SessionRecords) -> Iterator[ChangelogRow]:
    """Key, value and timestamp of each record, with each session under its end."""
    for message in messages:
        yield from sessions.of(
            message.partition(), (message.key(), message.value(), message.timestamp()[1])
        )


def row_batches(
    admin: Admin, part: Partition, offsets: OffsetRange
) -> Iterator[tuple[dict[bytes, Any], int]]:
    """For each poll, the last row or delete of each key, and how many messages were read.

    Raises:
        ClientError: RECORDS_DELETED, if a part of the range is deleted meanwhile.
    """
    for messages in BoundedReader(admin, {part: offsets}).batches():
        latest = {message.key(): message for message in messages}
        latest.pop(INPUTS_KEY, None)
        latest.pop(None, None)
        yield latest, len(messages)
