"""A task's position, stored in its offset commit metadata: the one place all workers can read.

It holds stream time, the task's tables, the id of the app's definition, and the committing worker. The
worker's identity is used to route queries, place standbys, and end its open transaction if it dies. The
format is JSON, because tools display it. JSON that is too long for Kafka's default limit is compressed, as
`{"flowlog":11,"af":12,"zip":"..."}`. The names of its stores and exchanges are abbreviated first, because one task has
the stores of all gathered views.

A *routed topic* carries an input's records to the tasks that have their keys after `flowlog app repartition`, and the
*placement* says how the state is partitioned then.
"""

from __future__ import annotations

import logging
import zlib
from base64 import b85decode, b85encode
from collections.abc import Callable, Collection, Iterable, Iterator
from enum import IntEnum
from itertools import pairwise
from os.path import commonprefix
from typing import Final

import msgspec
from msgspec import structs

from flowlog.migrations.commits import migrate_commit
from flowlog.streams.formats import COMMIT_FORMAT, FORMAT, check_format
from flowlog.streams.log_positions import LogPosition
from flowlog.streams.progress.step_time import SavedStepTime
from flowlog.streams.topology.identity.definition import Definition, StoreDefinition

from .erasures import NO_ERASURE, ErasureProgress

log: Final = logging.getLogger("flowlog.streams.start")

END_UNKNOWN: Final = -1
START_UNKNOWN: Final = -1
PLAIN_BYTES_MAX: Final = 4_096
"""Kafka's default for `offset.metadata.max.bytes`."""
NOTHING_READ: Final = "flowlog: nothing read yet"
"""Metadata for an offset set by a flowlog command when no table holds records of the topic."""


class Backfill(msgspec.Struct, frozen=True, array_like=True):
    """The range of a topic's records that new tables still lack; see `jobs.backfill_ranges`.

    targets: the names of these tables, or of the repartition topics before them, or of sinks' topics.
        An aggregate is the target of the records that a repartitioning has left behind.
    partition: the one that has the records, among those of other tasks; -1 for the task's own.
        For a routed topic, it is a partition of the input.
    time_ms: the stream time of these records, for tables with windows or a `ttl`.
    """

    topic: str
    targets: tuple[str, ...]
    offset: int
    end_offset: int
    partition: int = -1
    time_ms: int = -1

    def includes(self, origin: tuple[str, int, int] | None) -> bool:
        """Whether a range of `TaskPosition.backfilled` has this topic, partition and offset."""
        if origin is None:
            return False
        topic, partition, offset = origin
        is_same_partition = (topic, partition) == (self.topic, self.partition)
        return is_same_partition and self.offset <= offset < self.end_offset


class RowCursor(msgspec.Struct, frozen=True, array_like=True):
    """The position that a scan of a store has reached. A whole key may be too long for a commit.

    head: the first bytes of the last key that was read.
    count: how many keys with these first bytes were read.
    """

    head: bytes = b""
    count: int = 0


class TableScan(msgspec.Struct, frozen=True, array_like=True):
    """A task's unfinished scan of a table's rows, for a migration or a backfill; see `jobs.migration`.

    migration: the id of the first migration that the rows need; or else
    targets: the `target_name`s of the steps that get the rows.
    """

    table: str
    migration: str = ""
    targets: tuple[str, ...] = ()
    cursor: RowCursor = RowCursor()


class DueResults(msgspec.Struct, frozen=True, array_like=True):
    """The progress of a step that emits a burst of results in chunks, or waits for an earlier step's burst.

    See `jobs.due_results`.

    time_ms: the stream time up to which the step has emitted all its results.
    until_ms, count: it has also emitted so many of those that fall due at this time of its own.
    """

    step: str
    time_ms: int
    until_ms: int
    count: int


class OpenCalls(msgspec.Struct, frozen=True, array_like=True):
    """A pointer, for a task's next owner, to the records and results that wait in an async step.

    They are stored as rows of a topic; see `stored.open_calls`.

    topic, commit_number: one of the task's inputs, and its commit before the first row. The keys have both.
    start_offset: no row lies before it.
    has_records: the rows are records that the task has passed, and not only results that it could get again.
    time_ms: the stream time of the downstream steps, if it has records.
    has_events: the step follows an aggregate, whose old events cause no effects after a reset.
    key_topic: the topic that the keys have instead, if the step has moved from that topic's task.
    """

    topic: str
    commit_number: int
    start_offset: int
    count: int
    has_records: bool
    time_ms: int
    has_events: bool = False
    key_topic: str = ""


class StepEnd(msgspec.Struct, frozen=True, array_like=True):
    """A note that a step's time was moved ahead at the end of the input.

    That closes windows and fires timers.

    It has that time, and how often it was moved; see `jobs.ending`.
    """

    time_ms: int
    count: int


class HeldTime(msgspec.Struct, frozen=True, array_like=True):
    """The stream time at which steps wait while a worker reads its first files, so that no row is late.

    rank: steps go on in the order in which records flow, and those from this place on still wait.
        See `jobs.backlog`.
    """

    time_ms: int
    rank: int = 0


class CommittedStepTime(msgspec.Struct, frozen=True, array_like=True):
    """The time behind a step that gives records earlier times, and the stores that go by it."""

    state: SavedStepTime
    stores: tuple[str, ...]


class ResyncStep(IntEnum):
    """The phases, in order, of a *resync*, in which a task writes a table's rows to its outputs again."""

    DELETING = 0
    WRITING = 1
    DONE = 2


class ResyncProgress(msgspec.Struct, frozen=True, array_like=True, order=True):
    """A task's progress in the last resync that it has begun, so that its next owner can go on.

    `number` names the `Resync` request. The phase `step` goes on at the key `head`.
    """

    number: int = 0
    step: ResyncStep = ResyncStep.DONE
    head: bytes = b""


NO_RESYNC: Final = ResyncProgress()


class TransactionWaits(msgspec.Struct, frozen=True, omit_defaults=True):
    """What the gathered views lack of their databases' transactions; see `jobs.transactions`.

    topics: those of the sources that they wait for.
    offset: that of the first part of a commit batch whose rows wait; None if none do.
    incomplete: the views that hold their rows until a transaction or a snapshot is complete.
    views, frontiers: only during a rebuild; the views that wait for transactions, and their frontiers by topic.
    """

    topics: tuple[str, ...] = ()
    offset: int | None = None
    incomplete: tuple[str, ...] = ()
    views: tuple[str, ...] = ()
    frontiers: dict[str, LogPosition] = {}


NO_WAITS: Final = TransactionWaits()


class TaskPosition(msgspec.Struct, frozen=True, omit_defaults=True):
    """The metadata that a task commits with its offsets: its stream time, tables, owner and pending work.

    stream_time_ms: -1 before any record.
    seen_ms: the latest time of its inputs, while stream time waits for another of them.
    is_settling: stream time will move on once the silent partitions are known to be still silent.
    clocks: the greatest times of the streams that it reads directly, if they are not the stream time.
    delays_ms: by input, see `Producers.delay_s`; short ones are left out.
    join_hold: see `JoinHold`.
    writers: the times of the tasks that write its repartition topics; see `stream_time`.
    done: repartition records processed beyond the committed offset; see `merged_input`.
    sent: the highest timestamps that it has sent to repartition topics.
    exchanges: those that it writes to the gather topic; see `passes/gathering.py`.
    first_times: of streams that have had only one record, far in the future; see `Horizon`.
    step_times, unused: by step, and the steps without a record so far; see `StepTimes`.
    stores: the names of its tables.
    definition: the id of the app's `Definition`; "" if it has none.
    own_inputs: the topics that it writes and that the app also reads as streams.
    command_senders: its steps that have sent commands which a reset would make them send again.
    loading: the tables that have not been read to their end since the app's first start.
    backfills: those that are not complete.
    routed: by routed topic, see `RoutedInput.input_offsets`.
    placement: the number of the app's `Placement`.
    backfilled: the whole range of each backfill, complete or not. Replays of earlier dead letters
        from that range leave its targets out.
    sinks: the topics of its sinks that have, or had, `backfill=True`; false once it has run without one.
    histories: by source with `history=True`, whether the task has had all its records.
    commit_number: increases with each of the task's commits, and jumps when the task starts.
    jumps: the last of these jumps. The numbers in between were never committed, or the broker lost them.
    offset: the one that was committed with it; tools may change that and keep the metadata.
    log_start: where that partition's log started when the task began to read it, so that earlier offsets
        are no gap; 0 once the offset has passed that. See `control/checks/input_gaps`.
    at_ms: when it was committed, by the wall clock.
    owner: HOST:PORT of the worker's HTTP server; "" without one.
    producer: the worker's transactional id; "" once it has released the task.
    member: the worker's member id; "" once it has released the task.
    topic_id: the id of the topic whose offset is committed; changes if the topic is recreated.
    leader_epoch: of that topic's partition, if time waits for it; see `runtime/leader_failures`.
    finished: the version log entry that asked the task to finish its in-flight work, once it has;
        see `versions`.
    stopped: the same, once it has processed all that it may read of the app's input.
    clock_ms: where the clock of its views stands still; 0 while it runs. See `jobs.clock`.
    is_idle: its input is silent, so downstream tasks do not wait for it.
    silent: those of its inputs that are silent, unless it is idle.
    has_ids_by_command, awaits_outboxes: only in the task of an aggregate; see `jobs.outboxes`.
    event_readers: the same, if it writes outboxes; see `analysis/event_readers.py`.
    acts_on_new_events: the task's input may be events whose calls or commands a reset would leave out.
    scans: those that are not complete.
    due: the steps that owe results, and those that wait for them.
    calls: by step.
    settled: while records wait for calls, the offsets below which all results are written, by topic.
    settled_by_step: the same for the records of one step, if those offsets are higher.
    unreported: its failed rows that wait for their report are of this commit or later; 0 if it has none.
    transactions: only in the views' task.
    ends: by step; only in clusters that end with their test or their run.
    held, late_steps: only under `flowlog dev` and `flowlog run`; see `jobs.backlog`.
    migrations: the `migrations_id` of the code that committed it.
    format: the app's, when it was stored; see `migrate_commit`. A task starts only from `FORMAT`.
    """

    stream_time_ms: int = msgspec.field(default=-1, name="t")
    writers: dict[str, str] = msgspec.field(default_factory=dict, name="w")
    done: dict[str, str] = msgspec.field(default_factory=dict, name="d")
    sent: dict[str, int] = msgspec.field(default_factory=dict, name="r")
    exchanges: tuple[str, ...] = msgspec.field(default=(), name="ch")
    seen_ms: int = msgspec.field(default=-1, name="sn")
    is_settling: bool = msgspec.field(default=False, name="se")
    clocks: dict[str, int] = msgspec.field(default_factory=dict, name="ck")
    delays_ms: dict[str, int] = msgspec.field(default_factory=dict, name="dl")
    join_hold: tuple[int, int] | None = msgspec.field(default=None, name="jh")
    first_times: dict[str, int] = msgspec.field(default_factory=dict, name="ft")
    step_times: dict[str, CommittedStepTime] = msgspec.field(default_factory=dict, name="rt")
    unused: tuple[str, ...] = msgspec.field(default=(), name="un")
    stores: tuple[str, ...] = msgspec.field(default=(), name="s")
    definition: str = msgspec.field(default="", name="df")
    own_inputs: tuple[str, ...] = msgspec.field(default=(), name="o")
    command_senders: tuple[str, ...] = msgspec.field(default=(), name="cs")
    loading: tuple[str, ...] = msgspec.field(default=(), name="l")
    backfills: tuple[Backfill, ...] = msgspec.field(default=(), name="b")
    routed: dict[str, dict[int, int]] = msgspec.field(default_factory=dict, name="ro")
    placement: int = msgspec.field(default=0, name="pl")
    backfilled: tuple[Backfill, ...] = msgspec.field(default=(), name="bd")
    sinks: dict[str, bool] = msgspec.field(default_factory=dict, name="bs")
    histories: dict[str, bool] = msgspec.field(default_factory=dict, name="hs")
    commit_number: int = msgspec.field(default=0, name="n")
    jumps: tuple[tuple[int, int], ...] = msgspec.field(default=(), name="j")
    offset: int = msgspec.field(default=-1, name="x")
    log_start: int = msgspec.field(default=START_UNKNOWN, name="lo")
    at_ms: int = msgspec.field(default=0, name="a")
    owner: str = msgspec.field(default="", name="h")
    producer: str = msgspec.field(default="", name="p")
    member: str = msgspec.field(default="", name="m")
    erasure: ErasureProgress = msgspec.field(default=NO_ERASURE, name="er")
    topic_id: str = msgspec.field(default="", name="i")
    leader_epoch: int = msgspec.field(default=-1, name="le")
    finished: int = msgspec.field(default=0, name="e")
    stopped: int = msgspec.field(default=0, name="st")
    clock_ms: int = msgspec.field(default=0, name="cl")
    is_idle: bool = msgspec.field(default=False, name="z")
    silent: tuple[str, ...] = msgspec.field(default=(), name="sl")
    has_ids_by_command: bool = msgspec.field(default=False, name="ic")
    awaits_outboxes: bool = msgspec.field(default=False, name="ao")
    event_readers: dict[str, tuple[str, ...]] = msgspec.field(default_factory=dict, name="ev")
    acts_on_new_events: bool = msgspec.field(default=False, name="ce")
    resync: ResyncProgress = msgspec.field(default=NO_RESYNC, name="rs")
    scans: tuple[TableScan, ...] = msgspec.field(default=(), name="rw")
    due: tuple[DueResults, ...] = msgspec.field(default=(), name="du")
    calls: dict[str, OpenCalls] = msgspec.field(default_factory=dict, name="ca")
    settled: dict[str, int] = msgspec.field(default_factory=dict, name="so")
    settled_by_step: dict[str, dict[str, int]] = msgspec.field(default_factory=dict, name="ss")
    unreported: int = msgspec.field(default=0, name="uf")
    transactions: TransactionWaits = msgspec.field(default=NO_WAITS, name="tx")
    ends: dict[str, StepEnd] = msgspec.field(default_factory=dict, name="en")
    held: HeldTime | None = msgspec.field(default=None, name="hd")
    late_steps: tuple[str, ...] = msgspec.field(default=(), name="hl")
    migrations: str = msgspec.field(default="", name="mg")
    format: int = msgspec.field(default=FORMAT, name="af")

    def time_of(self, store: str) -> int:
        """The stream time of a store's step, before the delay of earlier steps."""
        times = (time.state.time_ms for time in self.step_times.values() if store in time.stores)
        return min([self.stream_time_ms, *times])

    def calls_of(self, topics: Collection[str]) -> dict[str, OpenCalls]:
        """The `calls` that belong to the task which reads these topics now."""
        return {step: calls for step, calls in self.calls.items() if calls.topic in topics}

    @property
    def settled_ms(self) -> int:
        """The stream time that all its steps have, also those behind a call."""
        held_ms = (calls.time_ms for calls in self.calls.values() if calls.has_records)
        return min([self.stream_time_ms, *held_ms])

    def settled_offset(
        self, topic: str, committed_offset: int, beside: Collection[str] = ()
    ) -> int:
        """The offset below which no record of a topic waits for a call.

        `beside`: the steps whose calls do not count.
        """
        offset = min(committed_offset, self.settled.get(topic, committed_offset))
        if offset == committed_offset or not beside:
            return offset
        waiting = [step for step, calls in self.calls.items() if calls.has_records]
        offsets = (
            self.settled_by_step.get(step, {}).get(topic, offset)
            for step in waiting
            if step not in beside
        )
        return min([committed_offset, *offsets]) if waiting else offset

    @property
    def destinations(self) -> set[str]:
        """The repartition topics and exchanges that the task writes."""
        return {*self.sent, *self.exchanges}

    def has_filled(self, target: str) -> bool:
        """Whether the task has this table or writes this topic or exchange, and owes it no backfill."""
        if target in self.destinations and (self.scans or self.backfills):
            return False  # The rows of a table may still go there.
        is_known = target in self.stores or target in self.destinations or target in self.sinks
        return is_known and not any(target in backfill.targets for backfill in self.backfills)

    def lacks(self, commit_number: int) -> bool:
        """Whether this position does not follow from that commit, as after a broker's power cut."""
        is_skipped = any(last < commit_number < first for last, first in self.jumps)
        return is_skipped or commit_number > self.commit_number


class _Numbered(msgspec.Struct):
    """Commit metadata of which only the format numbers are decoded, which later formats keep."""

    commit_format: int = msgspec.field(default=0, name="flowlog")
    app_format: int = msgspec.field(default=0, name="af")


class _Compressed(_Numbered):
    """A position whose JSON is compressed with zlib and encoded in Base85."""

    zip: str = ""


def encode_position(position: TaskPosition) -> str:
    """The metadata of a commit. The format numbers come first."""
    position = structs.replace(position, format=FORMAT)
    rest = msgspec.json.encode(position).decode()[1:]
    plain = f'{{"flowlog":{COMMIT_FORMAT},"af":{FORMAT}{"" if rest == "}" else ","}{rest}'
    if len(plain) < PLAIN_BYTES_MAX:  # A client may add a NUL.
        return plain
    # In sorted order, the topics of one view follow each other, and share most of their names.
    in_order = structs.replace(position, sent=dict(sorted(position.sent.items())))
    packed = zlib.compress(msgspec.json.encode(_with_names(in_order, _abbreviated)))
    return msgspec.json.encode(
        _Compressed(COMMIT_FORMAT, FORMAT, b85encode(packed).decode())
    ).decode()


def _with_names(
    position: TaskPosition, convert: Callable[[Iterable[str]], Iterable[str]]
) -> TaskPosition:
    stores = tuple(convert(position.stores))
    exchanges = tuple(convert(position.exchanges))
    return structs.replace(position, stores=stores, exchanges=exchanges)


def _abbreviated(names: Iterable[str]) -> Iterator[str]:
    """The sorted names, each as the number of characters to cut off the previous one, and what to append.

    "a-join-1", "a-join-2" become "0 a-join-1", "1 2". So the parts of all views look alike, and compress well.
    """
    for previous, name in pairwise(["", *sorted(names)]):
        shared = len(commonprefix([previous, name]))  # noqa: RUF071 - these are no paths
        yield f"{len(previous) - shared} {name[shared:]}"


def _spelled_out(abbreviations: Iterable[str]) -> Iterator[str]:
    name = ""
    for abbreviation in abbreviations:
        cut, _, appended = abbreviation.partition(" ")
        yield (name := name[: len(name) - int(cut)] + appended)


def decode_position(metadata: str | None, offset: int | None = None) -> TaskPosition | None:
    """What `encode_position` wrote; None if somebody else committed that offset (a tool, a reset).

    Raises:
        NewerFormatError: a later release has committed it.
    """
    if not metadata or metadata == NOTHING_READ:
        return None
    try:
        numbers = msgspec.json.decode(metadata, type=_Numbered)
        number = max(numbers.commit_format, numbers.app_format)
        check_format(number, "the app's last commit", FORMAT)
        if packed := msgspec.json.decode(metadata, type=_Compressed).zip:
            metadata = zlib.decompress(b85decode(packed)).decode()
        if number < FORMAT:
            metadata = migrate_commit(metadata, number, is_compressed=bool(packed))
        position = msgspec.json.decode(metadata, type=TaskPosition)
        if packed:
            position = _with_names(position, _spelled_out)
    except msgspec.DecodeError, ValueError, zlib.error:
        log.warning("commit metadata of another program ignored: %.80r", metadata)
        return None
    return position if offset is None or position.offset in (-1, offset) else None


def last_definition(
    positions: Iterable[TaskPosition], find: Callable[[str], Definition | None]
) -> tuple[Definition, dict[str, str]]:
    """What the stored state was made with: each store and topic as of the last commit that defines it.

    Also returns, by store, the id of that definition if `find` does not have it.
    """
    stores: dict[str, StoreDefinition] = {}
    topics: dict[str, str] = {}
    lost: dict[str, str] = {}
    for position in sorted(positions, key=lambda position: position.commit_number):
        if not position.definition:
            continue
        if (definition := find(position.definition)) is not None:
            topics.update((topic, id_) for topic, id_ in definition.topics.items() if id_)
            for name in definition.stores.keys() & position.stores:
                stores[name] = definition.stores[name]
                lost.pop(name, None)
        else:
            for name in position.stores:
                lost[name] = position.definition
                stores.pop(name, None)
    return Definition(stores, topics), lost
