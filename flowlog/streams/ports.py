"""What a worker needs of a cluster and of the machine.

`runtime/kafka` implements these protocols with librdkafka, `runtime/direct` in whole batches, and
`runtime/memory` in memory. The rest of the runtime knows only the protocols, so `app.test()` and the
simulation run the code that a worker runs. Unless a method says otherwise, it raises `ClientError`
when the cluster refuses or is away.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final, Protocol

from flowlog.errors import FlowlogError

if TYPE_CHECKING:
    from flowlog.client.offsets import OffsetRange, Partition
    from flowlog.client.settings import ClientSettings
    from flowlog.client.topics import TopicIdentity
    from flowlog.streams.runtime.calls.call_pool import CallPool
    from flowlog.streams.runtime.results.outputs import OutRow, Refused
    from flowlog.streams.state.entry import ChangelogRow
    from flowlog.streams.stored.positions import TaskPosition
    from flowlog.streams.stored.versions import Versions
    from flowlog.streams.topology.definition import Definition
    from flowlog.streams.topology.topology import Topology

BATCH_RECORDS: Final = 1_000  # a worker that has so many to process has a backlog
OFFSET_UNKNOWN: Final = -1001

TopicPart = tuple[str, int]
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


@dataclass(slots=True)
class Polled:
    """Messages by partition, and the end offsets of the partitions that were read to their end.

    A message has the methods of confluent-kafka's `Message`.
    """

    batches: dict[TopicPart, list[Any]] = field(default_factory=dict)
    ends: dict[TopicPart, int] = field(default_factory=dict)


class CommitRefusedError(FlowlogError):
    """The commit failed; all work since the last commit must be redone."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"commit refused: {reason}", code="COMMIT_REFUSED")


class MetadataTooLargeError(CommitRefusedError):
    """The commit exceeds the cluster's `offset.metadata.max.bytes`."""


class SendError(FlowlogError):
    """A record was permanently rejected: not authorized, or no such topic."""

    def __init__(self, message: str, *, is_denial: bool = False) -> None:
        super().__init__(message, code="NOT_ALLOWED" if is_denial else "SEND_FAILED")


class Clock(Protocol):
    """The time, as a worker sees it."""

    def now_ms(self) -> int:
        """Milliseconds since 1970; it may jump."""
        ...

    def monotonic_s(self) -> float:
        """Seconds since any moment, for timeouts; it never goes back."""
        ...

    def thread_time_s(self) -> float:
        """The processor time that the calling thread has used."""
        ...

    def sleep(self, duration_s: float) -> None:
        """Let time pass."""
        ...


class Background(Protocol):
    """`Work` that has been started."""

    def wake(self) -> None:
        """End its current pause, or else its next one."""
        ...

    def wait_for(self, event: threading.Event, timeout_s: float | None = None) -> bool:
        """Wait until the work sets the event; False after the timeout."""
        ...

    def join(self) -> None:
        """Wake it and wait for its end. The caller has told it to stop."""
        ...


class GroupListener(Protocol):
    """Follows a member's rebalances. It is called from within `GroupInput.poll` and `close`."""

    def before_assigned(self, parts: Sequence[TopicPart]) -> Sequence[TopicPart]:
        """Take new partitions; return those whose tasks are whole, earlier ones included.

        After a transient error it is called again.
        """
        ...

    def on_assigned(self, partitions: Sequence[Committed]) -> Collection[TopicPart]:
        """Take the offsets of the whole tasks; return the partitions that must start paused."""
        ...

    def on_revoked(self, partitions: Collection[TopicPart]) -> None:
        """The member may still commit these partitions, until it returns."""
        ...

    def on_lost(self) -> None:
        """The group has gone on without this member."""
        ...


class GroupInput(Protocol):
    """A member of the app's group. It reads committed records only."""

    is_assigned: bool
    poll_interval_s: float
    """The group drops a member that does not poll for this long."""
    is_incremental: bool
    """Whether a rebalance moves only some partitions instead of revoking all of them."""
    assignor: str

    @property
    def last_error_s(self) -> float:
        """When a broker was last unreachable; the worker's backlog is unknown at such times."""
        ...

    def subscribe(self, listener: GroupListener) -> None:
        """Join the group."""
        ...

    def poll(self, timeout_s: float, *, limit: int = BATCH_RECORDS) -> Polled:
        """Return up to about `limit` messages, waiting only for the first."""
        ...

    def keep_alive(self) -> None:
        """Restart the poll interval without taking part in a rebalance."""
        ...

    def pause(self, parts: Collection[TopicPart]) -> None:
        """Stop fetching these partitions."""
        ...

    def resume(self, parts: Collection[TopicPart]) -> None:
        """Fetch them again. Their end is reported again too."""
        ...

    def read_again(self, offsets: Mapping[TopicPart, int]) -> None:
        """Seek; `OFFSET_UNKNOWN` means where a partition without an offset starts."""
        ...

    def seen_ends(self, parts: Collection[TopicPart]) -> dict[TopicPart, int]:
        """The high watermarks as of each partition's last fetch; sends no request."""
        ...

    def find_cut_off(self, parts: Collection[TopicPart], now_s: float) -> set[TopicPart]:
        """Called periodically with the fetched partitions: those whose leader is silent."""
        ...

    def confirmed_s(self, part: TopicPart, seen_end: int) -> float:
        """A time at which the leader had no records beyond this result of `seen_ends`, or -inf."""
        ...

    def ask_leaders(self, parts: Collection[TopicPart]) -> None:
        """Have `confirmed_s` advance soon; does not block."""
        ...

    def committed(self, parts: Collection[TopicPart]) -> Sequence[Committed]:
        """The group's last commit. It fails while an open transaction holds one of the offsets."""
        ...

    def member_id(self) -> str:
        """This member's id; "" before it has one. Thread-safe."""
        ...

    def is_group_waiting(self) -> bool:
        """Whether a rebalance may need this member to poll, or has gone on without it."""
        ...

    def rejoin(self) -> None:
        """Have new partitions assigned."""
        ...

    def close(self) -> None:
        """Leave the group. Safe to call twice."""
        ...


class Output(Protocol):
    """Writes rows, and commits them with the input offsets.

    Its methods raise `CommitRefusedError` when the work since the last commit is lost.
    """

    transactional_id: str
    """Empty without transactions."""

    def send(self, topic: str, rows: Sequence[OutRow], partition: int = -1) -> Sequence[Refused]:
        """Write rows; return those that the topic cannot take."""
        ...

    def send_to(self, topic: str, partition: int, rows: Sequence[ChangelogRow]) -> None:
        """Write rows to a partition."""
        ...

    def commit(self, offsets: Sequence[Committed], member: Any, give_up: GiveUp) -> bool:
        """Commit the rows and the offsets; False if `give_up` ended the wait for a broker.

        `member`: the `GroupInput` of the same transport.
        """
        ...

    def roll_back(self) -> None:
        """Discard the rows sent since the last commit, as far as possible."""
        ...

    def replace_failed_producer(self) -> None:
        """Recover from a failure. That also aborts the open transaction."""
        ...

    def end_transaction_of(self, transactional_id: str) -> None:
        """End another worker's open transaction. If it is alive, it starts from its last commit."""
        ...

    def is_expiring(self) -> bool:
        """Whether an open transaction has used up half of its time."""
        ...

    def close(self) -> None:
        """Drop what is not committed."""
        ...


class PartitionReader(Protocol):
    """Reads the committed records of some partitions, outside of any group."""

    def assign(self, offsets: Mapping[TopicPart, int]) -> None:
        """Read only these partitions, from these offsets."""
        ...

    def unassign(self, part: TopicPart) -> None:
        """Stop reading one of them."""
        ...

    def poll(self, timeout_s: float, *, limit: int) -> Polled:
        """Wait until it has `limit` messages, or the time is over.

        An end is the last stable offset: an open transaction may hide later records.
        """
        ...

    def seen_ends(self, parts: Collection[TopicPart]) -> dict[TopicPart, int]:
        """See `GroupInput.seen_ends`."""
        ...

    def close(self) -> None:
        """Close its connections."""
        ...


class ClusterView(Protocol):
    """Reads topics, offsets and commits. Open transactions do not hold it up."""

    def topic_names(self) -> Collection[str]:
        """All topics."""
        ...

    def describe_topics(self, names: Collection[str]) -> Mapping[str, TopicIdentity]:
        """Those of these topics that exist."""
        ...

    def offset_ranges(self, parts: Collection[Partition]) -> dict[Partition, OffsetRange]:
        """From the first offset to the high watermark."""
        ...

    def end_offsets(self, parts: Collection[Partition]) -> dict[Partition, int]:
        """The high watermarks."""
        ...

    def stable_offsets(self, parts: Collection[Partition]) -> dict[Partition, int]:
        """Where a reader of committed records stops."""
        ...

    def commits(self, group: str, parts: Collection[TopicPart]) -> Sequence[Committed]:
        """A group's offsets for those of these partitions that have one. Task thread only."""
        ...

    def positions(self, group: str) -> dict[TopicPart, TaskPosition]:
        """What an app's tasks have committed."""
        ...

    def open_reader(self, *, is_strict: bool = False) -> PartitionReader:
        """A reader outside the group.

        `is_strict`: its `poll` raises errors that may pass, instead of logging them.
        """
        ...

    def close(self) -> None:
        """Close the connections of `commits`."""
        ...


class AppTopics(Protocol):
    """The topics of a running app. Its checks raise when one was deleted, recreated or expanded."""

    topology: Topology
    """The app, with what earlier runs have decided for it."""
    counts: dict[str, int]
    """The partition counts; updated in place."""
    ids: Mapping[str, str]
    cluster_id: str
    """Empty if the cluster does not tell."""
    definition_id: str
    """Of the app's `Definition`, which is in its definition log; "" if it needs none."""

    def find_definition(self, definition_id: str) -> Definition | None:
        """The definition that a commit names; None if the log has lost it. It may read the log."""
        ...

    def check(self) -> None:
        """Check now."""
        ...

    def maybe_check(self) -> None:
        """Check periodically, without blocking."""
        ...

    def check_before_commit(self) -> None:
        """Check that no key has moved to a new partition."""
        ...

    def take_growth(self) -> bool:
        """Whether there are new partitions since the last call."""
        ...

    def check_gap(self, part: TopicPart, offset: int, messages: Sequence[Any]) -> None:
        """These messages came when `offset` was expected: report rows lost to compaction."""
        ...

    def maybe_trim(self, tasks: Sequence[Any]) -> None:
        """Periodically delete what these tasks have consumed of their repartition topics."""
        ...


class TopicMatches(Protocol):
    """The topics that match an app's patterns; see `MatchWatch`."""

    @property
    def has_changed(self) -> bool:
        """Whether the worker has to end its session, and start another."""
        ...

    def start(self) -> Topology:
        """The topology with the topics that match now."""
        ...

    def refresh(self) -> bool:
        """Look now; return `has_changed`."""
        ...

    def startable(self, parts: Sequence[TopicPart]) -> Sequence[TopicPart]:
        """The assigned partitions whose tasks may start."""
        ...

    def check_commit(self) -> None:
        """Raises CommitRefusedError if a topic is gone."""
        ...

    def close(self) -> None:
        """Stop looking."""
        ...


class VersionStore(Protocol):
    """Says which version of an app is live; see `VersionLog`."""

    versions: Versions

    def refresh(self) -> Versions:
        """Read to the current end."""
        ...

    def poll(self) -> Versions:
        """What has arrived so far; does not block."""
        ...

    def append(self, entry: Versions) -> bool:
        """Append an entry; return whether it took effect."""
        ...

    def close(self) -> None:
        """Close the connection."""
        ...


class Transport(Protocol):
    """One worker's way to a cluster, and its machine."""

    @property
    def settings(self) -> ClientSettings:
        """What the user has chosen."""
        ...

    @property
    def clock(self) -> Clock:
        """The worker's clock."""
        ...

    def start(self, name: str, work: Work) -> Background:
        """Run work beside the tasks."""
        ...

    def open_calls(self) -> CallPool:
        """Where the calls of async steps run."""
        ...

    def open_view(self, *, is_quick: bool = False) -> ClusterView:
        """`is_quick`: it times out soon, for requests that hold up the tasks."""
        ...

    def open_versions(self, app: str) -> VersionStore:
        """`app`: the name without a version."""
        ...

    def open_matches(self, topology: Topology) -> TopicMatches:
        """Nothing connects yet."""
        ...

    def prepare_topics(self, topology: Topology, *, partitions: int | None) -> AppTopics:
        """Check that the app fits what it has stored, create its missing topics, and log its definition."""
        ...

    def open_output(self, app: str, *, is_transactional: bool, stop: threading.Event) -> Output:
        """A broker that is away is waited for until `stop` is set."""
        ...

    def open_input(self, topology: Topology, stop: threading.Event) -> GroupInput:
        """A member that has not joined yet."""
        ...
