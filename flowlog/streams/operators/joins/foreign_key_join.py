"""Joins a table to another by a foreign key that is in its values (KIP-213), inner or left.

The two tables are partitioned differently, so a change of the left one makes a round trip through
two repartition topics:

    left table -> `subscribe` -> subscriptions topic, by foreign key -> `Subscriptions`, beside the
    right table -> answers topic, by left key -> `ForeignKeyResults`, the joined table

`Subscriptions` keeps which left rows refer to which foreign key, so that a change of the right
table finds them. Answers about one left row can come from several partitions, when its foreign key
changed, and overtake one another. Each change of a left row therefore has a version, and an answer
to an older version than one already seen is ignored.

A version is the left task's stream time and commit number at the flush that emits the change.
Neither decreases across a restart, and a commit has at most one change of each key. The stream time
tells when a version can be forgotten; see `ForeignKeyResults`.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Collection, Iterable, Iterator
from itertools import islice
from typing import Any, Final, Literal

from flowlog.streams.operators.operator import Operator, Table
from flowlog.streams.operators.rows import LEFT, ROW_KEY, ROW_VALUE, Lookup, OnFailure, Row
from flowlog.streams.records import Tombstone
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.state.entry import (
    CACHE_ENTRIES,
    TIMESTAMP_BYTES,
    Flushed,
    StoreCache,
    Update,
    pack_value,
    unpack_value,
    without_timestamp,
)
from flowlog.streams.state.layout import Expiry, StoreLayout, prefixed_rows
from flowlog.streams.state.store import Store, prefix_end

Version = tuple[int, int]
"""Stream time in ms, then commit number: the greater is the newer."""

Subscription = tuple[bytes, bytes | None, Version, bool]
"""Left key, its encoded value (None: deleted), version, and whether the left row has moved on to
another foreign key: it is then forgotten here, and only the new one answers."""

SUBSCRIPTION_LEFT_KEY: Final = 0


Answer = tuple[bytes | None, Version]
"""The encoded result (None: there is none) and the version of the left row it is for."""

NO_FOREIGN_KEY: Final = b"\x00flowlog.none\x00"
"""A row without a foreign key is sent under this prefix plus its own key."""

UNANSWERED: Final = b"\xff" * 4
"""No foreign key has this length."""
PAGE_ROWS: Final = 1_000

_VERSION: Final = struct.Struct(">qq")
_SUBSCRIPTION: Final = struct.Struct(">qq??I")
_ANSWER: Final = struct.Struct(">qq?")
_LENGTH: Final = struct.Struct(">I")


def _encode_subscription(subscription: Subscription) -> bytes:
    key, value, version, has_moved = subscription
    head = _SUBSCRIPTION.pack(*version, value is not None, has_moved, len(key))
    return head + key + (value or b"")


def _decode_subscription(data: bytes) -> Subscription:
    stream_time_ms, number, has_value, has_moved, key_bytes = _SUBSCRIPTION.unpack_from(data)
    value_at = _SUBSCRIPTION.size + key_bytes
    value = data[value_at:] if has_value else None
    return data[_SUBSCRIPTION.size : value_at], value, (stream_time_ms, number), has_moved


def _encode_answer(answer: Answer) -> bytes:
    value, version = answer
    return _ANSWER.pack(*version, value is not None) + (value or b"")


def _decode_answer(data: bytes) -> Answer:
    stream_time_ms, number, has_value = _ANSWER.unpack_from(data)
    return data[_ANSWER.size :] if has_value else None, (stream_time_ms, number)


SUBSCRIPTION: Final[Serde[Subscription]] = Serde(
    "subscription", Subscription, _encode_subscription, _decode_subscription, is_immutable=True
)
"""The serde of the values in the subscriptions topic."""

ANSWER: Final[Serde[Answer]] = Serde(
    "answer", Answer, _encode_answer, _decode_answer, is_immutable=True
)
"""The serde of the values in the answers topic."""


def subscribe(
    updates: Iterable[tuple[bytes, Any, int, bytes | None, bytes | None]],
    *,
    foreign_key_of: Callable[[Any], bytes | None],
    decode: Callable[[bytes], Any],
    version: Version,
    on_failure: OnFailure,
) -> Iterator[tuple[bytes | None, Subscription, int]]:
    """Turn updates of the left table into subscriptions: foreign key, value, timestamp.

    Rows without a foreign key (None) go to one partition per left key: choose it by the left key.

    Args:
        updates: as a table emits them; the fifth field is the previously emitted encoded value.
        foreign_key_of: from a value of the left table to the key bytes in the right one. A value
            for which it raises goes to `on_failure` and counts as one without a foreign key.
        decode: decodes a previously emitted value.
        version: the version of these updates; see the module docstring.
    """
    for key, value, timestamp_ms, encoded, before in updates:
        old = new = None
        if before is not None:
            try:
                old = foreign_key_of(decode(before))
            except Exception:
                old = None  # Reported when it was new.
        if encoded is not None:
            try:
                new = foreign_key_of(value)
            except Exception as error:
                on_failure(error, (key, value, timestamp_ms, None, version[0]))
        elif before is None:
            continue
        else:
            new = old
        if old is not None and old != new:
            yield old, (key, None, version, True), timestamp_ms
        yield new, (key, encoded, version, False), timestamp_ms


class Subscriptions(Operator):
    """The operator for one partition of the join's right side.

    It keeps which left rows refer to which foreign key.

    In the store, and the same in the changelog:

        foreign key length, uint32 | foreign key … | left key …  ->  version | left value …
        0xFFFFFFFF | foreign key …  ->  left key …      the rows from this one on are still to be answered
    """

    def __init__(
        self,
        store: Store,
        left: Serde[Any],
        result: Serde[Any],
        join: Callable[[Any, Any], Any],
        right: Lookup,
        *,
        how: Literal["inner", "left"] = "inner",
        on_failure: OnFailure,
    ) -> None:
        """`join` gives the result; None or `Tombstone`: there is none."""
        super().__init__()
        self._store = store
        self._decode = left.decode
        self._encode = result.encode
        self._join = join
        self._right = right
        self._needs_right = how == "inner"
        self._on_failure = on_failure
        self._rows: dict[bytes | None, dict[bytes, Row]] = {}
        self._changed: dict[bytes, None] = {}
        self._unanswered = {
            key[len(UNANSWERED) :]: without_timestamp(stored)
            for key, stored in store.scan(UNANSWERED, None)
        }
        """By changed foreign key, the first left key that lacks its answer."""
        self._stored_unanswered = dict(self._unanswered)
        self._answered: dict[bytes, Collection[bytes]] = {}
        """By such a foreign key, the left keys that changed with it, and so have their answers."""
        self._commit_count = 0
        self.due = self._answers() if self._unanswered else None

    def process(self, rows: Iterable[Any], side: int = LEFT) -> None:
        """Take `Subscription`s by foreign key (left), or the keys whose rows changed (right)."""
        if side != LEFT:
            self._changed.update(dict.fromkeys(row[ROW_KEY] for row in rows))
            return
        for row in rows:
            if row[ROW_KEY] and row[ROW_KEY].startswith(NO_FOREIGN_KEY):
                row = (None, *row[ROW_VALUE:])
            left_key = row[ROW_VALUE][SUBSCRIPTION_LEFT_KEY]
            self._rows.setdefault(row[ROW_KEY], {})[left_key] = row

    def dirty_count(self) -> int:
        """How many changes the next commit answers, each to one or more left rows."""
        return len(self._rows) + len(self._changed)

    def flush(self) -> Flushed:
        """Answer what changed; the updates are by left key and have `Answer`s for values."""
        flushed = Flushed()
        for foreign_key, rows in self._rows.items():
            for left_key, row in rows.items():
                _, (_, encoded, version, has_moved), timestamp_ms, _, _ = row
                if foreign_key is not None:
                    stored_key = _prefix(foreign_key) + left_key
                    value = None if encoded is None else _VERSION.pack(*version) + encoded
                    _write(flushed, stored_key, value, timestamp_ms)
                if not has_moved:
                    flushed.updates += self._answer(row)
        for foreign_key in self._changed:
            self._unanswered[foreign_key] = b""
            self._answered[foreign_key] = self._rows.get(foreign_key, {})
        self._rows.clear()
        self._changed.clear()
        if self._unanswered and self.due is None:
            flushed.updates += self._first_step(self._answers())
        for foreign_key in sorted(self._stored_unanswered.keys() - self._unanswered.keys()):
            _write(flushed, UNANSWERED + foreign_key, None, 0)
        for foreign_key, left_key in sorted(
            self._unanswered.items() - self._stored_unanswered.items()
        ):
            _write(flushed, UNANSWERED + foreign_key, left_key, 0)
        self._stored_unanswered = dict(self._unanswered)
        return flushed

    def _answers(self) -> Iterator[Update]:
        """Yield answers for the stored rows of the changed foreign keys.

        Commits may come between two answers.
        """
        unanswered = self._unanswered
        while unanswered:
            for foreign_key in list(unanswered):
                while foreign_key in unanswered:
                    yield from self._next_answers(foreign_key)

    def _next_answers(self, foreign_key: bytes) -> Iterator[Update]:
        prefix = _prefix(foreign_key)
        next_key = self._unanswered[foreign_key]
        rows = list(islice(self._store.scan(prefix + next_key, prefix_end(prefix)), PAGE_ROWS))
        answered = self._answered.get(foreign_key, ())
        commit_count = self._commit_count
        for stored_key, stored in rows:
            left_key = stored_key[len(prefix) :]
            self._unanswered[foreign_key] = left_key + b"\0"
            if left_key not in answered:
                timestamp_ms, value = unpack_value(stored)
                subscription = left_key, value[_VERSION.size :], _VERSION.unpack_from(value), False
                yield from self._answer(
                    (foreign_key, subscription, timestamp_ms, None, timestamp_ms)
                )
                if self._commit_count != commit_count:
                    return  # The foreign key's row may have changed again.
        if len(rows) < PAGE_ROWS:
            del self._unanswered[foreign_key]
            self._answered.pop(foreign_key, None)

    def written(self, stream_time_ms: int) -> None:
        self._commit_count += 1

    def _answer(self, row: Row) -> tuple[Update, ...]:
        """Join a left row with its right row. There is no answer if the join function fails."""
        foreign_key, (left_key, encoded, version, _), left_ms, _, _ = row
        # Looked up for each left row: `join` may change what it is given.
        right, right_ms = (None, -1) if foreign_key is None else self._right(foreign_key)
        result = None
        if encoded is not None and not (right is None and self._needs_right):
            try:
                joined = self._join(self._decode(encoded), right)
                if joined is not None and joined is not Tombstone:
                    result = self._encode(joined)
            except Exception as error:
                self._on_failure(error, row)
                return ()
        return ((left_key, (result, version), max(left_ms, right_ms), None, None),)


class ForeignKeyResults(Table):
    """The operator for one partition of the joined table: the newest answer about each left row.

    In the store, and the same in the changelog:

        1, uint8 | left key …  ->  version | result …         what `result_key` and `result_of` know
        0, uint8 | left key …  ->  version                    a left row without a result

    The version of a row without a result is forgotten once no answer to an older one can come any
    more: when this task's stream time is past the left task's as it was then, and the answer's
    timestamp, by `keep_ms`.
    """

    def __init__(
        self,
        store: Store,
        result: Serde[Any],
        *,
        keep_ms: int = 600_000,
        cache_entries: int = CACHE_ENTRIES,
    ) -> None:
        super().__init__(cache_entries)
        self.outdated_count = 0
        self._stored = StoreCache(store)
        self._decode = result.decode
        self._keep_ms = keep_ms
        self._stream_time_ms = -1
        self._latest: dict[bytes, tuple[bytes | None, Version, int]] = {}
        self._without_result: dict[bytes, tuple[Version, int]] = {
            stored_key[1:]: (_VERSION.unpack_from(stored, TIMESTAMP_BYTES), unpack_value(stored)[0])
            for stored_key, stored in store.scan(_NO_RESULT, _RESULT)
        }

    def process(self, rows: Iterable[Row], side: int = LEFT) -> None:
        """Take answers: rows by left key whose values are `Answer`s."""
        latest = self._latest
        for key, (encoded, version), timestamp_ms, _, _ in rows:
            assert key is not None, "a response must have a left key"
            known = latest[key][1] if key in latest else self._version_of(key)
            if known is None or version >= known:
                latest[key] = encoded, version, timestamp_ms
            else:
                self.outdated_count += 1

    def advance(self, stream_time_ms: int) -> None:
        """Record the current stream time."""
        self._stream_time_ms = stream_time_ms

    def value_of(self, key: bytes) -> tuple[Any, int]:
        """The latest result and its timestamp, committed or not; see `Lookup`."""
        if key in self._latest:
            encoded, _, timestamp_ms = self._latest[key]
        else:
            stored = self._stored.get(result_key(key))
            if stored is None:
                return None, -1
            timestamp_ms, encoded = result_of(stored)
        return None if encoded is None else self._decode(encoded), timestamp_ms

    def dirty_count(self) -> int:
        return len(self._latest)

    def flush(self) -> Flushed:
        """What changed since the last flush; a result that is the same is not emitted again."""
        flushed = Flushed()
        for key, (encoded, version, timestamp_ms) in self._latest.items():
            before = self._stored.get(result_key(key))
            packed = _VERSION.pack(*version)
            if encoded is None:
                self._without_result.pop(key, None)
                self._without_result[key] = version, timestamp_ms
                _write(flushed, _NO_RESULT + key, packed, timestamp_ms)
                if before is not None:
                    self._write_result(flushed, key, None, timestamp_ms)
                    gone = result_of(before)[1]
                    flushed.updates.append((key, Tombstone, timestamp_ms, None, gone))
                continue
            if self._without_result.pop(key, None) is not None:
                _write(flushed, _NO_RESULT + key, None, timestamp_ms)
            self._write_result(flushed, key, packed + encoded, timestamp_ms)
            old = None if before is None else result_of(before)[1]
            if old != encoded:
                flushed.updates.append((key, self._decode(encoded), timestamp_ms, encoded, old))
        self._latest.clear()
        self._forget_versions(flushed)
        return flushed

    def written(self, stream_time_ms: int) -> None:
        self._stored.written(self.cache_entries)

    def _version_of(self, key: bytes) -> Version | None:
        version, _ = self._without_result.get(key, (None, -1))
        if version is None:
            stored = self._stored.get(result_key(key))
            if stored is not None:
                version = _VERSION.unpack_from(stored, TIMESTAMP_BYTES)
        return version

    def _write_result(
        self, flushed: Flushed, key: bytes, value: bytes | None, timestamp_ms: int
    ) -> None:
        _write(flushed, result_key(key), value, timestamp_ms)
        self._stored.put(*flushed.changes[-1])

    def _forget_versions(self, flushed: Flushed) -> None:
        """Drop old versions, oldest first; stop at the first that is not old enough yet."""
        forgotten = []
        for key, ((sent_ms, _), timestamp_ms) in self._without_result.items():
            if max(sent_ms, timestamp_ms) + self._keep_ms >= self._stream_time_ms:
                break
            forgotten.append(key)
        for key in forgotten:
            del self._without_result[key]
            _write(flushed, _NO_RESULT + key, None, self._stream_time_ms)


_NO_RESULT: Final = b"\0"
_RESULT: Final = b"\1"

RESULTS_LAYOUT: Final = StoreLayout(
    prefixed_rows("result", _RESULT, Expiry.NEVER),
    others=(prefixed_rows("version without a result", _NO_RESULT, Expiry.WHEN_DUE),),
)


def result_key(key: bytes) -> bytes:
    """The store key under which `ForeignKeyResults` keeps a left key's result."""
    return _RESULT + key


def result_of(stored: bytes) -> tuple[int, bytes]:
    """Split a value stored under `result_key` into timestamp and encoded result."""
    timestamp_ms, value = unpack_value(stored)
    return timestamp_ms, value[_VERSION.size :]


def _write(flushed: Flushed, key: bytes, value: bytes | None, timestamp_ms: int) -> None:
    flushed.changes.append((key, None if value is None else pack_value(timestamp_ms, value)))
    flushed.changelog.append((key, value, timestamp_ms))


def _prefix(foreign_key: bytes) -> bytes:
    return _LENGTH.pack(len(foreign_key)) + foreign_key
