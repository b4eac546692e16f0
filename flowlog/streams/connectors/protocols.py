"""The interfaces of source and sink connectors, which link topics with other systems.

Their methods block, and run in a thread of their own.

A worker retries a connector that raises, with growing pauses, and opens it anew for that. It stops
only for a `ConnectorError`, and for the exceptions of a faulty program, such as `TypeError`.

A sink's *target* is the table, file or other system that it writes to. A *resync* is a repair by the
user: a source takes a new snapshot, or a sink's target is written anew.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field
from pathlib import Path
from typing import (
    TYPE_CHECKING,
    Any,
    Final,
    Literal,
    NamedTuple,
    Protocol,
    runtime_checkable,
)

from flowlog.errors import FlowlogError
from flowlog.streams.errors import RetryLaterError as RetryLaterError
from flowlog.streams.records import Headers, Rec
from flowlog.streams.serdes.serde import BYTES, Serde

from .corrections import SourceChange, SourceTable

if TYPE_CHECKING:
    from starlette.types import ASGIApp


Guarantee = Literal["exactly_once", "at_least_once"]
DiagnosisStatus = Literal["ok", "warning", "failed"]
SNAPSHOT_POSITION: Final = "snapshot"


class ConnectorError(FlowlogError):
    """The error of a connector that cannot go on until someone acts.

    An example is a column that has changed. The worker stops.
    """

    def __init__(self, message: str, *, hint: str = "") -> None:
        super().__init__(message, code="CONNECTOR_FAILED", hint=hint)


class SinkGapError(ConnectorError):
    """A sink's error for records that were deleted before it wrote them. Only that sink stops."""

    def __init__(self, message: str, *, hint: str = "") -> None:
        super().__init__(message, hint=hint)
        self.code = "INPUT_MISSING"


class MissedChangesError(ConnectorError):
    """A source's error for changes that it may have missed.

    The other system was restored or reconfigured.

    The worker stops. If the source has a snapshot, the worker adds `flowlog source resync` to the hint.
    """


class BadRowError(Exception):
    """The error that `SinkWriter.write` raises if the target refuses some row of the batch.

    The target has then stored nothing.

    The worker finds the row by writing smaller batches, and applies `on_error` to it.
    """


# Sources


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceInfo:
    """A source's description of itself: its types, its guarantee and what it can do.

    description: for logs and the console, such as a path. It must hold no password.
    value, key: as for `app.topic`.
    keyed_by: if the user chooses its keys, that field's name or function; "" if the user chose none.
        The plan warns when this changes.
    has_snapshot: it begins with the rows that exist, and once those are committed it sets the position
        "snapshot". If the app makes a table of it, the steps wait for that.
    has_backlog: it begins with the rows that exist, but cannot take them again for a resync. If the app
        makes a table of it, the steps wait at the first start for `Chunk.ends_backlog`.
    on_every_worker: each worker reads it, at least once: it has no positions and no transactions.
        Otherwise one worker does.
    checks_values: its keys and values are known to be of their types. Otherwise the worker checks
        each, as `send` does.
    http_path: it takes the requests for this path of the worker's HTTP port; see `SourceRun.serve`.
    checks_senders: it authenticates those requests, so they do not need the port's token.
    is_endless: it never returns or sets `Chunk.ends_history`, so `history=True` and `flowlog run` are refused.
    can_reread: reading it from the start has no effect outside, and it heeds `SourceRun.is_once`. After
        an edit of the source, `flowlog dev` then fills its topic anew.
    """

    description: str
    value: Any
    key: Any = None
    has_snapshot: bool = False
    guarantee: Guarantee = "exactly_once"
    on_every_worker: bool = False
    checks_values: bool = False
    http_path: str = ""
    checks_senders: bool = False
    is_endless: bool = False
    keyed_by: str | Callable[[Any], Any] | None = None
    can_reread: bool = False
    has_backlog: bool = False


@dataclass(frozen=True, slots=True)
class BadRow:
    """A piece of a source's input that cannot be made into a record. It follows `on_error`.

    place: where it is, such as "sales.csv:12". raw: the value of its dead letter.
    """

    error: Exception
    place: str
    raw: bytes | None = None
    key: bytes | None = None


@dataclass(frozen=True, slots=True)
class Chunk[K, V]:
    """A batch of records that a source yields, with where the source stands after them.

    Both commit together.

    records: values, or `fl.rec(...)` to set a key, a time or headers. `fl.rec(None, key=k)` deletes.
    positions: those that have changed, by a name such as a file's. Any JSON; None forgets one.
    has_more: the next chunk is ready at once, so it may share this one's transaction.
    on_commit: called once the chunk is committed, before the next one is asked for unless `has_more`.
    ends_history: all old records have been yielded. For `history=True` in a source that goes on; a
        return, or the end of a snapshot, says the same.
    ends_backlog: the rows that existed at the start have been yielded, as far as they can be read. For
        `SourceInfo.has_backlog`; a return, or `ends_history`, says the same.
    """

    records: Sequence[V | Rec[K, V] | Rec[K, None]] = ()
    positions: Mapping[str, Any] = field(default_factory=dict)
    bad_rows: Sequence[BadRow] = ()
    has_more: bool = False
    on_commit: Callable[[], None] | None = None
    ends_history: bool = False
    ends_backlog: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceRun:
    """The context of one run of a source: its committed positions, options and callbacks.

    name: the source's, which is its topic's. app: the app's name, without its version.
    positions: the committed ones, as JSON gives them back; empty at the first start.
    wait: pauses for so many seconds, or less if the source has to end.
    serde: `decode` makes a value of the topic from bytes.
    serve: within `with run.serve(asgi_app):` that app gets the requests for `SourceInfo.http_path`.
    is_resync: `flowlog source resync` has asked for a new snapshot. The positions were emptied, so
        replace what an earlier run left in the other system. It stays true, also after a restart,
        until the position "snapshot" is committed. The worker deletes the keys that the snapshot lacks.
    report_held_bytes: call it now and then with the size of the log that the other system keeps for
        this source, such as the WAL behind a replication slot. It sets a metric.
    report_unreadable: call it with the number of files or other items that the source has to leave
        unread for now. It sets a metric.
    is_once: return at the end of what is there now, as for `flowlog run`.
    is_awaited: the app's steps wait for `Chunk.ends_backlog`. It stays true, also after a restart, until
        that is committed.
    defers, table: for `fl.io.files`. It leaves a change unread for which `defers` is true. `table` is
        None unless the app makes a table of the source.
    report_missing: for `fl.io.files`, which calls it with the files that it has read and no longer finds.
    data_folder: for `fl.io.files`; that of `flowlog run` or `flowlog dev`, if they follow the files.
    generation: for `fl.io.postgres`; it grows with each resync.
    keeps_in_step: for `fl.io.postgres`. Views wait for it and another source, so it commits its position
        soon, also while its table is idle.
    """

    app: str
    name: str
    positions: Mapping[str, Any]
    wait: Callable[[float], object]
    serde: Serde[Any] = BYTES
    serve: Callable[[ASGIApp], AbstractContextManager[object]] = nullcontext
    is_resync: bool = False
    report_held_bytes: Callable[[int], object] = lambda size: None
    report_unreadable: Callable[[int], object] = lambda count: None
    is_once: bool = False
    is_awaited: bool = False
    defers: Callable[[SourceChange], bool] | None = None
    table: SourceTable | None = None
    report_missing: Callable[[list[str]], object] = lambda names: None
    data_folder: Path | None = None
    generation: int = 0
    keeps_in_step: bool = False


@runtime_checkable
class Source[K, V](Protocol):
    """The interface of a source connector, which reads records from another system.

    Making one does no I/O.
    """

    @property
    def info(self) -> SourceInfo:
        """The source's description, types and guarantee."""
        ...

    def read(self, run: SourceRun) -> Generator[Chunk[K, V]]:
        """Yield what comes after the positions. Return when nothing more can come.

        Yield at least once a second, an empty `Chunk()` if need be: the worker ends a source by
        closing the generator. Chunks that were not committed by then are lost, and read again.
        """
        ...


@runtime_checkable
class CheckedSource(Protocol):
    """A source that can tell, before a rebuild switches, whether it can go on from its positions."""

    def check_start(self, run: SourceRun) -> None:
        """Raise what `read` would raise at its start. Change nothing: the live version is reading."""
        ...


@runtime_checkable
class ListedSource(Protocol):
    """A source that can list its input without reading it, so that `App.caught_up` waits for it."""

    @property
    def info(self) -> SourceInfo: ...

    @property
    def delay_s(self) -> float:
        """For how long it may leave an item unread that it is going to read."""
        ...

    def unread(self, positions: Mapping[str, Any]) -> Sequence[str]:
        """The names of the files or other items that are there now, and that these positions lack."""
        ...


# Sinks


@dataclass(frozen=True, slots=True, kw_only=True)
class SinkInfo:
    """A sink's description of itself: its kind, its guarantee and the batches that it wants.

    kind: a word such as "sql". It is part of the sink's default name.
    description: for logs and the console, such as a path. It must hold no password.
    batch_records, batch_s: a partition's rows are written when there are so many, or the first has
        waited so long. Large rows are written sooner.
    takes_answers: for the table of a gathered view, each batch ends with a whole answer of the view. It
        may then have more than `batch_records` rows, and the sink's topic has one partition.
    """

    kind: str
    description: str
    guarantee: Guarantee = "exactly_once"
    batch_records: int = 10_000
    batch_s: float = 0.0
    takes_answers: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class SinkRun:
    """The context in which a sink is opened: its topic, partitions, row types and options.

    id: store offsets under this. It names the app, the sink and this incarnation of its topic.
    partitions: those that this worker writes; none if a rebuild only checks that the sink opens.
    key_type, value_type: of the rows. A windowed table has `fl.Windowed` keys.
    is_table: a row replaces the one with its key. Otherwise rows are appended.
    has_sessions: the windows are sessions, so a key's `end` is part of what identifies its row.
    is_resync: `flowlog sink resync` opens it, so a target that is gone is no error.
    key_names: the fields of the value that the key consists of, if that is known, as for a view.
    counts_rows: `flowlog dev` or `flowlog run` opens it, and may later ask whether the target has got
        rows from elsewhere.
    """

    id: str
    topic: str
    partitions: Sequence[int]
    key_type: Any
    value_type: Any
    is_table: bool
    has_sessions: bool = False
    is_resync: bool = False
    key_names: tuple[str, ...] | None = None
    counts_rows: bool = False


class SinkRow(NamedTuple):
    """A decoded record. A value of None deletes its key."""

    key: Any
    value: Any
    timestamp_ms: int
    offset: int
    headers: Headers


@dataclass(frozen=True, slots=True)
class SinkBatch:
    """A batch for a sink to write: rows of one partition, in order.

    It has none if all were bad rows, or if a resync moves the offset.

    stored_offset: what the target should have for the partition before; None at the first write.
    next_offset: what it has afterwards. It needs 64 bits: each resync adds 10**13 to the offsets.
        So does a replay of dead letters, whose batch has rows from before `stored_offset`.
    checksum: of the last record; see `RepairableWriter`.
    """

    partition: int
    rows: Sequence[SinkRow]
    stored_offset: int | None
    next_offset: int
    checksum: int = 0


class SinkWriter(Protocol):
    """An open sink, which writes batches of rows to its target."""

    def stored_offsets(self) -> Mapping[int, int] | None:
        """The last `next_offset` of each partition that has been written.

        None if the target keeps no offsets. The cluster keeps them then, and a batch may come twice.
        """
        ...

    def write(self, batch: SinkBatch) -> None:
        """Store the rows and `next_offset`, all or nothing.

        A worker that was paused may write after its successor. So if the target's offset is not
        `stored_offset`, store nothing, and raise any error that is retried, such as `RuntimeError`.

        Raises:
            BadRowError: a row is refused.
        """
        ...


@runtime_checkable
class ChecksumWriter(SinkWriter, Protocol):
    """An open sink that also stores checksums, which show whether the cluster has lost its records."""

    def stored_checksums(self) -> Mapping[int, int]:
        """The `checksum` of each partition's last batch, stored together with its offset."""
        ...


@runtime_checkable
class RepairableWriter(ChecksumWriter, Protocol):
    """An open sink that also stores checksums, and that can empty its target."""

    def may_start_over(self) -> bool:
        """False if the target may have rows of other sinks, or if other data depends on its rows."""
        ...

    def start_over(self, offsets: Mapping[int, int]) -> None:
        """Delete all rows and replace the offsets, all or nothing."""
        ...


@runtime_checkable
class Sink(Protocol):
    """The interface of a sink connector, which writes committed records to another system.

    Making one does no I/O.
    """

    @property
    def info(self) -> SinkInfo:
        """The sink's description, guarantee and batch limits."""
        ...

    def open(self, run: SinkRun) -> AbstractContextManager[SinkWriter]:
        """Connect, and create what is missing. Several workers may do so at once."""
        ...


# Optional for both. `run` is a `SourceRun` for a source, and a `SinkRun` for a sink.


@dataclass(frozen=True, slots=True)
class Diagnosis:
    """The result of one check, for `flowlog doctor`.

    status: "ok", "warning" or "failed".
    message: a sentence that says what was found. It must hold no password.
    hint: what to do about a warning or a failure.
    """

    status: DiagnosisStatus
    message: str
    hint: str = ""


@runtime_checkable
class DiagnosedConnector[R](Protocol):
    """A source or sink that `flowlog doctor` can check.

    The type parameter is `SourceRun` or `SinkRun`.
    """

    def diagnose(self, run: R) -> Iterable[Diagnosis]:
        """Check the connection, the rights and the columns. An exception counts as a failed check.

        Create nothing and take nothing over: a worker may be running the connector.
        """
        ...


@dataclass(frozen=True, slots=True)
class OutsideResource:
    """Something that a connector keeps in the other system for its own use, never the user's data.

    description: such as 'the replication slot "shop_orders"'. It must hold no password.
    remove: connects and removes it. It succeeds if the resource is gone already.
    """

    description: str
    remove: Callable[[], object]


@runtime_checkable
class RemovableConnector[R](Protocol):
    """A source or sink that `flowlog source remove` or `flowlog sink remove` can clean up after.

    The type parameter is `SourceRun` or `SinkRun`.
    """

    def resources(self, run: R) -> Sequence[OutsideResource]:
        """List what exists now, in the order in which to remove it. Change nothing."""
        ...
