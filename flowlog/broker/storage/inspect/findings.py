"""Log inspection: the findings that checks report, and the context that checks need."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple
from uuid import UUID


class Finding(NamedTuple):
    """A problem found by a check. `position` is in bytes; None: the file as a whole."""

    path: str
    position: int | None
    what: str

    def __str__(self) -> str:
        at = "" if self.position is None else f":{self.position}"
        return f"{self.path}{at}: {self.what}"


class LostOffsets(NamedTuple):
    """Offsets of a segment that cannot be read, though others can. `end` is exclusive."""

    path: str
    start: int
    end: int


class TopicFacts(NamedTuple):
    """A topic as the metadata log describes it."""

    name: str
    is_compacted: bool = False


@dataclass(slots=True)
class Tally:
    """Counts of what was checked."""

    partition_count: int = 0
    segment_count: int = 0
    tiered_count: int = 0
    batch_count: int = 0
    size_bytes: int = 0
    lost: list[LostOffsets] = field(default_factory=list)


def _do_nothing() -> None:
    """Retry without waiting."""


@dataclass(frozen=True, slots=True)
class PartitionContext:
    """Facts about a partition from outside its folder. All but `is_in_use` may be unknown.

    While a broker runs, or after an unclean stop, the log is ahead of its auxiliary files: the
    active segment has no indexes on disk, and leader epochs and snapshots are written with the next
    flush. The next start rebuilds them from the log, so this is not damage.
    """

    is_in_use: bool = False
    is_compacted: bool = False
    """Offsets may have gaps."""
    topic: str | None = None
    log_start_offset: int | None = None
    recovery_point: int | None = None
    """Records below it were on the disk; at rest the log ends there."""
    decode_records: bool = False
    tally: Tally = field(default_factory=Tally)
    settle: Callable[[], None] = _do_nothing
    """Pause before rereading the end of a growing log."""


Topics = Mapping[UUID, TopicFacts]
