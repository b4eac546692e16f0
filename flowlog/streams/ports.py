"""The interfaces (ports) through which workers and commands use a Kafka cluster and the machine.

`transports` implements these protocols. `runtime` and `control` know only the protocols, so `app.test()`
and the simulation run the real code. Unless a method says otherwise, it raises `ClientError` when the
cluster refuses or is away.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from typing import Any, Final, NamedTuple, Protocol

from flowlog.client.bounded import Clock as Clock
from flowlog.client.bounded import LogAccess
from flowlog.client.errors import ClientError, is_transient
from flowlog.client.groups import GroupDetail, GroupMember
from flowlog.client.offsets import Partition
from flowlog.client.polling import PartitionReader as PartitionReader
from flowlog.client.polling import Polled as Polled
from flowlog.client.polling import TopicPart as TopicPart
from flowlog.client.reach import Broker as Broker
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, TopicIdentity
from flowlog.errors import FlowlogError
from flowlog.streams.records import Headers
from flowlog.streams.state.entry import ChangelogRow
from flowlog.streams.stored.positions import TaskPosition, decode_position
from flowlog.streams.topology.topology import Topology

BATCH_RECORDS: Final = 1_000  # a worker that has so many to process has a backlog
OFFSET_UNKNOWN: Final = -1001
INTERRUPTED: Final = "UPGRADE_INTERRUPTED"
EXPIRED_WRITER: Final = "?"
"""In place of a writer whose transactional id the brokers have forgotten, as they do after a week."""

OutRow = tuple[bytes | None, bytes | None, int, "Headers | None", Any]
"""Key, value, timestamp in ms, headers, and the message that it came from (None: a table's row; or
a `SentBy`)."""

OUT_KEY: Final = 0
OUT_VALUE: Final = 1
OUT_TIMESTAMP: Final = 2
OUT_HEADERS: Final = 3
OUT_MESSAGE: Final = 4


Refused = tuple[Exception, OutRow]
"""A row that cannot be written (too large, for example), and the reason."""

BY_KEY: Final = -1
"""In place of a partition: it follows from the key. The number is librdkafka's."""


GiveUp = Callable[[], bool]
"""Called while a commit waits for a broker; true ends the wait."""
Work = Iterator[float]
"""Work in the background, in small steps. Each yields the seconds to pause before the next."""


@dataclass(frozen=True, slots=True)
class Committed:
    """A group's offset for a partition, negative if it has none, and the metadata stored with it."""

    topic: str
    partition: int
    offset: int
    metadata: str | None


@dataclass(frozen=True, slots=True)
class GroupTerms:
    """The subscription with which a consumer joins its group: topics, assignment and start offsets.

    together: the sets of topics whose partitions of one number must go to one member.
    tables: topics in which only a task's own commit counts, whatever offset a tool has set.
    from_start: topics for which `auto.offset.reset` does not count.
    connector_id: the client id, if it is a connector's member. Such a group has the classic protocol
        and the assignor `roundrobin`.
    from_the_end: the topic of the views' task, if there is one. The assignor `range` would give it to
        the first member, which has the most other tasks.
    unhurried: topics that a consumer may fetch less often, because no command waits for them. These are
        the events and outcomes of aggregates, which mostly bring a task what it has written itself.
    """

    group: str
    topics: Sequence[str]
    together: tuple[frozenset[str], ...] = ()
    tables: Collection[str] = ()
    from_start: Collection[str] = ()
    connector_id: str = ""
    from_the_end: Collection[str] = ()
    unhurried: Collection[str] = ()

    @classmethod
    def of(cls, topology: Topology) -> GroupTerms:
        tables = topology.table_topics()
        topics = topology.source_topics()
        from_start = {*tables, *topology.matched_counts()}
        of_views = [part.topics[0] for part in topology.sub_topologies if part.exchanges]
        together = topology.topic_sets()
        echoes = topology.echo_topics()
        return cls(
            topology.app,
            topics,
            together,
            tables,
            from_start,
            from_the_end=of_views,
            unhurried=echoes,
        )

    def usable(self, entry: Committed) -> Committed:
        if entry.topic in self.tables and decode_position(entry.metadata, entry.offset) is None:
            return replace(entry, offset=OFFSET_UNKNOWN)
        return entry


@dataclass(frozen=True, slots=True)
class ClusterShape:
    """A cluster's id, brokers and replicas.

    `cluster_id` is "" if the cluster does not tell. A topic counts its least replicated partition.
    """

    cluster_id: str
    broker_count: int
    replica_counts: Mapping[str, int]


class Replicas(NamedTuple):
    """The number of a partition's replicas, and of those that are in sync."""

    total_count: int
    in_sync_count: int


class CommitRefusedError(FlowlogError):
    """The error for a failed commit: all work since the last commit must be redone."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"commit refused: {reason}", code="COMMIT_REFUSED")


class MetadataTooLargeError(CommitRefusedError):
    """The error for a commit that exceeds the cluster's `offset.metadata.max.bytes`."""


class SendError(FlowlogError):
    """The error for a record that was permanently rejected: not authorized, or no such topic."""

    def __init__(self, message: str, *, is_denial: bool = False) -> None:
        super().__init__(message, code="NOT_ALLOWED" if is_denial else "SEND_FAILED")


class Background(Protocol):
    """A handle to wake or wait for background work that `Transport.start` has begun."""

    def wake(self) -> None:
        """End its current pause, or else its next one."""

    def wait_for(self, event: threading.Event, timeout_s: float | None = None) -> bool:
        """Wait until the work sets the event; False after the timeout."""

    def join(self, timeout_s: float | None = None) -> bool:
        """Wake it and wait for its end; False after the timeout. The caller has told it to stop."""


class GroupListener(Protocol):
    """A listener for a group member's rebalances.

    It is called from within `GroupInput.poll` and `close`.
    """

    def before_assigned(self, parts: Sequence[TopicPart]) -> Sequence[TopicPart]:
        """Take new partitions; return those whose tasks are whole, earlier ones included.

        After a transient error it is called again.
        """

    def on_assigned(self, partitions: Sequence[Committed]) -> Collection[TopicPart]:
        """Take the offsets of the whole tasks; return the partitions that must start paused."""

    def on_revoked(self, partitions: Collection[TopicPart]) -> None:
        """The member may still commit these partitions, until it returns."""

    def on_lost(self) -> None:
        """The group has gone on without this member."""


class GroupInput(Protocol):
    """A member of a consumer group. It reads committed records only."""

    is_assigned: bool
    poll_interval_s: float
    """The group drops a member that does not poll for this long."""
    is_incremental: bool
    """Whether a rebalance moves only some partitions instead of revoking all of them."""
    assignor: str
    from_the_end: Collection[str] = ()
    """Those of its `GroupTerms`, if it assigns them in that way. librdkafka does not."""
    next_member_id: str = ""
    """The id that it will join with, if that is known and only some partitions will move."""
    may_revoke: Callable[[Collection[TopicPart]], bool] | None = None
    """Asked at each poll before only some partitions are revoked, until it is true. The member reads on
    meanwhile. librdkafka cannot wait like that, and does not ask."""

    @property
    def last_error_s(self) -> float:
        """When a broker was last unreachable; the worker's backlog is unknown at such times."""

    def subscribe(self, listener: GroupListener) -> None:
        """Join the group."""

    def poll(self, timeout_s: float, *, limit: int = BATCH_RECORDS) -> Polled:
        """Return up to about `limit` messages, waiting only for the first."""

    def linger(self, wait_s: float, *, limit: int) -> Polled:
        """Like `poll`, but return what there is after the whole wait. That costs one fetch."""

    def keep_alive(self) -> None:
        """Restart the poll interval without taking part in a rebalance."""

    def pause(self, parts: Collection[TopicPart]) -> None:
        """Stop fetching these partitions."""

    def resume(self, parts: Collection[TopicPart]) -> None:
        """Fetch them again. Their end is reported again too."""

    def read_again(self, offsets: Mapping[TopicPart, int]) -> None:
        """Seek; `OFFSET_UNKNOWN` means where a partition without an offset starts."""

    def seen_ends(self, parts: Collection[TopicPart]) -> dict[TopicPart, int]:
        """The high watermarks as of each partition's last fetch; sends no request."""

    def find_cut_off(self, parts: Collection[TopicPart], now_s: float) -> set[TopicPart]:
        """Called periodically with the fetched partitions: those whose leader is silent."""

    def confirmed_s(self, part: TopicPart, seen_end: int) -> float:
        """A time at which the leader had no records beyond this result of `seen_ends`, or -inf."""

    def leader_epoch(self, part: TopicPart) -> int:
        """The last one that the client has heard of, or -1; does not block."""

    def connection_lost_s(self, part: TopicPart) -> float:
        """When an open connection to its leader last timed out, or -inf. It may be another broker's."""

    def ask_leaders(self, parts: Collection[TopicPart]) -> None:
        """Have `confirmed_s` advance soon; does not block."""

    def committed(self, parts: Collection[TopicPart]) -> Sequence[Committed]:
        """The group's last commit. It fails while an open transaction holds one of the offsets."""

    def member_id(self) -> str:
        """This member's id; "" before it has one. Thread-safe."""

    def is_group_waiting(self) -> bool:
        """Whether a rebalance may need this member to poll, or has gone on without it."""

    def rejoin(self) -> None:
        """Have new partitions assigned."""

    def close(self) -> None:
        """Leave the group. Safe to call twice."""


class SignedRows(Sequence[OutRow]):
    """Rows whose values get a *signature*: a suffix that names the task which writes them.

    A sender that knows this class need not copy them.
    """

    def __init__(self, unsigned: Sequence[OutRow], signature: bytes) -> None:
        self.unsigned = unsigned
        self.signature = signature

    def __len__(self) -> int:
        return len(self.unsigned)

    def __getitem__(self, at: Any) -> Any:
        return list(self)[at]

    def __iter__(self) -> Iterator[OutRow]:
        for key, value, time_ms, headers, message in self.unsigned:
            yield key, (value or b"") + self.signature, time_ms, headers, message


class Sender(Protocol):
    """A producer: writes records (rows) to topics."""

    def send(
        self, topic: str, rows: Sequence[OutRow], partition: int = BY_KEY
    ) -> Sequence[Refused]:
        """Write rows; return those that the topic cannot take."""

    def send_to(self, topic: str, partition: int, rows: Sequence[ChangelogRow]) -> None:
        """Write rows to a partition."""


class Output(Sender, Protocol):
    """A worker's producer, which writes rows and commits them with the input offsets.

    Its methods raise `CommitRefusedError` when the work since the last commit is lost.
    """

    transactional_id: str
    """Empty without transactions."""

    @property
    def has_met_limit(self) -> bool:
        """Whether a topic has rejected rows. After `roll_back`, `send` returns such rows."""

    def commit(self, offsets: Sequence[Committed], member: Any, give_up: GiveUp) -> bool:
        """Commit the rows and the offsets; False if `give_up` ended the wait for a broker.

        `member`: the `GroupInput` of the same transport.
        """

    def roll_back(self) -> None:
        """Discard the rows sent since the last commit, as far as possible."""

    def replace_failed_producer(self) -> None:
        """Recover from a failure. That also aborts the open transaction."""

    def end_transaction_of(self, transactional_id: str) -> None:
        """End another worker's open transaction. If it is alive, it starts from its last commit."""

    def is_expiring(self, in_s: float = 0.0) -> bool:
        """Whether an open transaction has used up half of its time, or will have `in_s` from now."""

    def close(self) -> None:
        """Drop what is not committed."""


class AdminTransaction(Protocol):
    """A command's transaction: writes records together with the offsets of a group without members."""

    def write(self, part: Partition, *rows: OutRow) -> None: ...

    def commit(self, offsets: Mapping[Partition, tuple[int, str]]) -> None:
        """Commit the records, and the offsets with their metadata. The next transaction begins."""

    def abort(self) -> None:
        """Abort the records once the brokers have appended them. Nothing may follow."""


class Admin(LogAccess, Protocol):
    """An admin client, which reads and changes topics and groups.

    Open transactions do not hold it up.
    """

    def describe_cluster(self) -> ClusterShape: ...

    def in_background[T](self, call: Callable[[], T]) -> Future[T]:
        """Make requests without waiting for them."""

    # Brokers

    def broker_count(self) -> int: ...

    def has_one_replica_by_default(self, topic: str) -> bool:
        """Whether this new topic would get one replica, as far as is known without anybody's choice."""

    def needed_brokers(
        self, topics: Collection[str], group: str, transactional_id: str
    ) -> set[Broker]:
        """The leaders of these topics, and the coordinators of the group and of the id, if any."""

    def silent_brokers(self, brokers: Collection[Broker]) -> set[Broker]:
        """The given brokers that do not respond."""

    def running_brokers(self, brokers: Collection[Broker]) -> set[Broker]:
        """The given brokers that the cluster hears from. It fails without an active controller."""

    # Topics

    def partition_counts(self) -> dict[str, int]:
        """The partition counts of all topics that the ACLs show."""

    def partitions(self, topics: Iterable[str]) -> list[Partition]:
        """The partitions of those of these topics that exist."""
        counts = self.partition_counts()
        return [
            Partition(name, number)
            for name in sorted(topics)
            for number in range(counts.get(name, 0))
        ]

    def describe_topics(self, names: Collection[str]) -> Mapping[str, TopicIdentity]:
        """Describe those of these topics that exist."""

    def replicas(self, topics: Collection[str]) -> Mapping[TopicPart, Replicas]:
        """Count the replicas of the partitions of those of these topics that exist."""

    def refuse_hidden(self, names: Collection[str]) -> None:
        """Raises NOT_ALLOWED if one of these unlisted topics may be hidden, and not absent."""

    def may_read_and_write(self, name: str) -> bool:
        """Whether the ACLs allow both on an existing topic. True if the cluster does not tell."""

    def topic_settings(self, name: str) -> Mapping[str, str]:
        """A topic's settings. Empty if the topic is missing or may not be described."""

    def has_own_setting(self, name: str, setting: str) -> bool:
        """Whether it is set on the topic, which otherwise has the brokers' value."""

    def has_built_in_retention(self, name: str) -> bool:
        """Whether nobody has set the topic's retention time, on the topic or on the brokers."""

    def alter_topic(self, name: str, settings: Mapping[str, str]) -> None:
        """Change these settings. The topic keeps its other settings."""

    def create_topic(self, topic: NewTopic, *, validate_only: bool = False) -> None: ...

    def add_partitions(self, name: str, total_count: int) -> None: ...

    def delete_topic(self, name: str) -> None: ...

    # Records

    def end_offsets(self, parts: Collection[Partition]) -> dict[Partition, int]:
        """The high watermarks."""

    def offsets_at(self, parts: Collection[Partition], time_ms: int) -> dict[Partition, int]:
        """The first offsets with this time or a later one; the end where there is none."""

    def is_compacted(self, part: Partition, start_offset: int, end_offset: int) -> bool:
        """Whether compaction has removed records between these offsets."""

    def writers(self, topic: str) -> set[str]:
        """Who wrote its records, by the `app` of `open_output`. It fetches all, but decodes none.

        "" stands for writers without transactions; see also `EXPIRED_WRITER`.
        """

    def waited_s(self, part: Partition, offset: int) -> float | None:
        """How long ago the first record from this offset on was appended; None if it is unknown."""

    def append(self, topic: str, rows: Sequence[OutRow]) -> None:
        """Write to partition 0, and wait for the acknowledgement."""

    def delete_records(self, before: Mapping[Partition, int]) -> None: ...

    # Groups and transactions

    def group_names(self) -> Collection[str]: ...

    def describe_group(self, group: str) -> GroupDetail | None: ...

    def members(self, group: str) -> tuple[GroupMember, ...]:
        detail = self.describe_group(group)
        return () if detail is None else detail.members

    def commits(
        self, group: str, parts: Collection[TopicPart] | None = None, *, is_stable: bool = False
    ) -> Sequence[Committed]:
        """A group's offsets; by default all. `is_stable`: fail while an open transaction holds one."""

    def positions(self, group: str) -> dict[TopicPart, TaskPosition]:
        """What an app's tasks have committed."""
        decoded = (
            (commit, decode_position(commit.metadata, commit.offset))
            for commit in self.commits(group)
        )
        return {
            (commit.topic, commit.partition): position
            for commit, position in decoded
            if position is not None
        }

    def set_offsets(
        self, group: str, offsets: Mapping[Partition, int], metadata: Mapping[Partition, str]
    ) -> None:
        """Set a group's offsets. Raises GROUP_NOT_EMPTY if the group has members."""

    def held_topics(self, group: str) -> frozenset[str] | None:
        """The topics whose unread records the brokers keep for a group; None if they cannot do that."""

    def set_held_topics(self, group: str, topics: Collection[str]) -> None:
        """Replace the `held_topics`. The group need not exist yet."""

    def keeps_unread_records(self, group: str) -> bool:
        """Whether the brokers are known to hold topics. Those also count retention from the write."""
        try:
            return self.held_topics(group) is not None
        except ClientError as error:
            if is_transient(error):
                raise
            return False

    def delete_group(self, group: str) -> None:
        """Delete a group. Raises GROUP_NOT_EMPTY or GROUP_NOT_FOUND."""

    def end_transaction_of(self, transactional_id: str) -> None:
        """End a worker's open transaction; see `Output.end_transaction_of`."""

    def transaction(
        self, group: str, *, is_bulk: bool = False
    ) -> AbstractContextManager[AdminTransaction]:
        """Begin a transaction.

        It aborts the group's earlier one, whose user gets the code `INTERRUPTED`.

        `is_bulk`: write whole batches if the transport can.
        """


class Transport(Protocol):
    """The factory for one worker's consumers, producers and admin clients.

    It also provides the worker's clock and threads.
    """

    @property
    def settings(self) -> ClientSettings:
        """What the user has chosen."""

    @property
    def clock(self) -> Clock:
        """The worker's clock."""

    def start(self, name: str, work: Work) -> Background:
        """Run work beside the tasks."""

    def open_admin(self, *, is_quick: bool = False) -> Admin:
        """Open an admin. A quick one times out soon, for requests that hold up the tasks."""

    def open_output(
        self, app: str, *, is_transactional: bool, stop: threading.Event, fixed_id: str = ""
    ) -> Output:
        """Open an output.

        A broker that is away is waited for until `stop` is set.

        `fixed_id`: the transactional id, which fences its last user; a new one if empty.
        """

    def open_input(self, terms: GroupTerms, stop: threading.Event) -> GroupInput:
        """A member that has not joined yet."""
