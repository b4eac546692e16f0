"""The interface between `ShardRuntime` and a coordinator's pure state machine.

A *shard* is a coordinator's state for one partition of its internal topic.

The group, transaction and share coordinators each implement `Machine`, whose records are stored in
a `CommitLog`.

`DeadlineQueue` orders a machine's timers, and `partition_for` maps a key to its shard.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from functools import lru_cache
from typing import Any, Final, NamedTuple, Protocol, cast

from kio.schema.errors import ErrorCode

UNANSWERED: Final = object()


class Now(NamedTuple):
    """The current time, on both the monotonic clock and the wall clock."""

    monotonic_ms: int  # for deadlines: never goes back
    wall_ms: int  # for what is stored: milliseconds since 1970, UTC


class Reply[R]:
    """A response of type `R` that is set once, now or later. The machine sets it; the runtime awaits it."""

    __slots__ = ("_listener", "_value")

    def __init__(self) -> None:
        self._value: Any = UNANSWERED
        self._listener: Callable[[], None] | None = None

    @property
    def is_answered(self) -> bool:
        return self._value is not UNANSWERED

    @property
    def value(self) -> R:
        assert self.is_answered, "the reply has no value yet"
        return cast(R, self._value)

    def answer(self, value: R) -> None:
        """Give the answer; a second one is a bug of the machine."""
        assert not self.is_answered, f"answered twice: {self._value!r}, then {value!r}"
        self._value = value
        if self._listener is not None:
            self._listener()

    def listen(self, listener: Callable[[], None]) -> None:
        """Call `listener` when the answer comes; at most one may listen, before the answer."""
        assert self._listener is None, "a reply has one listener"
        assert not self.is_answered, "the reply is already complete"
        self._listener = listener


class Decision[R, Rec](NamedTuple):
    """A state machine's result for a request or timer: a response (`R`), and records (`Rec`) to write.

    `response` is sent once `records` are committed. A `Reply` is sent when it is answered, so a
    reply that depends on the records must be answered in `on_written`. That callback runs once:
    with `none` when the records are committed, otherwise with the error for the client.

    Records with `may_be_lost` count as committed at once, and reach the disk with later ones.
    """

    response: R | Reply[R]
    records: tuple[Rec, ...] = ()
    on_written: Callable[[ErrorCode, Now], None] | None = None
    may_be_lost: bool = False


class RecordProducer(NamedTuple):
    """The producer whose transaction a record belongs to."""

    producer_id: int
    producer_epoch: int


class CoordinatorRecord(NamedTuple):
    """One record of an internal topic. A value of None is a tombstone: the key is forgotten."""

    key: bytes
    value: bytes | None
    producer: RecordProducer | None = None


class CoordinatorMarker(NamedTuple):
    """A transaction marker: commits or aborts the producer's pending records.

    `transaction_version` sets how strictly the log validates the epoch; it is not stored.
    """

    producer: RecordProducer
    is_commit: bool
    coordinator_epoch: int
    transaction_version: int = 0


type LogEntry = CoordinatorRecord | CoordinatorMarker


class CommitLog(Protocol):
    """An append-only log with one writer. Offsets count records; end offsets are exclusive."""

    @property
    def end_offset(self) -> int:
        """The log end offset, including uncommitted records."""
        ...

    def append(self, entries: Sequence[LogEntry]) -> int:
        """Append all entries, or none; return the log end offset behind the last of them.

        They are records of one producer's transaction, or of none, or they are a single marker.

        Raises:
            KafkaError: the partition refuses (no longer the leader, too few replicas, too large,
                a producer or coordinator that was fenced).
            OSError: the disk failed.
        """
        ...

    def is_committed(self, end_offset: int) -> bool:
        """Whether every record below `end_offset` meets the topic's durability guarantee."""
        ...

    async def wait_committed(self, end_offset: int) -> None:
        """Return once `is_committed(end_offset)`.

        Raises:
            KafkaError: the records will not be committed here (leadership lost).
            OSError: the disk could not keep them.
        """
        ...

    def read_all(self) -> Iterator[LogEntry]:
        """Every record and marker from the log's start to its end, in order."""
        ...


class Machine[Rec](Protocol):
    """The interface of one shard's state machine, whose records have the type `Rec`.

    Only `replay` changes what is durable, live and at load alike.
    """

    def encode(self, record: Rec) -> LogEntry:
        """The bytes of a record for the log."""
        ...

    def decode(self, entry: LogEntry) -> Rec | None:
        """The record in those bytes; None for a kind that this version does not know.

        Raises:
            ValueError: the bytes do not match their version's format.
        """
        ...

    def replay(self, record: Rec) -> None:
        """Apply a record that is in the log."""
        ...

    def on_loaded(self, now: Now) -> None:
        """Set up non-durable state (sessions, timers) after the whole log is replayed."""
        ...

    def on_unloaded(self) -> None:
        """Answer all parked requests, because the shard has moved to another broker."""
        ...

    def next_deadline_ms(self) -> int | None:
        """When `on_timer` next has work, on the monotonic clock."""
        ...

    def on_timer(self, now: Now) -> Iterable[Decision[None, Rec]]:
        """Handle the timers that are due. Each decision is written before the next is made."""
        ...


class DeadlineQueue[K: Hashable]:
    """A priority queue of keys of type `K`, ordered by their deadlines.

    Each key has at most one deadline, in milliseconds of the monotonic clock.

    Rescheduled or cancelled heap entries are dropped when they reach the top.
    """

    def __init__(self) -> None:
        self._deadlines: dict[K, int] = {}
        self._heap: list[tuple[int, int, K]] = []
        self._serial = 0  # ties are broken by age, so that keys need no order

    def __len__(self) -> int:
        return len(self._deadlines)

    def schedule(self, key: K, deadline_ms: int | None) -> None:
        """Set the key's deadline, earlier or later than before; None takes it away."""
        if deadline_ms is None:
            self._deadlines.pop(key, None)
        elif self._deadlines.get(key) != deadline_ms:
            self._deadlines[key] = deadline_ms
            self._serial += 1
            heapq.heappush(self._heap, (deadline_ms, self._serial, key))

    def next_deadline_ms(self) -> int | None:
        """The earliest deadline, or None when nothing is scheduled."""
        while self._heap:
            deadline_ms, _, key = self._heap[0]
            if self._deadlines.get(key) == deadline_ms:
                return deadline_ms
            heapq.heappop(self._heap)
        return None

    def pop_due(self, now_ms: int) -> Iterator[K]:
        """Take out, earliest first, every key whose deadline is not after `now_ms`."""
        while (deadline_ms := self.next_deadline_ms()) is not None and deadline_ms <= now_ms:
            _, _, key = heapq.heappop(self._heap)
            del self._deadlines[key]
            yield key


REMEMBERED_LENGTH: Final = 256  # longer ids are rare, and not worth the memory


def java_hash(text: str) -> int:
    """`String.hashCode` of Java: over UTF-16 code units, as a signed 32-bit number."""
    value = 0
    units = text.encode("utf-16-le", "surrogatepass")
    for low, high in zip(units[::2], units[1::2], strict=True):
        value = (31 * value + (high << 8 | low)) & 0xFFFFFFFF
    return value - (1 << 32) if value & 0x80000000 else value


def partition_for(key: str, partition_count: int) -> int:
    """The partition for a group's id in `__consumer_offsets`, a transactional id in its own topic."""
    if len(key) > REMEMBERED_LENGTH:
        return _partition_for(key, partition_count)
    return _remembered_partition_for(key, partition_count)


def _partition_for(key: str, partition_count: int) -> int:
    """Kafka's `Utils.abs` maps -2^31, which has no positive counterpart, to 0."""
    value = java_hash(key)
    return 0 if value == -(1 << 31) else abs(value) % partition_count


# Called for every heartbeat and commit, mostly with the same group ids.
_remembered_partition_for = lru_cache(maxsize=16_384)(_partition_for)
