"""Finds the offset from which a store's restore may read its changelog, skipping older records.

The record that ended the changelog's last commit names it; see `restore_start`.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Mapping
from contextlib import closing
from typing import Any, Final

from flowlog.client.offsets import OffsetRange, Partition
from flowlog.streams.ports import Admin
from flowlog.streams.stored.changelog import INPUTS_KEY

OFFSETS_MIN: Final = 2_000
"""A shorter changelog is quicker to read than to search."""
TAILS: Final = (16, 4_096, 262_144)
"""How far back to look, in turn. Aborted records may follow the last commit."""
POLL_S: Final = 0.02
BATCH_RECORDS: Final = 5_000

Search = Generator[float, None, dict[Partition, Any]]


def last_commits(
    admin: Admin, ranges: Mapping[Partition, OffsetRange], is_over: Callable[[Partition], bool]
) -> Search:
    """Search each changelog's tail for its last commit, as background work.

    `is_over`: nobody waits for this partition any more. Raises ClientError.
    """
    commits: dict[Partition, Any] = {}
    for count in TAILS:
        tails = {
            part: OffsetRange(max(offsets.start, offsets.end - count), offsets.end)
            for part, offsets in ranges.items()
            if offsets.record_count >= OFFSETS_MIN and part not in commits and not is_over(part)
        }
        if tails:
            commits |= yield from _last_in(admin, tails, is_over)
    return commits


def _last_in(
    admin: Admin, tails: dict[Partition, OffsetRange], is_over: Callable[[Partition], bool]
) -> Search:
    commits: dict[Partition, Any] = {}
    with closing(admin.open_reader(is_strict=True)) as reader:
        reader.assign({(part.topic, part.number): tail.start for part, tail in tails.items()})
        while tails:
            polled = reader.poll(POLL_S, limit=BATCH_RECORDS)
            for part, tail in list(tails.items()):
                messages = polled.batches.get(key := (part.topic, part.number), [])
                for message in messages:
                    if message.key() == INPUTS_KEY and message.offset() < tail.end:
                        commits[part] = message
                is_read = bool(messages) and messages[-1].offset() + 1 >= tail.end
                if is_read or key in polled.ends or is_over(part):
                    reader.unassign(key)
                    del tails[part]
            yield 0
    return commits
