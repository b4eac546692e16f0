"""Joins two streams: rows of one key whose times lie close enough to each other.

A left row at `t` joins the right rows in [t - before, t + after], both ends inclusive. Rows of both
sides are buffered until nothing can join them any more.

- A row is late once stream time is past it by more than the longer of `before` and `after`, plus
  grace. All pairs of rows that are not late are joined, in whatever order they come.
- An unmatched row is emitted alone (left and outer joins) once stream time is past the end
  of its own bounds by more than grace. It has left the buffer then: a row that comes still later
  does not join it, so no result is ever retracted.
- While stream time passes a silent partition, the rows of a side that is never emitted alone stay,
  and the other side's rows are late only by `JoinTime`, which waits longer.

`join_buffer` says how the rows are stored. With the native codec, an inner join has its rows and its
loop in C, and writes the same bytes.

A *pack* is one stored row that holds the records of several keys.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Callable, Iterable, Iterator, Sequence
from heapq import heappop, heappush
from itertools import islice
from typing import Any, Final, NamedTuple

from flowlog.records.native import codec
from flowlog.streams.operators.fold import inlined
from flowlog.streams.operators.operator import Operator
from flowlog.streams.operators.rows import LEFT, RIGHT, ROW_VALUE, How, Joined, OnFailure, Row
from flowlog.streams.records import UNSET
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.serdes.stand_ins import StandIn
from flowlog.streams.state.entry import CACHE_ENTRIES, Flushed
from flowlog.streams.state.store import Change, Store

from .hot_rows import BUFFERED_TIMESTAMP, TIME, Buffered, HotRows
from .join_buffer import JoinBuffer
from .unmatched_rows import Unmatched, UnmatchedRows

_WAITING_BYTES: Final = 250  # a row without a partner, in its queue and its set
_NATIVE_SPAN_MAX_MS: Final = 1 << 62


class JoinSide(NamedTuple):
    """What the native loop needs to join the rows of one side. It reads the fields by their order."""

    is_left: bool
    shares_own: bool
    shares_others: bool
    before_ms: int
    after_ms: int
    late_ms: int
    join: Callable[[Any, Any], Any]
    heartbeat: Any
    encode: Callable[[Any], bytes]
    decode: Callable[[bytes], Any]
    decode_other: Callable[[bytes], Any]
    between: Callable[[bytes, int, int], Sequence[Buffered]]
    on_failure: OnFailure
    stand_in: type = StandIn


class StreamJoin(Operator):
    """One partition of a stream-stream join.

    Buffered values are kept as bytes. If `join` may change a value, it is decoded for each call.
    """

    cache_scale = 10

    def __init__(
        self,
        store: Store,
        left: Serde[Any],
        right: Serde[Any],
        join: Callable[[Any, Any], Any],
        *,
        how: How = "inner",
        readers: Sequence[Callable[[bytes], Any]] = (),
        is_only_read: Sequence[bool] = (False, False),
        before_ms: int,
        after_ms: int,
        grace_ms: int = 0,
        stream_time_ms: int,
        on_failure: OnFailure,
        cache_entries: int = CACHE_ENTRIES,
    ) -> None:
        """`stream_time_ms` is the task's, as of the last commit; -1 before any record.

        `readers`: for each side, a faster way to decode a value that only `join` gets.
        `is_only_read`: for each side, whether `join` can neither change a value nor return it.
        """
        assert before_ms + after_ms >= 0, f"nothing lies in [t - {before_ms}, t + {after_ms}]"
        super().__init__(cache_entries)
        self._serdes = left, right
        self._readers = readers or (left.decode, right.decode)
        self._is_only_read = is_only_read
        self._join = join
        self._on_failure = on_failure
        # By side: the join range before and after a row; whether an unmatched row is emitted, and
        # how long it waits for a match; how long a row is buffered.
        self._reach = (before_ms, after_ms), (after_ms, before_ms)
        self._may_be_alone = how != "inner", how == "outer"
        self._wait_ms = after_ms + grace_ms, before_ms + grace_ms
        self._late_ms = max(before_ms, after_ms) + grace_ms
        is_native = codec and how == "inner" and self._late_ms < _NATIVE_SPAN_MAX_MS
        make_hot = codec.BufferedRows if is_native else HotRows
        self._buffers = (
            JoinBuffer(store, LEFT, self._late_ms + after_ms, make_hot()),
            JoinBuffer(store, RIGHT, self._late_ms + before_ms, make_hot()),
        )
        self._native_sides = (self._side(LEFT), self._side(RIGHT)) if is_native else None
        self._queues = UnmatchedRows(store, LEFT), UnmatchedRows(store, RIGHT)
        self._sequence = max(buffer.restore(cache_entries // 2) for buffer in self._buffers)
        self._settled_ms = stream_time_ms
        """A new operator would be built with this time, if the task ended while results are due."""
        self._find_unmatched(stream_time_ms)

    def _side(self, side: int) -> JoinSide:
        other = RIGHT if side == LEFT else LEFT
        return JoinSide(
            side == LEFT,
            self._is_only_read[side],
            self._is_only_read[other],
            *self._reach[side],
            self._late_ms,
            *inlined(self._join),
            self._serdes[side].encode,
            self._readers[side],
            self._readers[other],
            self._buffers[other].between,
            self._on_failure,
        )

    def process(self, rows: Iterable[Row], side: int = LEFT) -> list[Joined]:
        """Join the rows of one side with the other side's buffered rows, and buffer them.

        Late rows are added to `late`: take them before the other side's come. A row for which
        `join` raises goes to `on_failure`: it gives no result and is not buffered.
        """
        if self._native_sides is None:
            return self._join_in_python(rows, side)
        own: Any = self._buffers[side].hot
        others = self._buffers[RIGHT if side == LEFT else LEFT]
        outcome: tuple[list[Joined], int, int] = own.join(
            rows,
            others.hot,
            self._native_sides[side],
            self._sequence,
            self.join_time_ms,
            others.cold_until_ms,
            self.late,
        )
        results, self._sequence, dropped_count = outcome
        self.dropped_count += dropped_count
        return results

    def _join_in_python(self, rows: Iterable[Row], side: int) -> list[Joined]:
        results: list[Joined] = []
        other = RIGHT if side == LEFT else LEFT
        is_left = side == LEFT
        join, heartbeat = inlined(self._join)
        encode = self._serdes[side].encode
        decode = self._readers[side]
        decode_other = self._readers[other]
        shares_own = self._is_only_read[side]
        shares_others = self._is_only_read[other]
        decoded: dict[int, Any] = {}
        before_ms, after_ms = self._reach[side]
        late_ms = self._late_ms
        other_wait_ms = self._wait_ms[other]
        may_be_alone = self._may_be_alone[side]
        alone = self._queues[side].sequences
        queue = self._queues[side].heap
        other_alone = self._queues[other].sequences
        recall = self._queues[other].recall if self._queues[other].spilled.first else None
        own = self._buffers[side].tuples
        others = self._buffers[other]
        own_rows = own.by_key
        add_new = own.new.append
        rows_of = others.tuples.by_key.get
        cold_until_ms = others.cold_until_ms
        sequence = self._sequence
        partners: Sequence[Buffered]
        for row in rows:
            key, value, timestamp_ms, message, stream_time_ms = row
            if key is None or value is None:
                self._process_null(side, row, results)
                continue
            if timestamp_ms + late_ms < stream_time_ms and timestamp_ms + late_ms < self._expiry_ms(
                other, stream_time_ms
            ):
                self.late.append(row)
                continue
            from_ms = timestamp_ms - before_ms
            to_ms = timestamp_ms + after_ms
            if from_ms <= cold_until_ms:
                partners = others.between(key, from_ms, to_ms)
            elif (partners := rows_of(key, ())) and partners[0][BUFFERED_TIMESTAMP] < from_ms:
                first = bisect_left(partners, (from_ms,))
                partners = partners[first : bisect_left(partners, (to_ms + 1,), first)]
            result_count = len(results)
            matches = []
            try:
                encoded = value._encoded if isinstance(value, StandIn) else encode(value)
                for partner_ms, partner_sequence, _, partner in partners:
                    if partner_ms > to_ms:
                        break
                    if partner_sequence in other_alone or (
                        recall and recall((partner_ms, partner_sequence, key))
                    ):
                        if partner_ms + other_wait_ms < stream_time_ms:
                            continue  # The next `advance` emits it unmatched.
                        matches.append(partner_sequence)
                    if value is UNSET:
                        value = decode(encoded)
                    if heartbeat.is_due:
                        heartbeat.beat()
                    if (partner_value := decoded.get(partner_sequence)) is None:
                        partner_value = decode_other(partner)
                        if shares_others:
                            decoded[partner_sequence] = partner_value
                    result = join(value, partner_value) if is_left else join(partner_value, value)
                    if not shares_own:
                        value = UNSET
                    result_ms = timestamp_ms if timestamp_ms > partner_ms else partner_ms
                    results.append((key, result, result_ms, message, stream_time_ms, None))
            except Exception as error:
                del results[result_count:]
                self._on_failure(error, row)
                continue
            if matches:
                other_alone.difference_update(matches)
            sequence += 1
            buffered = (timestamp_ms, sequence, key, encoded)
            add_new(buffered)
            if (key_rows := own_rows.get(key)) is None:
                own_rows[key] = [buffered]
            elif key_rows[-1][BUFFERED_TIMESTAMP] > timestamp_ms:
                insort(key_rows, buffered, key=TIME)
            else:
                key_rows.append(buffered)
            if may_be_alone and len(results) == result_count:
                alone.add(sequence)
                heappush(queue, (timestamp_ms, sequence, key))
        self._sequence = sequence
        return results if self.due is None else results + self._take_overdue()

    def advance(self, stream_time_ms: int) -> list[Joined]:
        """Emit unmatched rows in time order, and drop rows that can no longer join.

        To be called after every run and before a flush, with the stream time of its last row.
        """
        is_due = self._may_be_alone[LEFT] and self._heads_due(stream_time_ms)
        results = self._first_step(self._unmatched(stream_time_ms)) if is_due else []
        if self.due is not None:
            return results + self._take_overdue()
        self._settled_ms = stream_time_ms
        for side, buffer in enumerate(self._buffers):
            buffer.expire(self._expiry_ms(side, stream_time_ms), self.step_rows)
        return results

    def _expiry_ms(self, side: int, stream_time_ms: int) -> int:
        """The time by which the rows of a side are forgotten."""
        if self.join_time_ms is None or self._may_be_alone[side]:
            return stream_time_ms
        return min(self.join_time_ms, stream_time_ms)

    def resume_due(self, stream_time_ms: int, count: int) -> None:
        """Continue to emit unmatched rows. Those that were emitted have left the store."""
        if count:
            self.due = self._unmatched(stream_time_ms)

    def _unmatched(self, stream_time_ms: int) -> Iterator[Joined]:
        while due := self._heads_due(stream_time_ms):
            (timestamp_ms, sequence, key), side = min(due)
            heappop(self._queues[side].heap)
            self._queues[side].sequences.discard(sequence)
            encoded = self._buffers[side].take(timestamp_ms, sequence, key)
            try:
                row = key, self._serdes[side].decode(encoded), timestamp_ms, None, stream_time_ms
            except Exception as error:  # The type has changed since the record came.
                self._on_failure(error, (key, encoded, timestamp_ms, None, stream_time_ms))
                continue
            results: list[Joined] = []
            self._emit_unmatched(side, row, results)
            yield from results

    def _heads_due(self, stream_time_ms: int) -> list[tuple[Unmatched, int]]:
        """The first row of each side's queue and that side, if the row's wait is over."""
        return [
            (first, side)
            for side, queue in enumerate(self._queues)
            if (queue.heap or queue.spilled.first)
            and (first := queue.first_due(stream_time_ms - self._wait_ms[side] - 1))
        ]

    def _take_overdue(self) -> list[Joined]:
        """Emit unmatched rows until all that are left would still wait in a new operator."""
        results: list[Joined] = []
        while self.due and self._heads_due(self._settled_ms) and (more := [*islice(self.due, 1)]):
            results += more
        return results

    def held_until_ms(self) -> int | None:
        """The stream time at which no row waits for a partner any more; None if none does."""
        return max(
            (
                last_ms + wait_ms + 1
                for queue, wait_ms in zip(self._queues, self._wait_ms, strict=True)
                if (last_ms := queue.last_ms()) is not None
            ),
            default=None,
        )

    def is_holding(self) -> bool:
        return not all(queue.is_empty() for queue in self._queues)

    def cached_count(self) -> int:
        return sum(map(len, self._buffers))

    def pinned_bytes(self) -> int:
        return _WAITING_BYTES * sum(len(queue.heap) for queue in self._queues)

    def row_bytes(self, changes: Sequence[Change]) -> int:
        return max(self._buffers, key=len).row_bytes

    def dirty_count(self) -> int:
        return sum(
            buffer.dirty_count(kept_rows=kept_rows, step_rows=self.step_rows)
            for buffer, kept_rows in zip(self._buffers, self._kept_rows(), strict=True)
        )

    def expired_count(self) -> int:
        return sum(buffer.expired_count for buffer in self._buffers)

    def flush(self) -> Flushed:
        """What changed in the buffer since the last flush; results were emitted before."""
        flushed = Flushed()
        for buffer, kept_rows in zip(self._buffers, self._kept_rows(), strict=True):
            buffer.flush(flushed, kept_rows=kept_rows, step_rows=self.step_rows)
        return flushed

    def written(self, stream_time_ms: int) -> None:
        """Called once the flushed changes are stored: evict rows if there are too many."""
        for side, kept_rows in enumerate(self._kept_rows()):
            self._buffers[side].written(kept_rows=kept_rows, step_rows=self.step_rows)
            self._queues[side].trim(kept_rows)
        self.is_expiring = any(buffer.has_work_left for buffer in self._buffers)

    def _kept_rows(self) -> list[int]:
        """How many rows each side may keep in memory.

        The larger side gives way first, because the smaller one is looked up more often.
        """
        half = self.cache_entries // 2
        return [self.cache_entries - min(len(other), half) for other in reversed(self._buffers)]

    def _process_null(self, side: int, row: Row, results: list[Joined]) -> None:
        """Treat a row without a key as unmatched at once, and drop a row without a value."""
        if row[ROW_VALUE] is not None and self._may_be_alone[side]:
            self._emit_unmatched(side, row, results)
        else:
            self.dropped_count += 1

    def _emit_unmatched(self, side: int, row: Row, results: list[Joined]) -> None:
        key, value, timestamp_ms, message, stream_time_ms = row
        try:
            result = self._join(value, None) if side == LEFT else self._join(None, value)
        except Exception as error:
            self._on_failure(error, row)
        else:
            results.append((key, result, timestamp_ms, message, stream_time_ms, None))

    def _find_unmatched(self, stream_time_ms: int) -> None:
        """Fill the queues from the restored buffers."""
        for side, limit in enumerate(self._kept_rows()):
            queue = self._queues[side]
            from_ms = stream_time_ms - self._wait_ms[side]
            rows = self._buffers[side].rows() if self._may_be_alone[side] else ()
            for timestamp_ms, sequence, key, _ in rows:
                if timestamp_ms >= from_ms and not self._has_partner(side, timestamp_ms, key):
                    queue.sequences.add(sequence)
                    heappush(queue.heap, (timestamp_ms, sequence, key))
                    if len(queue.heap) > limit:
                        queue.trim(limit)

    def _has_partner(self, side: int, timestamp_ms: int, key: bytes) -> bool:
        """Whether a waiting row has a match; any match is still buffered, as it is kept longer."""
        before_ms, after_ms = self._reach[side]
        others = self._buffers[RIGHT if side == LEFT else LEFT]
        return others.has_any(key, timestamp_ms - before_ms, timestamp_ms + after_ms)
