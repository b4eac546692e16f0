"""The data that a task's event-time tracking starts from: its place in the app, and its last commit."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from .timing import Timing


class TaskName(Protocol):
    """The identifier of a task; see `TaskId`."""

    @property
    def sub_topology(self) -> int: ...

    @property
    def partition(self) -> int: ...


@dataclass(frozen=True, slots=True)
class Backdating:
    """A repartition topic's event-time lag behind the app's input, if windows are dated by their starts.

    records_ms: its records are at most so much earlier than the input that causes them.
    watermarks_ms: its watermarks are at least so far behind that input.
    """

    records_ms: int
    watermarks_ms: int


@dataclass(frozen=True, slots=True)
class ReadTopic:
    """A repartition topic that the task reads.

    writers: in the order of their numbers in its watermarks.
    absent: the numbers that no task has now.
    writer_inputs: by sub-topology of its writers, the topics whose records reach it.
    is_sorted: its records are processed in timestamp order.
    has_equal_writers: all are tasks of one sub-topology, so those that are ahead can wait.
    has_independent_writers: no writer's records wait for the earlier ones of another writer.
    """

    name: str
    writers: Sequence[TaskName]
    absent: Collection[int]
    writer_inputs: Mapping[int, Sequence[str]]
    is_sorted: bool
    has_equal_writers: bool
    is_in_loop: bool
    backdating: Backdating | None = None
    has_independent_writers: bool = False


@dataclass(frozen=True, slots=True)
class WrittenTopic:
    """A repartition topic that the task writes.

    number: the task's, among the topic's writers.
    grace_ms: records that are later than this carry the task's stream time.
    delay_ms: how far behind stream time its records may be.
    holders: the steps that may hold its records back.
    is_awaited: a downstream step depends on time, and must wait for what they hold.
    reports_progress: its watermarks also say how far the task has read, for readers that sort by time.
    loop_inputs: the inputs that its watermarks must not wait for, as they may wait for these watermarks.
    is_in_loop: readers expect a new watermark of a writer that is behind them, so they need its exact time.
    has_own_clock: its holders use the time without `loop_inputs`, and its readers wait for them.
    is_outbox: its readers go by the task's stream time, which the events that they do not get move too.
    """

    name: str
    number: int
    is_signed: bool
    grace_ms: int
    delay_ms: int
    holders: Collection[Any]
    is_awaited: bool
    reports_progress: bool
    loop_inputs: Collection[str]
    is_in_loop: bool = False
    has_own_clock: bool = False
    is_outbox: bool = False


@dataclass(frozen=True, slots=True)
class IdleClose:
    """The task's steps with `idle_close`, which closes their windows when input stops.

    waits_ms: how long each waits.
    lookups: the topics whose updates do not keep their windows open.
    holders: for each, the topics whose writers may hold results back, with the name of a step that
        holds them and has no `idle_close`, or "".
    total_ms: by then every `idle_close` of the app is due, even one after the other.
    own_clocks: those that do not use stream time; see `WrittenTopic.has_own_clock`.
    """

    waits_ms: Mapping[str, int]
    lookups: frozenset[str]
    holders: Mapping[str, Mapping[str, str]]
    total_ms: int
    own_clocks: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class Plan:
    """The description of a task's topics and steps for event-time tracking; see `plan_progress`.

    follows_watermarks: its stream time comes from watermarks, not from the timestamps of records.
    needs_time: one of its steps, or one downstream, depends on time.
    waits_for_time: such a step goes by the time of all input, and not by that of each key.
    streams: the inputs from other programs that move its time, unless nothing else does.
    backdated_streams: those of them whose records a function of the task may give earlier times.
    plain_writes: the sorted topics that get records of its only input at once.
    tables: the inputs that move no time.
    lookups: those of them whose rows are only looked up, so readers need not hear of them.
    reach_ms: a record that is further behind its own partition is late for all steps that it reaches.
    has_join_time: one of its steps is a join that expires rows by `JoinTime`.
    """

    task: TaskName
    reads: Mapping[str, ReadTopic]
    writes: Sequence[WrittenTopic]
    partition_counts: Mapping[str, int]
    follows_watermarks: bool
    needs_time: bool
    waits_for_time: bool
    streams: Collection[str]
    backdated_streams: Collection[str]
    plain_writes: Collection[str]
    tables: Collection[str]
    lookups: Collection[str]
    idle_close: IdleClose
    timing: Timing
    reach_ms: int
    has_join_time: bool


class Saved(Protocol):
    """The event-time state that a task has stored with its last commit; see `TaskPosition`."""

    def settled_offset(self, topic: str, committed_offset: int) -> int: ...

    @property
    def stream_time_ms(self) -> int: ...

    @property
    def seen_ms(self) -> int: ...

    @property
    def writers(self) -> Mapping[str, str]: ...

    @property
    def clocks(self) -> Mapping[str, int]: ...

    @property
    def delays_ms(self) -> Mapping[str, int]: ...

    @property
    def join_hold(self) -> tuple[int, int] | None: ...

    @property
    def is_idle(self) -> bool: ...

    @property
    def silent(self) -> Sequence[str]: ...

    @property
    def sent(self) -> Mapping[str, int]: ...
