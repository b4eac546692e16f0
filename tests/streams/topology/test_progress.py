"""The progress of a repartition topic's writers, and the signatures on their records."""

from __future__ import annotations

import pytest

from flowlog.streams.runtime.memory.log import Message
from flowlog.streams.topology.progress import (
    EVERYTHING,
    UNKNOWN_WRITER,
    Progress,
    signature,
    take_signature,
)
from flowlog.streams.topology.stream_time import AT_END, BEHIND, pack_mark


def mark(writer: int, time_ms: int, state: int = BEHIND, offset: int = 0) -> Message:
    return Message("t", 0, offset, (None, pack_mark(writer, time_ms, state), time_ms, None, None))


@pytest.mark.parametrize(
    ("sent", "writer", "value"),
    [
        (b"v" + signature(258), 258, b"v"),
        (b"unsigned", UNKNOWN_WRITER, b"unsigned"),
        (None, UNKNOWN_WRITER, None),
    ],
)
def test_a_signature_is_read_and_removed(
    sent: bytes | None, writer: int, value: bytes | None
) -> None:
    message = Message("t", 0, 0, (b"k", sent, 0, None, None))
    assert (take_signature(message), message.value()) == (writer, value)


def test_the_slowest_writer_sets_the_progress() -> None:
    progress = Progress(2)
    assert (progress.time_ms, progress.last_writers()) == (-1, [0, 1])
    for message in (mark(0, 5), mark(1, 7), mark(1, 9)):
        progress.note(message)
    assert (progress.time_ms, progress.last_writers(), progress.slowest_mark_count) == (5, [0], 2)
    assert [progress.is_ahead(n) for n in range(3)] == [False, True, False]
    progress.forget(0)
    assert progress.time_ms == 9
    progress.note(mark(1, 9, AT_END))
    assert (progress.time_ms, progress.last_writers()) == (EVERYTHING, [])


def test_writers_of_added_partitions_are_waited_for() -> None:
    progress = Progress(1)
    progress.note(mark(2, 5))
    progress.invalidate(4, 0)
    assert progress.last_writers() == [0, 1, 3, 4]


def test_an_end_mark_counts_only_from_the_offset_where_the_backlog_was_seen() -> None:
    progress = Progress(1)
    progress.invalidate(0, 3)
    progress.note(mark(0, 5, AT_END, offset=2))
    assert progress.time_ms == 5
    progress.note(mark(0, 5, AT_END, offset=3))
    assert progress.time_ms == EVERYTHING


def test_a_commit_keeps_which_writers_have_finished() -> None:
    progress, restored = Progress(6), Progress(6)
    for message in (mark(0, 5, AT_END), mark(1, 5), mark(4, 5, AT_END)):
        progress.note(message)
    restored.restore(progress.pack())
    assert (restored.time_ms, restored.last_writers()) == (-1, [1, 2, 3, 5])
