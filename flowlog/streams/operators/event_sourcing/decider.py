"""Event sourcing: runs one partition of an `app.aggregate`, turning commands into events and state.

It answers each command with an *outcome*, a record that says whether the command was accepted.

It reads its own events and outcomes too, and both to their end before any command. Usually it knows
them already. After a reset and in a rebuild it does not, and they bring back its states, the ids that it
remembers, and which commands it has decided. So a start, a reset and a rebuild are the same code.
For the topics see `command_records`.

A state is stored as a `Snapshot`:

    format, uint8 | version, uint64 | last command's offset, int64 | oldest id's time, int64 | JSON

The side store is a `StateMaps`. For each remembered id it has `_BY_ID` + id, with the outcome, and
`_BY_TIME` + time + id, which orders them for expiry. `_FORWARDED` + partition has the place of
the last command from there, and the latest time of any: after a reset that partition's task forwards
them all again.

After a repartitioning, a key's earlier records stay in its old partition. The task there skips its events
and forwards its commands. The new task reads them too, and treats their commands as forwarded ones.
"""

from __future__ import annotations

import logging
import re
import struct
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from flowlog.base.logs import RARELY
from flowlog.streams.errors import Reject, StateError
from flowlog.streams.formats import STATE_FORMAT, NewerFormatError
from flowlog.streams.operators.fold import Fold
from flowlog.streams.operators.rows import LEFT, OnFailure, Record
from flowlog.streams.operators.steps.state_maps import StateMaps
from flowlog.streams.operators.tables.keyed_table import KeyedStates
from flowlog.streams.records import UNSET, Headers
from flowlog.streams.serdes.round_trip import TOO_LARGE_FOR_UNSET
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.serdes.shapes import without_unset_fields
from flowlog.streams.state.entry import Entry, Flushed
from flowlog.streams.state.store import Store

from . import command_records as records
from . import sealed_events as sealed
from .command_records import Verdict
from .event_ids import check_ids, event_id
from .event_messages import EventMessage, replayed, with_own_id
from .metadata import metadata_in
from .model import HandlerCtx, Model

log: Final = logging.getLogger("flowlog.streams.aggregates")

REASON_MAX: Final = 2_000
_HEAD: Final = struct.Struct(">BQqq")
_NEVER: Final = 2**63 - 1
_SECRET: Final = b"s"
"""In the side store of an erasable aggregate, the key's secret."""
_BY_ID: Final = b"i"
_BY_TIME: Final = b"t"
_FORWARDED: Final = b"f"
_PLACE: Final = re.compile(rb"(\d{1,10}) (\d{1,19}) (-?\d{1,19})")
_DECIDED: Final = "accepted", "rejected", "conflict"
"""Outcomes that a command with the same id gets again. After the others it may be tried anew."""
_UNHEARD: Final = "%s: a command for %r that nobody waits for is %s: %s"
_SKIPS: Final = "%s skips commands that it has decided before"


class Snapshot(NamedTuple):
    """A key's stored state, with its version and its last command's offset.

    `state` is encoded, so no function can change it by accident.
    """

    version: int
    command_offset: int
    oldest_id_ms: int
    state: bytes


def _unpack(stored: bytes) -> Snapshot:
    stored_format, version, command_offset, oldest_id_ms = _HEAD.unpack_from(stored)
    if stored_format > STATE_FORMAT:
        raise NewerFormatError("the state of an aggregate", stored_format)
    return Snapshot(version, command_offset, oldest_id_ms, stored[_HEAD.size :])


SNAPSHOTS: Final[Serde[Snapshot]] = Serde(
    "snapshot",
    Snapshot,
    lambda snapshot: _HEAD.pack(STATE_FORMAT, *snapshot[:3]) + snapshot.state,
    _unpack,
    is_immutable=True,
)


def moved_snapshot(
    key: bytes, stored: bytes, time_ms: int, old_partition: int
) -> tuple[bytes, tuple[bytes, bytes] | None]:
    """A snapshot for another partition, and the side store's row that keeps its command offset."""
    snapshot = _unpack(stored)
    if snapshot.command_offset < 0:
        return stored, None
    row_key = b"%s%s%s%d" % (len(key).to_bytes(4), key, _FORWARDED, old_partition)
    place = b"%d %d %d %d" % (old_partition, snapshot.command_offset, time_ms, time_ms)
    return SNAPSHOTS.encode(snapshot._replace(command_offset=-1)), (row_key, place)


class Outlet(NamedTuple):
    """The callbacks by which a `Decider` writes records and asks its task about keys.

    send: topic, key, value, time, headers and the source message.
    is_own_key: whether a key belongs to this partition.
    has_moved: whether a repartitioning has taken a key away from it.
    has_event_ids: whether `ctx.id` goes by the event for the events that are decided now.
    """

    send: Callable[[str, bytes, bytes, int, Headers | None, Any], object]
    is_own_key: Callable[[bytes], bool]
    wall_clock: Callable[[], int]
    on_failure: OnFailure
    partition: int
    has_moved: Callable[[bytes], bool]
    has_event_ids: Callable[[], bool]


class _Outcome(NamedTuple):
    """The verdict on a command, with its encoded events and the state after them."""

    verdict: Verdict
    events: Sequence[bytes] = ()
    state: bytes | None = None


_encode_outcome: Final = msgspec.msgpack.Encoder().encode
_decode_outcome: Final = msgspec.msgpack.Decoder(_Outcome).decode


class Decider(KeyedStates):
    """The operator that decides the commands of one partition of an aggregate.

    It gets the raw records of all three topics, and emits events.
    """

    def __init__(
        self,
        model: Model,
        store: Store,
        state_serde: Serde[Any],
        ids: StateMaps,
        outlet: Outlet,
        *,
        key_serde: Serde[Any],
        skips_failures: bool,
        cache_entries: int,
        keyring: sealed.Keyring | None = None,
    ) -> None:
        """`skips_failures`: whether to go on after a function has raised, and no caller hears of it."""
        fold = Fold(model.name, lambda state, _: state, lambda: None, needs_guard=False, bind=None)
        super().__init__(
            store, SNAPSHOTS, fold, on_failure=outlet.on_failure, cache_entries=cache_entries
        )
        self._model = model
        self._key_serde = key_serde
        self._state_serde = state_serde
        self._ids = ids
        self._keyring = keyring
        self._outlet = outlet
        self._skips_failures = skips_failures
        self._is_replaying = True
        """Until its first command. Later outcomes are only the echoes of its own."""
        self._replayed_command: tuple[bytes, int, int] | None = None
        """The key, offset and time of the last command whose first event it has replayed."""
        self._new = Snapshot(0, -1, _NEVER, state_serde.encode(model.init()))
        topics = model.topics
        self._handlers = {
            topics.commands: self._on_command,
            topics.events: self._on_event,
            topics.outcomes: self._on_outcome,
        }

    def process(self, rows: Iterable[Any], side: int = LEFT) -> list[Record]:
        results: list[Record] = []
        for key, raw, time_ms, message, stream_time_ms, headers in rows:
            if key is None:
                self.dropped_count += 1
                continue
            if self._keyring and self._is_erased(key, message):
                continue
            entry = self._young.get(key) or self._load(key)
            try:
                for event, event_message in self._handlers[message.topic()](
                    entry, raw, time_ms, message, dict(headers or ())
                ):
                    results.append(
                        (
                            key,
                            event,
                            time_ms,
                            event_message,
                            stream_time_ms,
                            event_message.headers(),
                        )
                    )
            except StateError:
                raise
            except Exception as error:
                self._on_failure(error, (key, raw, time_ms, message, stream_time_ms))
        return results

    def flush(self) -> Flushed:
        flushed = super().flush()
        flushed.updates.clear()
        return flushed

    # Commands

    def _on_command(
        self, entry: Entry, raw: bytes, time_ms: int, message: Any, headers: Mapping[str, Any]
    ) -> Iterator[tuple[Any, EventMessage]]:
        key = entry.key
        send = self._outlet.send
        topics = self._model.topics
        offset = message.offset()
        copy_of = headers.get(records.COPY_OF)
        if message.partition() != self._outlet.partition:  # It was waiting when its key moved here.
            offset = -1
            copy_of = copy_of or _place_of(message, time_ms)
        elif entry.value is UNSET and not self._outlet.is_own_key(
            key
        ):  # another partitioner or count
            tags = list(message.headers() or ())
            tags += [] if copy_of else [(records.COPY_OF, _place_of(message, time_ms))]
            send(topics.commands, key, raw, time_ms, tags, message)
            return
        before = self._snapshot(entry)
        self._is_replaying = False
        self._ids.begin(key, time_ms)
        # The time tells a topic that was created anew, whose offsets begin again.
        is_decided = 0 <= offset <= before.command_offset and time_ms <= entry.timestamp_ms
        if is_decided or self._is_known_copy(copy_of):
            log.info(_SKIPS, self._model.name, extra=RARELY)
            return
        command_id = headers.get(records.ID)
        events = list[Any]()
        if command_id and (first := self._ids.get(_BY_ID + command_id)) is not UNSET:
            outcome = _decode_outcome(first)
            outcome = outcome._replace(verdict=replace(outcome.verdict, repeated=True))
            after = before
        else:
            outcome, events = self._decide(key, before, raw, time_ms, headers)
            after = self._remember(before, command_id, outcome, self._outlet.wall_clock())
            if outcome.state is not None:
                after = after._replace(version=outcome.verdict.version, state=outcome.state)
        self._keep(
            entry,
            after._replace(command_offset=before.command_offset if offset < 0 else offset),
            time_ms,
        )
        self._note_copy(copy_of)

        origin = [(records.COMMAND_OFFSET, b"%d" % offset)]
        origin += [(records.ID, command_id)] if command_id else []
        origin += [(records.SENT_TO, copy_of)] if copy_of else []
        erasure_epoch = self._keyring.erasure_epoch_of(key) if self._keyring else 0
        origin += [(sealed.ERASURE_EPOCH, b"%d" % erasure_epoch)] if self._keyring else []
        shared = [*origin, *_passed_on(headers)]
        chain = headers.get(records.CORRELATION_ID)
        shared += [] if self._outlet.has_event_ids() else [(records.ID_BY_COMMAND, b"")]
        for index, event in enumerate(events):
            version = before.version + 1 + index
            encoded = outcome.events[index]
            own_id = event_id(topics.events, key, erasure_epoch, version, time_ms, headers)
            chain = chain or own_id
            tags = [(records.VERSION, b"%d" % version), *shared]
            tags += (records.EVENT_ID, own_id), (records.CORRELATION_ID, chain)
            stored, stored_tags = self._sealed(key, version, encoded, tags, message)
            send(topics.events, key, stored, time_ms, stored_tags, message)
            yield event, EventMessage(message, encoded, tags)
        self._answer(key, outcome, origin, headers.get(records.REPLY), message)

    def _is_known_copy(self, place: bytes | None) -> bool:
        """Whether the command that was sent to this place is decided; see `records.COPY_OF`."""
        place_match = place and _PLACE.fullmatch(place)
        if not place_match or (last := self._ids.get(_FORWARDED + place_match[1])) is UNSET:
            return False
        _, last_offset, *times_ms = map(int, last.split())
        return int(place_match[2]) <= last_offset and int(place_match[3]) <= max(times_ms)

    def _note_copy(self, place: bytes | None) -> None:
        """Note that the command that was sent to this place is decided.

        The latest time is kept too: a partition's next leader may have a clock that is behind.
        """
        if not place or not (place_match := _PLACE.fullmatch(place)):
            return
        name = _FORWARDED + place_match[1]
        offset = int(place_match[2])
        time_ms = int(place_match[3])
        last = self._ids.get(name)
        _, last_offset, *times_ms = (0, -1, time_ms) if last is UNSET else map(int, last.split())
        if offset > last_offset or time_ms > times_ms[0]:
            self._ids.put(name, b"%s %d" % (place, max(time_ms, *times_ms)))
            self._ids.apply(self._ids.changes())

    def _decide(
        self, key: bytes, before: Snapshot, raw: bytes, time_ms: int, headers: Mapping[str, Any]
    ) -> tuple[_Outcome, list[Any]]:
        """The outcome, and the events as objects."""
        model = self._model
        version = before.version
        try:
            command = model.commands.decode(raw)
            expected = int(headers.get(records.EXPECTED_VERSION) or version)
            check_ids(headers)
            ctx = HandlerCtx(self._key_serde, key, time_ms, metadata_in(headers))
        except Exception as error:
            return _Outcome(Verdict("invalid", version, str(error))), []
        if expected != version:
            reason = f"expected version {expected}, but it is {version}"
            return _Outcome(Verdict("conflict", version, reason)), []
        state = self._state_serde.decode(before.state)
        try:
            events = model.decide(state, command, ctx)
            rest = key, headers.get(records.ID), headers.get(records.REPLY)
            encoded = [model.events.encode(event) for event in events]
            if not _fits(encoded, *rest):
                encoded = [without_unset_fields(event) for event in encoded]
                if not _fits(encoded, *rest):
                    raise ValueError(f"its events take more than {records.RECORD_BYTES_MAX} bytes")
                log.warning(TOO_LARGE_FOR_UNSET, model.name, extra=RARELY)
                events = [model.events.decode(event) for event in encoded]
            after = self._applied(before.state, encoded, ctx)
        except Reject as rejection:
            return _Outcome(Verdict("rejected", version, rejection.reason)), []
        except Exception as error:
            if records.REPLY not in headers and not self._skips_failures:
                raise
            name = type(command).__name__
            log.error("%s failed on %s", model.name, name, exc_info=error, extra=RARELY)
            return _Outcome(Verdict("failed", version, f"{type(error).__name__}: {error}")), []
        return _Outcome(Verdict("accepted", version + len(events)), encoded, after), events

    def _applied(self, stored: bytes, events: Sequence[bytes], ctx: HandlerCtx) -> bytes:
        """The encoded state after these events.

        Events are applied as they are read back, so a replay gives the same state.
        """
        model = self._model
        state = self._state_serde.decode(stored)
        for event in events:
            state = model.apply(state, model.events.decode(event), ctx)
        return self._state_serde.encode(state)

    def _answer(
        self, key: bytes, outcome: _Outcome, origin: Headers, reply: bytes | None, message: Any
    ) -> None:
        verdict = outcome.verdict
        tags = list(origin)
        if reply is not None:
            tags.append((records.REPLY, reply))
        elif verdict.status in ("rejected", "conflict", "invalid"):
            name = self._model.name
            log.warning(_UNHEARD, name, key, verdict.status, verdict.reason, extra=RARELY)
        if any(name in (records.ID, records.REPLY) for name, _ in tags):  # Someone may ask for it.
            tags += ((records.EVENT, event) for event in outcome.events)
            rest = key, reply, *(value for _, value in origin)
            if outcome.state is not None and _fits(outcome.events, outcome.state, *rest):
                tags.append((records.STATE, outcome.state))
        value = records.encode_verdict(replace(verdict, reason=verdict.reason[:REASON_MAX]))
        now_ms = max(self._outlet.wall_clock(), message.timestamp()[1])
        self._outlet.send(self._model.topics.outcomes, key, value, now_ms, tags, message)

    def _remember(
        self, snapshot: Snapshot, command_id: bytes | None, outcome: _Outcome, now_ms: int
    ) -> Snapshot:
        """Keep the outcome under its id, and forget the key's ids that have expired."""
        ids = self._ids
        if snapshot.oldest_id_ms < now_ms - self._model.remember_ms:
            snapshot = self._forget_expired(snapshot, now_ms)
        if not command_id or outcome.verdict.status not in _DECIDED:
            return snapshot
        if not _fits(outcome.events, outcome.state, command_id):
            outcome = outcome._replace(state=None)
        ids.put(_BY_ID + command_id, _encode_outcome(outcome))
        ids.put(_BY_TIME + now_ms.to_bytes(8) + command_id, b"")
        ids.apply(ids.changes())
        return snapshot._replace(oldest_id_ms=min(snapshot.oldest_id_ms, now_ms))

    def _forget_expired(self, snapshot: Snapshot, now_ms: int) -> Snapshot:
        ids = self._ids
        oldest_ms = _NEVER
        for name in ids.keys(_BY_TIME, None):
            if (at_ms := int.from_bytes(name[1:9])) >= now_ms - self._model.remember_ms:
                oldest_ms = at_ms
                break
            ids.put(name, UNSET)
            ids.put(_BY_ID + name[9:], UNSET)
        ids.apply(ids.changes())
        return snapshot._replace(oldest_id_ms=oldest_ms)

    # Secrets

    def read_event(self, message: Any) -> EventMessage | None:
        """A record of the events topic as steps get it; None if it was erased."""
        if self._is_erased(message.key(), message):
            return None
        return self._unsealed(message, dict(message.headers() or ()))

    def _is_erased(self, key: bytes, message: Any) -> bool:
        """Whether it is an event or an outcome from before the key's last erasure."""
        erasure_epoch = self._keyring.erasure_epoch_of(key) if self._keyring else 0
        is_own = erasure_epoch > 0 and message.topic() != self._model.topics.commands
        return is_own and sealed.erasure_epoch_in(dict(message.headers() or ())) < erasure_epoch

    def _sealed(
        self, key: bytes, version: int, event: bytes, tags: Headers, message: Any
    ) -> tuple[bytes, Headers]:
        """Encrypt an event and its metadata, if the aggregate is erasable.

        A key's first event makes its secret. Both are written in one transaction.
        """
        if (keyring := self._keyring) is None:
            return event, tags
        if (secret := self._ids.get(_SECRET)) is UNSET:
            secret = self._keep_secret(keyring.random_bytes(sealed.SECRET_BYTES))
            name = sealed.secret_name(key, keyring.erasure_epoch_of(key))
            now_ms = self._outlet.wall_clock()
            self._outlet.send(self._model.secrets_topic, name, secret, now_ms, None, message)
        return sealed.seal(secret, keyring.random_bytes, key, version, event, tags)

    def _unsealed(self, message: Any, headers: Mapping[str, Any]) -> EventMessage:
        key = message.key()
        stored = message.value()
        tags = message.headers()
        if sealed.ERASURE_EPOCH not in headers:
            return replayed(message, stored, tags)
        if self._keyring is None:
            raise sealed.not_erasable(self._model.name)
        self._ids.begin(key, message.timestamp()[1])
        if (secret := self._ids.get(_SECRET)) is UNSET:
            secret = self._keep_secret(self._keyring.find(key, sealed.erasure_epoch_in(headers)))
        return replayed(message, *sealed.unseal(secret, key, stored, tags))

    def _keep_secret(self, secret: bytes) -> bytes:
        self._ids.put(_SECRET, secret)
        self._ids.apply(self._ids.changes())
        return secret

    # Its own records

    def _on_event(
        self, entry: Entry, raw: bytes, time_ms: int, message: Any, headers: Mapping[str, Any]
    ) -> Iterator[tuple[Any, EventMessage]]:
        before = self._snapshot(entry)
        version_text = headers.get(records.VERSION) or b""
        if version_text.isdigit() and int(version_text) <= before.version:
            return
        if entry.value is UNSET and self._outlet.has_moved(entry.key):
            return
        if version_text != b"%d" % (before.version + 1) or not self._outlet.is_own_key(entry.key):
            where = message.topic(), message.partition(), message.offset()
            raise records.broken_events(*where, entry.key, before.version + 1)
        plain = self._unsealed(message, headers)
        ctx = HandlerCtx(self._key_serde, entry.key, time_ms, metadata_in(dict(plain.headers())))
        state = self._applied(before.state, [plain.value()], ctx)
        offset = self._note_command(entry.key, time_ms, message, headers)
        after = Snapshot(
            int(version_text),
            before.command_offset if offset < 0 else offset,
            before.oldest_id_ms,
            state,
        )
        self._keep(entry, after, time_ms)
        command = entry.key, offset, time_ms
        if offset < 0 or offset != before.command_offset:
            self._replayed_command = command
        elif command != self._replayed_command:
            plain = with_own_id(plain)
        yield self._model.events.decode(plain.value()), plain

    def _on_outcome(
        self, entry: Entry, raw: bytes, time_ms: int, message: Any, headers: Mapping[str, Any]
    ) -> Iterator[tuple[Any, EventMessage]]:
        if entry.value is UNSET and self._outlet.has_moved(entry.key):
            return iter(())
        before = after = self._snapshot(entry)
        command_id = headers.get(records.ID)
        offset = self._note_command(entry.key, time_ms, message, headers)
        if offset >= 0 and self._is_replaying:
            # The last command counts, not the highest offset: the topic may have been created anew.
            verdict = records.decode_verdict(raw)
            is_repeat = verdict.repeated and offset > before.command_offset
            if is_repeat or verdict.version >= before.version:
                after = before._replace(command_offset=offset)
        if command_id and after.oldest_id_ms < time_ms - self._model.remember_ms:
            after = self._forget_expired(after, time_ms)  # The id may have been used before.
        if command_id and self._ids.get(_BY_ID + command_id) is UNSET:
            verdict = records.decode_verdict(raw)
            events = [value for name, value in message.headers() if name == records.EVENT]
            outcome = _Outcome(verdict, events, headers.get(records.STATE))
            after = self._remember(after, command_id, outcome, time_ms)
        # An earlier command may have a later time than all events, if a broker's clock has gone back.
        is_earlier = self._is_replaying and 0 <= offset < before.command_offset
        if after != before or (is_earlier and time_ms > entry.timestamp_ms):
            self._keep(entry, after, time_ms)
        return iter(())

    def _note_command(
        self, key: bytes, time_ms: int, message: Any, headers: Mapping[str, Any]
    ) -> int:
        """Note that an event's or outcome's command is decided; return its offset here, or -1."""
        self._ids.begin(key, time_ms)
        self._note_copy(headers.get(records.SENT_TO))
        offset = int(headers.get(records.COMMAND_OFFSET) or -1)
        if message.partition() == self._outlet.partition:
            return offset
        self._note_copy(b"%d %d %d" % (message.partition(), offset, time_ms))
        return -1

    def _snapshot(self, entry: Entry) -> Snapshot:
        snapshot: Snapshot = self._new if entry.value is UNSET else entry.value
        return snapshot

    def _keep(self, entry: Entry, snapshot: Snapshot, time_ms: int) -> None:
        entry.timestamp_ms = max(entry.timestamp_ms, time_ms)
        entry.value = snapshot
        if not entry.is_dirty:
            entry.is_dirty = True
            self._dirty.append(entry)


def _passed_on(headers: Mapping[str, Any]) -> list[tuple[str, bytes]]:
    """The headers of a command that its events have, and its outcome has not."""
    origin_ms = records.origin_in(headers.items())
    tags = [] if origin_ms is None else [(records.ORIGIN, b"%d" % origin_ms)]
    names = records.CAUSATION_ID, records.METADATA
    return tags + [(name, value) for name in names if (value := headers.get(name))]


def _place_of(message: Any, time_ms: int) -> bytes:
    return b"%d %d %d" % (message.partition(), message.offset(), time_ms)


def _fits(events: Sequence[bytes], *rest: bytes | None) -> bool:
    """Whether one outcome can hold all this."""
    size_bytes = sum(map(len, events)) + records.EVENT_HEADER_BYTES * len(events)
    return size_bytes + sum(map(len, filter(None, rest))) <= records.RECORD_BYTES_MAX
