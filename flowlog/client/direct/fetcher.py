"""Direct Kafka client: reads the committed records of the partitions that it is given, from their leaders.

It has no thread. Each poll takes the responses that have arrived and sends the next requests, which
the brokers answer while the caller computes. It retries for ever while a broker is away; `cut_off`
and `brokers.last_error` tell a caller that wants to give up.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from functools import partial
from math import inf
from typing import Any, Final

from flowlog.client.errors import ClientError
from flowlog.client.settings import ClientSettings

from .brokers import Brokers
from .cursor import NO_EPOCH, Batch, Cursor, TopicPart
from .fetching import BEGINNING, END, LINGER_MS, Fetching, Jump, Limits

__all__ = ["BEGINNING", "END", "Batch", "Fetched", "Fetcher", "Jump"]

WAIT_MS: Final = 100
LONG_WAIT_MS: Final = 300
"""A fetch waits as long as its poll does, up to this."""
RUN_MIN: Final = 250
"""A poll takes at least so many messages from a partition: short runs cost the caller more."""


@dataclass(slots=True)
class Fetched[T]:
    """The result of one poll. `T` is the type of its records: single messages, or whole batches.

    A *jump* is a forced change of offset, as after an offset out of range or a truncated log.
    """

    records: dict[TopicPart, list[T]] = field(default_factory=dict)
    ends: dict[TopicPart, int] = field(default_factory=dict)
    """The last stable offsets of the partitions that are delivered up to there. Each is reported
    once, and again after a seek or a resume."""
    jumps: list[Jump] = field(default_factory=list)
    """The jumps that happened before these records.

    The caller must report them, because records may be lost.
    """
    errors: list[ClientError] = field(default_factory=list)
    """Errors that may pass, such as a missing topic. The fetcher keeps trying."""


class Fetcher:
    """A consumer without a group, which reads the partitions that are assigned to it.

    Used by one thread, except for `wake`. It gives either messages or batches.

    An offset may be `BEGINNING` or `END`. Any other negative one follows `auto.offset.reset`.
    """

    def __init__(
        self,
        settings: ClientSettings,
        *,
        reset: int | None = None,
        committed_only: bool = True,
        timeout_s: float | None = None,
        unhurried: Collection[str] = (),
    ) -> None:
        """Raises `ConfigError` if the settings cannot be used.

        Args:
            reset: `BEGINNING` or `END`, in place of `auto.offset.reset`.
            committed_only: False also gives the records of open and aborted transactions.
            timeout_s: see `Brokers`.
            unhurried: topics whose new records may arrive late; see `fetching`.
        """
        self.brokers = Brokers(settings, timeout_s=timeout_s)
        """The caller may send its own requests there too."""
        room_bytes = self.brokers.response_bytes_max
        room_bytes -= min(room_bytes // 2, 2**20)  # A response has more than its records.
        limits = Limits(
            wait_ms=settings.number("fetch.wait.max.ms", WAIT_MS),
            long_wait_ms=settings.number("fetch.wait.max.ms", LONG_WAIT_MS),
            response_bytes=min(settings.number("fetch.max.bytes", 8 * 2**20), room_bytes),
            partition_bytes=settings.number("max.partition.fetch.bytes", 2**20),
            buffer_bytes=1024 * settings.number("queued.max.messages.kbytes", 16 * 1024),
            backoff_s=settings.number("fetch.error.backoff.ms", 100) / 1000,
        )
        self._backoff_s = limits.backoff_s
        self._reset = reset or (BEGINNING if settings.reads_from_start else END)
        self._cursors: dict[TopicPart, Cursor] = {}
        """In the order of their turns."""
        self._fetching = Fetching(
            self.brokers,
            self._cursors,
            limits,
            self._reset,
            committed_only=committed_only,
            unhurried=unhurried,
        )

    # What to read

    def assign(self, offsets: Mapping[TopicPart, int]) -> None:
        """Read these partitions too, from these offsets. One that it has already is a `seek`."""
        for part, offset in offsets.items():
            if part not in self._cursors:
                bytes_max = self.brokers.response_bytes_max
                self._cursors[part] = Cursor(part, offset, expanded_bytes_max=bytes_max)
        self.seek(offsets)
        self.brokers.watch(topic for topic, _ in offsets)

    def unassign(self, parts: Iterable[TopicPart]) -> None:
        """Stop reading these. Like the next methods, it ignores those that are not assigned."""
        dropped = self._assigned(parts)
        for cursor in dropped:
            cursor.seek(BEGINNING)
            del self._cursors[cursor.part]
        self.brokers.unwatch({c.part[0] for c in dropped} - {topic for topic, _ in self._cursors})

    def seek(self, offsets: Mapping[TopicPart, int]) -> None:
        """Go on at these offsets. A paused partition stays paused."""
        for cursor in self._assigned(offsets):
            offset = offsets[cursor.part]
            cursor.seek(offset if offset >= BEGINNING else self._reset)

    def pause(self, parts: Iterable[TopicPart]) -> None:
        """Deliver and fetch nothing of these. What is fetched already is kept."""
        for cursor in self._assigned(parts):
            cursor.is_paused = True
            cursor.expected_s = inf

    def resume(self, parts: Iterable[TopicPart]) -> None:
        """Go on with those that are paused."""
        for cursor in self._assigned(parts):
            if cursor.is_paused:
                cursor.is_paused = False
                cursor.forget_end(time.monotonic())
                self._fetching.hurry(cursor)

    def assignment(self) -> set[TopicPart]:
        """The assigned partitions, paused ones included."""
        return set(self._cursors)

    def position(self, part: TopicPart) -> int:
        """All committed records before this offset are delivered; negative until it is known."""
        return self._cursors[part].position

    def epoch_before(self, part: TopicPart, offset: int) -> int:
        """The leader epoch to commit with this offset; -1 if it is not known."""
        return self._cursors[part].epoch_before(offset) if part in self._cursors else NO_EPOCH

    def expect_epoch(self, part: TopicPart, offset: int, epoch: int) -> None:
        """After a seek to a committed offset: report a `Jump` if the log was truncated before it."""
        for cursor in self._assigned([part]):
            if 0 < offset == cursor.fetch_offset and cursor.request is None:
                cursor.committed_epoch = epoch

    # Reading

    def poll(self, timeout_s: float, *, limit: int) -> Fetched[Any]:
        """Up to `limit` messages. It waits only until it has anything to report, or is woken.

        It needs the native codec.

        Raises:
            ClientError: NOT_ALLOWED, RECORDS_DAMAGED, RECORD_TOO_LARGE or
                UNSUPPORTED_VERSION, after the partition's records before that place. Nothing is
                skipped: later polls try the same offset again.
        """
        return self._poll(timeout_s, partial(self._take_messages, limit))

    def poll_once(self, timeout_s: float, *, limit: int) -> Fetched[Any]:
        """Like `poll`, with what the leaders have now. It asks for more only on a backlog."""
        fetching = self._fetching
        deadline_s = time.monotonic() + timeout_s
        is_woken = self.brokers.pump(0)
        fetching.receive()
        fetching.send(may_wait=False)
        while fetching.expects_response and not is_woken and time.monotonic() < deadline_s:
            is_woken = self.brokers.pump(deadline_s - time.monotonic())
            fetching.receive()
        fetched, _ = self._collect(partial(self._take_messages, limit))
        if any(cursor.stable_offset > cursor.fetch_offset for cursor in self._cursors.values()):
            fetching.send()  # The rest of a backlog comes while the caller computes.
        return fetched

    def poll_batches(self, timeout_s: float, *, limit_bytes: int = 4 * 2**20) -> Fetched[Batch]:
        """Like `poll`, for whole batches of about `limit_bytes` uncompressed. It needs no codec."""
        return self._poll(timeout_s, partial(self._take_batches, limit_bytes))

    def wake(self) -> None:
        """End the current poll, or else the next one. Any thread may call it."""
        self.brokers.wake()

    def close(self) -> None:
        """Close its connections. Safe to call twice."""
        self._cursors.clear()
        self.brokers.close()

    # What the leaders have said

    def seen_ends(self, parts: Collection[TopicPart]) -> dict[TopicPart, int]:
        """The high watermarks as of each partition's last fetch, for those that had one."""
        cursors = map(self._cursors.get, parts)
        return {
            cursor.part: cursor.high_watermark
            for cursor in cursors
            if cursor and cursor.high_watermark >= 0
        }

    def confirmed_s(self, part: TopicPart, seen_end: int) -> float:
        """A monotonic time at which the leader had no records beyond `seen_end`, or -inf."""
        cursor = self._cursors.get(part)
        return cursor.confirmed_s if cursor and cursor.high_watermark <= seen_end else -inf

    def ask_leaders(self, parts: Collection[TopicPart]) -> None:
        """Have `confirmed_s` advance with the next polls, instead of after a parked fetch."""
        recent_s = time.monotonic() - LINGER_MS / 1000
        for cursor in self._assigned(parts):
            if cursor.confirmed_s < recent_s:
                self._fetching.hurry(cursor)

    def cut_off(self, parts: Collection[TopicPart], silent_s: float) -> set[TopicPart]:
        """The partitions whose records are overdue by `silent_s`.

        Their leader is silent, failing or gone.
        """
        if self.brokers.pump(0):  # The responses may have come while the caller computed.
            self.brokers.wake()
        self._fetching.receive()
        limit_s = time.monotonic() - silent_s
        return {cursor.part for cursor in self._assigned(parts) if cursor.expected_s < limit_s}

    def _assigned(self, parts: Iterable[TopicPart]) -> list[Cursor]:
        return [self._cursors[part] for part in dict.fromkeys(parts) if part in self._cursors]

    def _poll[T](
        self, timeout_s: float, take: Callable[[list[Cursor], Fetched[T]], None]
    ) -> Fetched[T]:
        fetching = self._fetching
        deadline_s = time.monotonic() + timeout_s
        wait_s = 0.0
        fetching.poll_ms = int(timeout_s * 1000)
        while True:
            is_woken = self.brokers.pump(wait_s)
            fetching.receive()
            fetched, may_have_more = self._collect(take)
            next_s = fetching.send()
            now_s = time.monotonic()
            has_news = fetched.records or fetched.ends or fetched.jumps or fetched.errors
            if has_news or is_woken or now_s >= deadline_s:
                return fetched
            has_error = any(
                cursor.error and not cursor.is_paused for cursor in self._cursors.values()
            )
            is_due = may_have_more or fetching.jumps or fetching.errors or has_error
            wait_s = 0.0 if is_due else min(next_s, deadline_s) - now_s

    def _collect[T](
        self, take: Callable[[list[Cursor], Fetched[T]], None]
    ) -> tuple[Fetched[T], bool]:
        """What there is to report, and whether any partition had records."""
        fetching = self._fetching
        fetched: Fetched[T] = Fetched()
        active = [cursor for cursor in self._cursors.values() if not cursor.is_paused]
        self._raise_error(active)
        if ready := [cursor for cursor in active if cursor.has_records]:
            take(ready, fetched)
        for cursor in active:
            if (end := cursor.take_end()) is not None:
                fetched.ends[cursor.part] = end
        fetched.jumps = fetching.jumps
        fetching.jumps = []
        fetched.errors = fetching.errors
        fetching.errors = []
        return fetched, bool(ready)

    def _raise_error(self, cursors: list[Cursor]) -> None:
        for cursor in cursors:
            if cursor.error is not None and not cursor.has_records:
                error = cursor.error
                cursor.error = None
                cursor.retry_s = time.monotonic() + self._backoff_s
                raise error

    def _take_messages(self, limit: int, ready: list[Cursor], fetched: Fetched[Any]) -> None:
        for index, cursor in enumerate(ready):
            share = max(RUN_MIN, limit // (len(ready) - index))
            if messages := cursor.take_messages(min(share, limit)):
                fetched.records[cursor.part] = messages
            self._end_turn(cursor)
            if (limit := limit - len(messages)) <= 0:
                return

    def _take_batches(self, limit_bytes: int, ready: list[Cursor], fetched: Fetched[Batch]) -> None:
        for cursor in ready:
            while limit_bytes > 0 and (batch := cursor.take_batch()):
                fetched.records.setdefault(cursor.part, []).append(batch)
                limit_bytes -= len(batch.body)
            self._end_turn(cursor)
            if limit_bytes <= 0:
                return

    def _end_turn(self, cursor: Cursor) -> None:
        self._cursors[cursor.part] = self._cursors.pop(cursor.part)
