"""Special parameters of user functions: `fl.Ctx`, `fl.State`, `fl.Resource` and the like."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, MutableMapping, Sequence
from datetime import datetime
from typing import (
    TYPE_CHECKING,
    Annotated,
    Any,
    NoReturn,
    Protocol,
    overload,
)

from flowlog.streams.column_functions import fields_read
from flowlog.streams.durations import Duration, to_ms
from flowlog.streams.operators.event_sourcing.command_records import (
    CAUSATION_ID,
    CORRELATION_ID,
    EVENT_ID,
    ORIGIN,
    is_replayed,
    origin_in,
)
from flowlog.streams.operators.event_sourcing.event_ids import chain_headers, id_in
from flowlog.streams.operators.event_sourcing.metadata import metadata_headers, metadata_in
from flowlog.streams.operators.steps.state_maps import StateMaps
from flowlog.streams.operators.steps.timers import TimerCause
from flowlog.streams.records import (
    TIMESTAMP_MAX_MS,
    UNSET,
    Headers,
    Tombstone,
    refuse_timestamp,
    timestamp_ms_of,
)
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.time_units import MODERN_MS, YEAR_MS, is_in_seconds

# With a plain `Any` among its parameters, mypy would not infer the results of a step.
type AnyKey = Any

Send = Callable[[Any, Any, Any, int, "Headers | None", Any], Callable[[], None]]
"""Adds a record to a task's outputs: topic, key, value, time, headers and the source message.
Returns the function that removes it again."""


class StepTimers(Protocol):
    """The interface through which a `Ctx` sets its step's timers; see `operators.steps.timers.Timers`."""

    def now_ms(self, name: str, timestamp_ms: int) -> int: ...

    def set(self, key: bytes, name: str, at_ms: int | None, every_ms: int) -> None: ...


class TakesRecords[Key, V](Protocol):
    """A topic, as the recipient of the records that `ctx.send` or `to=` writes."""

    def _record(self, key: Key, value: V) -> tuple[Key, V]: ...


class TakesCommands[K, V](Protocol):
    """An event-sourced `app.aggregate`, as the recipient of the commands that `ctx.execute` sends."""

    async def execute(self, key: K, command: V) -> object: ...

    def _command_record(
        self, id: str | None, expected_version: int | None
    ) -> tuple[Any, Headers]: ...


class Ids(Protocol):
    """The interface that generates `ctx.id`, a record's idempotency key.

    See `runtime.results.record_ids.RecordIds`.
    """

    is_replaying: bool

    def next_number(self, message: Any) -> int: ...

    def note_command(self, message: Any) -> None: ...

    def id_of(self, message: Any, key: bytes | None, number: int) -> str: ...


def _refuse_to_send(*_: Any) -> NoReturn:
    raise RuntimeError("ctx.send after its step has ended: await every task that sends")


class Ctx[K = AnyKey]:
    """A user function's context: the current record's metadata, and ways to send and set timers.

    The object is reused for every record: do not keep it. `fl.Ctx[str]` tells a type checker the
    type of `key`. In an aggregate's handler it has only `key`, `timestamp` and `metadata`.
    """

    __slots__ = (
        "_id",
        "_ids",
        "_key",
        "_key_serde",
        "_message",
        "_number",
        "_send",
        "_sent",
        "timers",
        "timestamp",
    )

    timestamp: int
    """The record's time in ms since 1970."""

    if not TYPE_CHECKING:

        def __class_getitem__(cls, key_type: object) -> type[Ctx]:
            """Only type checkers use the key's type, so the annotation is the class itself."""
            return cls

    def __init__(
        self,
        key_serde: Serde[Any],
        send: Send,
        ids: Ids | None = None,
        number: int = 0,
        id: str = "",
    ) -> None:
        self._id = id
        self._ids = ids
        self._number = number
        self._key_serde = key_serde
        self._send = send
        self._key: bytes | None = None
        self._message: Any = None
        self._sent: list[Callable[[], None]] | None = None
        self.timestamp = -1
        self.timers: StepTimers | None = None
        """Set by the runtime for steps that have timers."""

    def bind(self, message: Any, key: bytes | None, timestamp_ms: int) -> None:
        """Point at a record; the runtime calls this."""
        self._message = message
        self._key = key
        self._sent = None
        self.timestamp = timestamp_ms

    def take_back(self) -> None:
        """Remove what was sent for this record; the runtime calls this when the function raises."""
        while self._sent:
            self._sent.pop()()

    def close(self) -> None:
        """Refuse further records; the runtime calls this when an async function has ended."""
        self._send = _refuse_to_send

    @property
    def id(self) -> str:
        """An idempotency key: a UUID that is the same whenever this step gets this record again.

        For an aggregate's event, that holds in a rebuild and after a reset or a restore too.
        It differs between steps, records, timers and the results of a generator. A table's update
        is not redone as it was, so it gets a new id each time, which only its retries share.
        """
        if self._ids is None:
            raise RuntimeError("this function's fl.Ctx has no id")
        return self._id or self._ids.id_of(self._message, self._key, self._number)

    @property
    def is_replaying(self) -> bool:
        """Whether the app gets this record again only to recompute its state.

        That is so for every record and timer in a rebuild, and for an aggregate's earlier events after a
        reset or in a backfill. It is not so for a retry, or for a record whose work a crash has undone.
        """
        return is_replayed(self._message) or (self._ids is not None and self._ids.is_replaying)

    @property
    def key(self) -> K:
        """The record's key as set by the previous step; None if it has none."""
        key: K = None if self._key is None else self._key_serde.decode(self._key)  # type: ignore[assignment]  # Without keys, it is an `fl.Ctx[None]`.
        return key

    @property
    def headers(self) -> Headers:
        """The headers of the source record."""
        return [] if self._message is None else self._message.headers() or []

    @property
    def metadata(self) -> dict[str, str]:
        """The metadata of the event that the record comes from; empty if there is none."""
        return metadata_in(dict(self.headers))

    @property
    def event_id(self) -> str | None:
        """The id of the event that the record comes from, if it does; see `fl.HistoryEntry`."""
        return id_in(dict(self.headers), EVENT_ID)

    @property
    def causation_id(self) -> str | None:
        """The id of the event that caused this one, if a process manager sent its command."""
        return id_in(dict(self.headers), CAUSATION_ID)

    @property
    def correlation_id(self) -> str | None:
        """The id of the event's whole chain of commands and events."""
        return id_in(dict(self.headers), CORRELATION_ID)

    @property
    def topic(self) -> str:
        """The topic of the source record; "" for a table's update."""
        return "" if self._message is None else self._message.topic()

    @property
    def partition(self) -> int:
        """The partition of the source record; -1 for a table's update."""
        return -1 if self._message is None else self._message.partition()

    @property
    def offset(self) -> int:
        """The offset of the source record; -1 for a table's update."""
        return -1 if self._message is None else self._message.offset()

    # A dictionary may stand for a class, whose JSON is the same.
    @overload
    def send[Key, V](
        self,
        topic: TakesRecords[Key, V],
        value: V | Mapping[Any, Any] | type[Tombstone] | None,
        *,
        key: Key | None = None,
        timestamp: int | None = None,
        headers: Headers | None = None,
    ) -> None: ...
    @overload
    def send(
        self,
        topic: str,
        value: object,
        *,
        key: object = None,
        timestamp: int | None = None,
        headers: Headers | None = None,
    ) -> None: ...
    # mypy infers the type of a list such as `[1]` before it looks at the topic.
    @overload
    def send[Key](
        self,
        topic: TakesRecords[Key, list[Any]],
        value: list[Any],
        *,
        key: Key | None = None,
        timestamp: int | None = None,
        headers: Headers | None = None,
    ) -> None: ...
    def send(
        self,
        topic: Any,
        value: Any,
        *,
        key: Any = None,
        timestamp: int | None = None,
        headers: Headers | None = None,
    ) -> None:
        """Write a record to a declared topic, or its name; it commits with the current record."""
        at_ms = self.timestamp if timestamp is None else timestamp
        if self._sent is None:
            self._sent = []
        self._sent.append(self._send(topic, key, value, at_ms, headers, self._message))

    def execute[Key, V](
        self,
        aggregate: TakesCommands[Key, V],
        key: Key,
        command: V,
        *,
        id: str | None = None,
        expected_version: int | None = None,
        metadata: Mapping[str, str] | None = None,
    ) -> None:
        """Send a command to an aggregate; it commits with the current record, and is decided later.

        It does nothing for an event that is replayed. The command has the ids of its cause and its
        chain, but not the cause's metadata, unless you pass `metadata=ctx.metadata`.
        """
        if key is None or command is None:
            raise TypeError("ctx.execute needs a key and a command")
        topic, headers = aggregate._command_record(id, expected_version)
        if not is_replayed(self._message):
            due_ms = self._message.due_ms if isinstance(self._message, TimerCause) else 0
            at_ms = max(self.timestamp, due_ms)  # A wall-clock timer is ahead of stream time.
            origin = ORIGIN, b"%d" % (origin_in(self.headers) or at_ms)
            headers = [*headers, *metadata_headers(metadata), origin, *chain_headers(self._message)]
            self.send(topic, command, key=key, timestamp=at_ms, headers=headers)
            if self._ids is not None:
                self._ids.note_command(self._message)

    def timer(
        self,
        name: str,
        *,
        at: int | datetime | None = None,
        after: Duration | None = None,
        every: Duration | None = None,
    ) -> None:
        """Have the function under `@step.on_timer(name)` called for this key.

        It replaces the key's timer of that name, and is committed with the step's state.

        Args:
            at: when, as a datetime or in ms since 1970.
            after: or how long after the current record's time, e.g. "1h"; for a wall-clock timer,
                how long from now.
            every: repeat until it is cancelled; periods that time jumps over are skipped.

        Raises:
            ValueError: not exactly one of `at` and `after`, or no function handles the timer.
        """
        if (at is None) == (after is None):
            raise ValueError(f'timer "{name}" needs either at= or after=')
        timers, key = self._timers_and_key(name)
        now_ms = timers.now_ms(name, self.timestamp)
        at_ms = (
            now_ms + to_ms(after or 0, is_per_record=True) if at is None else timestamp_ms_of(at)
        )
        is_seconds = at_ms < MODERN_MS and is_in_seconds(at_ms, near_ms=now_ms, within_ms=YEAR_MS)
        if is_seconds or not 0 <= at_ms <= TIMESTAMP_MAX_MS:
            refuse_timestamp(at_ms, given_by="code")
        timers.set(key, name, at_ms, to_ms(every or 0, is_per_record=True))

    def cancel_timer(self, name: str) -> None:
        """Cancel this key's timer of that name, if it is set."""
        timers, key = self._timers_and_key(name)
        timers.set(key, name, None, 0)

    def _timers_and_key(self, name: str) -> tuple[StepTimers, bytes]:
        if self.timers is None or self._key is None:
            raise ValueError(
                f'timer "{name}" needs a step with fl.State, and @STEP.on_timer("{name}")'
            )
        return self.timers, self._key


def only_reads_record(function: Callable[..., Any], position: int) -> bool:
    """Whether a function uses its `Ctx` at this position only to read facts of the current record."""
    used = fields_read(function, position)
    return used is not None and used <= {"key", "timestamp", "topic", "partition", "offset"}


class NumberedCtx(Ctx):
    """A `Ctx` that numbers the records that come from one source record, so their ids differ."""

    __slots__ = ()

    def bind(self, message: Any, key: bytes | None, timestamp_ms: int) -> None:
        assert self._ids is not None
        super().bind(message, key, timestamp_ms)
        self._number = self._ids.next_number(message)


class Batch[V](list[V]):
    """The values that a step with `batch=` gets: a list, in the order of one partition."""

    __slots__ = ("contexts",)

    contexts: Sequence[Ctx]
    """An `fl.Ctx` for each value, with its `key`, `id`, `timestamp` and `send`."""

    def __init__(self, values: Iterable[V] = (), contexts: Sequence[Ctx] = ()) -> None:
        """The app passes a `Batch` to functions; create one to call such a function in a test."""
        super().__init__(values)
        self.contexts = contexts


class ResourceParameter[T]:
    """The annotation `fl.Resource[T]`, whose parameter gets the `@app.resource` of type T.

    Type checkers see a T.
    """


if TYPE_CHECKING:
    type Resource[T] = Annotated[T, "resource"]
else:
    Resource = ResourceParameter


class State[T]:
    """A step's state for the current record's key. Do not keep this object: read its value.

    The step's results and its new state are committed together. A call that raises changes nothing.
    """

    __slots__ = ("value",)

    value: T | None
    """None where the key has no state yet; set it to None to forget the key."""

    def __init__(self, value: T | None = None) -> None:
        """The app passes a `State` to functions; create one to call such a function in a test."""
        self.value = value


class StateMap[K: (str, int, bytes), V](MutableMapping[K, V]):
    """A sorted map that belongs to the current record's key. Do not keep this object.

    Unlike a `dict` in an `fl.State`, each entry is read and stored on its own, so the map may be
    larger than memory. Values may be changed in place. A call that raises changes nothing.
    """

    __slots__ = ("_keys", "_maps")

    def __init__(self, maps: StateMaps, key_serde: Serde[K]) -> None:
        self._maps = maps
        self._keys: Serde[K] = key_serde

    def scan(self, *, from_key: K | None = None, to_key: K | None = None) -> Iterator[tuple[K, V]]:
        """The entries in the order of their keys, without `to_key`. You may delete them meanwhile."""
        begin = b"" if from_key is None else self._keys.encode(from_key)
        end = None if to_key is None else self._keys.encode(to_key)
        for key in self._maps.keys(begin, end):
            yield self._keys.decode(key), self._maps.get(key)

    def __getitem__(self, key: K) -> V:
        value: V = self._maps.get(self._keys.encode(key))
        if value is UNSET:
            raise KeyError(key)
        return value

    def __setitem__(self, key: K, value: V) -> None:
        self._maps.put(self._keys.encode(key), value)

    def __delitem__(self, key: K) -> None:
        if key not in self:
            raise KeyError(key)
        self._maps.put(self._keys.encode(key), UNSET)

    def __iter__(self) -> Iterator[K]:
        return map(self._keys.decode, self._maps.keys(b"", None))

    def __len__(self) -> int:
        """Reads all keys."""
        return sum(1 for _ in self._maps.keys(b"", None))

    def __bool__(self) -> bool:
        return any(True for _ in self)

    def clear(self) -> None:
        """Delete all entries of the current record's key."""
        for key in self._maps.keys(b"", None):
            self._maps.put(key, UNSET)
