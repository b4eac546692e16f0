"""Diagnostics: the reasons why a task's input or event time is held up, and the warnings for them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, Literal

from .plan import TaskName

NAMED_MAX: Final = 4


class Reason(StrEnum):
    """The reason why a task waits. The values are fit for the label of a metric."""

    LEADER = "leader"
    PRODUCERS = "producers"
    TRANSACTION = "transaction"
    TABLE_LOAD = "table_load"
    BACKLOG = "backlog"
    OTHER_TOPIC = "other_topic"
    SLOW_INPUT = "slow_input"
    WRITER = "writer"
    HOLDING_WRITER = "holding_writer"


_TEXTS: Final = {
    Reason.LEADER: "the leader of {topic}-{partition}, which does not answer",
    Reason.PRODUCERS: "the producers of {topic}-{partition} to find its new leader",
    Reason.TRANSACTION: "the records of {topic}-{partition} from offset {offset}",
    Reason.TABLE_LOAD: "the first rows of {topic}-{partition}",
    Reason.BACKLOG: "a backlog in {topic}-{partition}",
    Reason.OTHER_TOPIC: "earlier records that may be on their way in {topic}-{partition}",
    Reason.SLOW_INPUT: "newer records in {topic}-{partition}",
    Reason.WRITER: "{writers} {topic}",
    Reason.HOLDING_WRITER: "{writers} {topic}",
}


@dataclass(frozen=True, slots=True)
class Wait:
    """A description of what a task waits for. Its text completes the words "waits for".

    writers: the upstream tasks; None for one that was added after this worker started.
    inputs: the partitions that those tasks read, such as "clicks-3".
    offset: where the records begin that a transaction hides.
    """

    reason: Reason
    topic: str
    partition: int
    writers: tuple[TaskName | None, ...] = ()
    inputs: tuple[str, ...] = ()
    offset: int = -1

    @property
    def partitions(self) -> tuple[str, ...]:
        """Where the awaited records will come from."""
        return self.inputs or (f"{self.topic}-{self.partition}",)

    def __str__(self) -> str:
        names = _some([str(writer or "?") for writer in self.writers])
        is_one = len(self.writers) == 1
        reads = f"read{'s' * is_one} {_some(self.inputs)} and " if self.inputs else ""
        writers = f"task{'s' * (not is_one)} {names}, which {reads}write{'s' * is_one}"
        return _TEXTS[self.reason].format(
            topic=self.topic, partition=self.partition, offset=self.offset, writers=writers
        )


@dataclass(frozen=True, slots=True)
class TimeLag:
    """A lag of a task's stream time behind its other input: the cause, and its start in monotonic time.

    behind_ms: by how much; None if that input has had no record yet.
    """

    wait: Wait
    since_s: float
    behind_ms: int | None


@dataclass(frozen=True, slots=True)
class StuckTime:
    """A period in which a partition's records have not moved its event time.

    since_s, last_s: when the first and the last of them arrived. key: that of the last.
    """

    time_ms: int
    since_s: float
    last_s: float
    key: bytes | None

    @property
    def key_text(self) -> str:
        """The key for a message, which it completes: "the last one has ..."."""
        if self.key is None:
            return "no key"
        return f"the key {self.key.decode(errors='backslashreplace')!r:.80}"


STUCK_CURE: Final = (
    "If that clock is stuck, set it right or stop its producer. Windows with time_per_key=True wait"
    " for no other key"
)


@dataclass(frozen=True, slots=True)
class Silence:
    """A period in which some partitions had no records.

    duration_s: inf if it began before the task started.
    time_ms: the stream time when they had records again.
    """

    partitions: tuple[str, ...]
    duration_s: float
    time_ms: int

    def __str__(self) -> str:
        return _some(self.partitions)


Lateness = Silence | Literal["disorder", "forced"]
"""Why a record was late: a silence, newer records in its own partition, or `idle_close`."""


def _some(names: Sequence[str]) -> str:
    more = f" and {len(names) - NAMED_MAX} more" if len(names) > NAMED_MAX else ""
    return ", ".join(names[:NAMED_MAX]) + more


@dataclass(frozen=True, slots=True)
class Alert:
    """A warning for the log: a format string and its arguments.

    is_repeated: it comes at every check while its cause lasts.
    """

    text: str
    arguments: tuple[object, ...]
    is_repeated: bool = True

    def __str__(self) -> str:
        return self.text % self.arguments
