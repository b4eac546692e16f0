"""Decides at which offsets a sink resumes, and finds targets that do not fit their topic.

A sink's *target* is the table, file or other system that it writes to. A target's *position* is an
offset plus a *generation*, which grows with each repair or replay of the sink.

A worker asks whenever it opens the sink, and `flowlog sink resync` before it plans a repair.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from flowlog.client.bounded import BoundedReader, skip_deleted
from flowlog.client.errors import TIMED_OUT, ClientError
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.streams.connectors.protocols import ChecksumWriter, SinkRun, SinkWriter
from flowlog.streams.control.logs.connector_log import ConnectorLog, ResultsRepeated, SinkMoved
from flowlog.streams.ports import Admin
from flowlog.streams.stored.sink_positions import (
    GENERATION_SIZE,
    SinkCommit,
    checksum_of,
    is_checksum_for,
)
from flowlog.streams.topology.graph.connectors import DeclaredSink
from flowlog.wire.unread import MARKERS_MAX


@dataclass(frozen=True, slots=True)
class SinkPartition:
    """The facts about one partition of a sink's topic, from the target and from the cluster.

    position: the target's; None if it has none, or does not keep positions.
    reset: the last one that made the app write this sink's results again.
    has_target_record, has_claimed_record: whether the topic has the record whose checksum the target,
        or the commit, stores. None if that cannot be told.
    """

    number: int
    held: OffsetRange
    keeps_positions: bool
    position: int | None
    commit: SinkCommit | None
    moves: Sequence[SinkMoved] = ()
    reset: ResultsRepeated | None = None
    has_target_record: bool | None = None
    has_claimed_record: bool | None = None

    @property
    def first_offset(self) -> int:
        """From here on the topic has, or had, each result once."""
        return self.reset.ends.get(self.number, 0) if self.reset else 0


@dataclass(frozen=True, slots=True)
class SinkStart:
    """The decision where a sink resumes in one partition, or why it must not.

    problem: why it must not go on; "" if it may. The offset is then the nearest possible one.
    is_fork: the problem is that the target has records which the cluster has lost.
    is_gap: the problem is that the topic no longer has records which the target lacks.
    is_unchecked: the group has lost its offsets, and no checksum shows that the target lacks nothing.
    """

    commit: SinkCommit
    problem: str = ""
    is_fork: bool = False
    is_gap: bool = False
    is_unchecked: bool = False


def sink_id(app: str, name: str, topic_id: str) -> str:
    """See `SinkRun.id`."""
    return f"{app}/{name}/{topic_id}"


def run_of(sink: DeclaredSink, topic_id: str, partitions: Sequence[int]) -> SinkRun:
    """What the sink is opened with."""
    topic = sink.topic
    return SinkRun(
        id=sink_id(sink.app, sink.name, topic_id),
        topic=topic.name,
        partitions=partitions,
        key_type=topic.key_serde_or_text.type,
        value_type=topic.value_serde.row_type or topic.value_serde.type,
        is_table=sink.is_table,
        has_sessions=topic.key_serde_or_text.format == "session",
        key_names=topic.key_serde_or_text.key_names,
    )


def read_sink_commits(admin: Admin, sink: DeclaredSink, topic_id: str) -> dict[int, SinkCommit]:
    """What the sink's group has committed, by partition."""
    topics = admin.describe_topics([sink.topic.name]).items()
    parts = [
        (name, number) for name, identity in topics for number in range(identity.partition_count)
    ]
    own = admin.commits(sink.group, parts)  # Asking for all would list the cluster's topics.
    decoded = {
        commit.partition: SinkCommit.decode(commit.offset, commit.metadata, topic_id)
        for commit in own
    }
    return {number: commit for number, commit in decoded.items() if commit is not None}


def survey_sink(
    admin: Admin, sink: DeclaredSink, writer: SinkWriter, topic_id: str, numbers: Collection[int]
) -> list[SinkPartition]:
    """Gather what the target and the cluster say about these partitions.

    The target is asked first: another worker may move it, but only after telling the cluster.
    """
    stored = writer.stored_offsets()
    topic = sink.topic.name
    positions = dict(stored or {})
    checksums = writer.stored_checksums() if isinstance(writer, ChecksumWriter) else {}
    commits = read_sink_commits(admin, sink, topic_id)
    log = ConnectorLog(admin, sink.app).read()
    resets = log.find(ResultsRepeated, topic, topic_id) if sink.repeats_after_reset else []
    held = admin.offset_ranges([Partition(topic, number) for number in numbers])
    written = {
        number: (position % GENERATION_SIZE, checksums.get(number, 0))
        for number, position in positions.items()
    }
    claimed = {number: (commit.claimed or 0, commit.checksum) for number, commit in commits.items()}
    has_written, has_claimed = (_has_records(admin, held, wanted) for wanted in (written, claimed))
    return [
        SinkPartition(
            part.number,
            held[part],
            stored is not None,
            positions.get(part.number),
            commits.get(part.number),
            log.moves_of(sink.name, topic, topic_id),
            resets[-1] if resets else None,
            has_written.get(part.number),
            has_claimed.get(part.number),
        )
        for part in sorted(held)
    ]


def _has_records(
    admin: Admin, held: Mapping[Partition, OffsetRange], wanted: Mapping[int, tuple[int, int]]
) -> dict[int, bool]:
    """By partition, whether the topic has the wanted record.

    `wanted`: the offset after a record, and its checksum. Deleted records get no answer.
    """
    ranges = {}
    for part, offsets in held.items():
        offset, checksum = wanted.get(part.number, (0, 0))
        if is_checksum_for(checksum, offset) and offsets.start < offset <= offsets.end:
            ranges[part] = OffsetRange(offset - 1, offset)
    if not ranges:
        return {}
    for part, stable_offset in admin.stable_offsets(ranges).items():
        if stable_offset < ranges[part].end:
            raise ClientError(f"a transaction is open in {part}", code=TIMED_OUT)
    messages = BoundedReader(admin, ranges, on_deleted=skip_deleted)
    has_record = {
        message.partition(): checksum_of(message) == wanted[message.partition()][1]
        for message in messages
    }
    absent = [part for part in ranges if part.number not in has_record]
    if absent and admin.topic_settings(absent[0].topic).get("cleanup.policy") == "delete":
        now = admin.offset_ranges(absent)
        has_record |= {part.number: False for part in absent if now[part].start < ranges[part].end}
    return has_record


def start_of(sink: DeclaredSink, facts: SinkPartition) -> SinkStart:
    """Where a partition goes on."""
    where = Partition(sink.topic.name, facts.number)
    held = facts.held
    commit = _wanted_start(sink, facts)
    offset = commit.offset
    fork = _fork_offset(sink, facts, commit)
    if fork is not None:
        problem = (
            f"the target has {where} up to offset {offset}, but the cluster has lost some of these"
            " records, as after a restore"
        )
        return SinkStart(replace(commit, offset=max(held.start, fork)), problem, is_fork=True)
    if offset < held.start:
        problem = f"the target needs {where} from offset {offset}, but it starts at {held.start}"
        return SinkStart(replace(commit, offset=held.start), problem, is_gap=True)
    is_blank = facts.keeps_positions and facts.position is None
    later = (move for move in facts.moves if is_blank or move.generation > commit.generation)
    if any(move.after_absence and facts.number in move.starts for move in later):
        problem = f"the target is from before the app ran without the sink, and {where} lacks the changes of that time"
        return SinkStart(commit, problem)
    is_unchecked = commit.is_placeholder and _lacks_evidence(facts, offset)
    commit = replace(commit, is_placeholder=False)
    is_claimed = commit.claimed is not None and commit.written_offset <= commit.claimed <= held.end
    if facts.keeps_positions and (not is_claimed or facts.has_claimed_record is False):
        commit = replace(commit, claimed=offset, checksum=0)
    return SinkStart(commit, is_unchecked=is_unchecked)


def _lacks_evidence(facts: SinkPartition, offset: int) -> bool:
    """Whether the sink would pass over records, although no checksum shows that the target has them."""
    if facts.position is None or facts.has_target_record:
        return False
    return offset > min(facts.held.start, facts.position % GENERATION_SIZE)


def _wanted_start(sink: DeclaredSink, facts: SinkPartition) -> SinkCommit:
    number = facts.number
    position = facts.position
    held = facts.held
    last = facts.commit or SinkCommit(held.start, is_placeholder=True)
    moves = {move.generation: move for move in facts.moves if number in move.starts}
    if not facts.keeps_positions:
        if (generation := max(moves, default=0)) > last.generation:
            return SinkCommit(moves[generation].starts[number], generation=generation)
        return replace(last, position=None, claimed=None, checksum=0)
    if position is None:
        offset = 0 if sink.owns_topic else held.start
        if facts.reset and facts.reset.is_whole:
            offset = facts.first_offset
        elif last.position is None:  # It was to begin there.
            offset = min(offset, last.offset)
        return replace(last, offset=offset, position=None, generation=max(moves, default=0))
    generation, offset = divmod(position, GENERATION_SIZE)
    is_moved = generation > last.generation and generation in moves
    # Without the group's offsets, a resync vouches only for the position that it has set.
    if is_moved and (not last.is_placeholder or offset == moves[generation].starts[number]):
        claimed = max(last.claimed or 0, moves[generation].ends[number])
        last = SinkCommit(offset, claimed=min(claimed, held.end))
    elif position == last.position and offset < held.start <= last.offset:
        offset = held.start  # Only markers and aborted records were deleted.
    elif last.is_placeholder and not sink.owns_topic and 0 < held.start - offset <= MARKERS_MAX:
        offset = held.start  # Probably the same, but only the group knew. See `_lacks_evidence`.
    return replace(last, offset=offset, position=position, generation=generation)


def _fork_offset(sink: DeclaredSink, facts: SinkPartition, commit: SinkCommit) -> int | None:
    """Where the target's history probably parts from the topic's; None if it does not."""
    offset = commit.written_offset
    end = facts.held.end
    if facts.position is None:
        return end if offset > end else None
    later = (move for move in facts.moves if move.generation > commit.generation)
    limits = [end, *(move.forks.get(facts.number, end) for move in later)]
    # Results that are computed again may end with the same record, after other ones.
    if commit.claimed is not None and (sink.owns_topic or not facts.has_target_record):
        limits.append(commit.claimed)
    is_same = facts.has_target_record
    if is_same is None and commit.checksum:
        is_same = facts.has_claimed_record is not False and (commit.claimed or 0) <= end
    if offset > min(limits):
        return min(limits)
    if is_same is False:
        return min(offset, facts.commit.offset if facts.commit else offset)
    return None
