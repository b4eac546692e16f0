"""What a task waits for, as a value, and the warnings that name it."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from .plan import TaskName


class Reason(StrEnum):
    """The values are fit for the label of a metric."""

    LEADER = "leader"
    PRODUCERS = "producers"
    TRANSACTION = "transaction"
    TABLE_LOAD = "table_load"
    BACKLOG = "backlog"
    OTHER_TOPIC = "other_topic"
    WRITER = "writer"
    HOLDING_WRITER = "holding_writer"


_TEXTS: Final = {
    Reason.LEADER: "the leader of {topic}-{partition}, which does not answer",
    Reason.PRODUCERS: "the producers of {topic}-{partition} to find its new leader",
    Reason.TRANSACTION: "the records of {topic}-{partition} from offset {offset}",
    Reason.TABLE_LOAD: "the first rows of {topic}-{partition}",
    Reason.BACKLOG: "a backlog in {topic}-{partition}",
    Reason.OTHER_TOPIC: "earlier records that may be on their way in {topic}-{partition}",
    Reason.WRITER: "{writers} {topic}",
    Reason.HOLDING_WRITER: "{writers} {topic}",
}


@dataclass(frozen=True, slots=True)
class Wait:
    """Its text completes the words "waits for".

    writers: the upstream tasks; None for one that was added after this worker started.
    offset: where the records begin that a transaction hides.
    """

    reason: Reason
    topic: str
    partition: int
    writers: tuple[TaskName | None, ...] = ()
    offset: int = -1

    def __str__(self) -> str:
        names = ", ".join(str(writer or "?") for writer in self.writers)
        is_one = len(self.writers) == 1
        writers = f"task {names}, which writes" if is_one else f"tasks {names}, which write"
        return _TEXTS[self.reason].format(
            topic=self.topic, partition=self.partition, offset=self.offset, writers=writers
        )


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
