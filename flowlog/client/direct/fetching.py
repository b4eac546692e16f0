"""Direct Kafka client: keeps the cursors of a `Fetcher` filled, by Fetch and ListOffsets requests.

A *cursor* is the reader's place in one partition, with the batches that are fetched but not delivered.

Each leader has two connections, with one request on each. Partitions that are read to their end
share a fetch that the broker parks until records arrive. All others use the quick connection, so a
backlog, a seek or a resume never waits behind that one. There are no fetch sessions.

A partition of an *unhurried* topic that is read to its end joins a parked fetch at most once in
`REST_MS`. So a steady trickle of its records costs one response in that time, and not one for each.

A fetch names the epoch of the last batch, so that the leader reports a truncated log (KIP-595).

With a rack, a leader may name a follower to read from. Only leaders know where a log ends, so the
cursor returns to the leader whenever the follower has no more. That request brings no records.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from math import inf
from typing import Any, Final, Literal

from kio.schema.errors import ErrorCode

from flowlog.base.logs import RARELY
from flowlog.client.errors import (
    NOT_ALLOWED,
    TOPIC_NOT_FOUND,
    ClientError,
    refusal,
)
from flowlog.client.permissions import Permission
from flowlog.client.remedies import has_remedy
from flowlog.records.committed import OldFormatError, read_committed
from flowlog.wire import messages

from .brokers import Brokers, LeaderOf
from .cursor import NO_EPOCH, RECORDS_DAMAGED, Cursor, TopicPart
from .link import Pending
from .rows import list_offsets_request

FETCH: Final = 1
LIST_OFFSETS: Final = 2
BEGINNING: Final = -2
END: Final = -1
QUICK: Final = "quick fetch"
PARKED: Final = "parked fetch"
LINGER_MS: Final = 10
"""How long a quick fetch waits for partitions that reached their end while the other was parked."""
REST_MS: Final = 100
"""As long as the default commit interval, so that a worker commits its offsets about as soon."""
OVERDUE_S: Final = 0.5
"""After this silence, and again and again, the metadata may name a new leader."""
MISSING_S: Final = 10.0
"""Brokers learn of a new topic one by one, so it counts as missing only after this time."""
RACKLESS_S: Final = 30.0
"""After a follower has failed, the leaders serve for so long."""
SHARE_MIN_BYTES: Final = 64 * 1024
_FIRST_TOPIC_ID_VERSION: Final = 13

log: Final = logging.getLogger("flowlog.client")

Cause = Literal["out of range", "truncated", "recreated"]


@dataclass(frozen=True, slots=True)
class Jump:
    """A forced change of offset: reading could not go on at `offset`, and goes on at `new_offset`."""

    part: TopicPart
    offset: int
    new_offset: int
    cause: Cause

    def __str__(self) -> str:
        reason = {
            "out of range": "it has no such offset",
            "truncated": "its log was truncated",
            "recreated": "its topic was recreated",
        }[self.cause]
        return f"cannot read {self.part[0]}-{self.part[1]} at offset {self.offset}: {reason}"


@dataclass(frozen=True, slots=True)
class Limits:
    """The waits and sizes of a fetcher's requests.

    `buffer_bytes` is divided among the partitions. Each is fetched while it holds less than its
    share, so twice that, and one oversized batch for each, bounds the memory.
    """

    wait_ms: int
    long_wait_ms: int
    response_bytes: int
    partition_bytes: int
    buffer_bytes: int
    backoff_s: float


@dataclass(slots=True, eq=False)
class _Request:
    """A Fetch or ListOffsets request in flight, and the cursors that it is for."""

    node_id: int
    cursors: Sequence[Cursor]
    pending: Pending
    wait_ms: int
    """How long it may wait for new records."""


class Fetching:
    """The part of a `Fetcher` that sends its cursors' requests, and hands them the responses.

    `reset`: where to go on after an offset that is out of range.
    """

    def __init__(
        self,
        brokers: Brokers,
        cursors: Mapping[TopicPart, Cursor],
        limits: Limits,
        reset: int,
        *,
        committed_only: bool,
        unhurried: Collection[str],
    ) -> None:
        self.jumps: list[Jump] = []
        self.errors: list[ClientError] = []
        """The errors that may be temporary. The owner empties both this list and `jumps`."""
        self.poll_ms = 0
        """How long the owner's current poll may wait."""
        self._brokers = brokers
        self._cursors = cursors
        self._limits = limits
        self._reset = reset
        self._requests: dict[tuple[int, str], _Request] = {}
        self._committed_only = committed_only
        self._unhurried = unhurried
        self._metadata_count = 0
        self._next_refresh_s = self._rackless_until_s = -inf
        self._rack = brokers.settings.text("client.rack")

    def receive(self) -> None:
        """Hand the responses that have arrived to their cursors."""
        now_s = time.monotonic()
        for lane, request in list(self._requests.items()):
            if request.pending.is_done:
                del self._requests[lane]
                self._finish(request, now_s)
        if self._metadata_count != self._brokers.metadata_count:
            self._metadata_count = self._brokers.metadata_count
            self._follow_metadata(now_s)

    @property
    def expects_response(self) -> bool:
        """Whether a request is under way that waits for no new records."""
        return any(request.wait_ms == 0 for request in self._requests.values())

    def send(self, *, may_wait: bool = True) -> float:
        """Send the requests that are due; return when to call it again at the latest."""
        now_s = time.monotonic()
        next_s = inf
        share = max(SHARE_MIN_BYTES, self._limits.buffer_bytes // max(1, len(self._cursors)))
        share = min(share, self._limits.partition_bytes)
        by_node: dict[int, list[Cursor]] = {}
        expected_s = now_s + self._parked_ms / 1000
        parked_ms = self._parked_ms
        for cursor in self._cursors.values():
            if cursor.is_paused or cursor.error or cursor.buffered_bytes >= share:
                cursor.expected_s = inf
                continue
            if cursor.replica is not None and now_s >= cursor.expected_s + OVERDUE_S:
                self._leave_follower(cursor, now_s)
            if cursor.request is None:
                cursor.expected_s = min(cursor.expected_s, expected_s)
                if now_s < cursor.retry_s:
                    next_s = min(next_s, cursor.retry_s)
                elif may_wait and now_s < (rested_s := self._rested_s(cursor)):
                    next_s = min(next_s, rested_s)
                    parked_ms = min(parked_ms, REST_MS)
                    cursor.expected_s = inf
                elif (node_id := self._leader_of(cursor, now_s)) is not None:
                    source = node_id if cursor.replica is None else cursor.replica
                    by_node.setdefault(source, []).append(cursor)
            if now_s >= max(cursor.expected_s + OVERDUE_S, self._next_refresh_s):
                self._next_refresh_s = now_s + OVERDUE_S
                self._brokers.refresh()
        for node_id, cursors in by_node.items():
            self._send_to(node_id, cursors, share, parked_ms, may_wait=may_wait)
        if any(request.pending.is_done for request in self._requests.values()):
            return now_s
        return min(next_s, now_s + OVERDUE_S)

    @property
    def _parked_ms(self) -> int:
        return max(self._limits.wait_ms, min(self.poll_ms, self._limits.long_wait_ms))

    def _is_unhurried(self, cursor: Cursor) -> bool:
        return cursor.is_caught_up and cursor.part[0] in self._unhurried

    def _rested_s(self, cursor: Cursor) -> float:
        """The time before which a partition is left out of fetches."""
        return cursor.confirmed_s + REST_MS / 1000 if self._is_unhurried(cursor) else -inf

    def hurry(self, cursor: Cursor) -> None:
        """Have a partition's next response come without waiting for records."""
        cursor.is_caught_up = False
        if isinstance(cursor.request, _Request) and cursor.request.wait_ms > LINGER_MS:
            cursor.request = cursor.replica = None

    def _leave_follower(self, cursor: Cursor, now_s: float) -> None:
        cursor.request = cursor.replica = None
        cursor.is_caught_up = False
        self._rackless_until_s = now_s + RACKLESS_S

    # Metadata

    def _leader_of(self, cursor: Cursor, now_s: float) -> int | None:
        name, number = cursor.part
        topic = self._brokers.topic(name)
        leader = self._brokers.leader(cursor.part)
        if topic is None:
            return None
        if number in topic.leaders:
            if cursor.committed_epoch >= 0 and leader is not None:
                if cursor.committed_epoch <= leader.epoch:  # Else the commit came from another log.
                    cursor.epoch_starts[cursor.committed_epoch] = cursor.position
                cursor.committed_epoch = NO_EPOCH
            cursor.missing_s = inf
            if cursor.topic_id is None:
                cursor.topic_id = topic.topic_id
            elif topic.topic_id not in (None, cursor.topic_id):
                cursor.topic_id = topic.topic_id
                cursor.high_watermark = -1
                if cursor.position >= 0:
                    self._jump(cursor, 0, "recreated")
        elif topic.error and not has_remedy(refusal(topic.error, "read").code):
            self._refuse(cursor, topic.error, now_s)
        elif now_s > cursor.missing_s + MISSING_S:
            cursor.missing_s = now_s
            text = f"cannot read {name}-{number}: the cluster has no such topic or partition"
            self.errors.append(ClientError(text, code=TOPIC_NOT_FOUND))
        else:
            cursor.missing_s = min(cursor.missing_s, now_s)
        return leader.node_id if leader else None

    def _follow_metadata(self, now_s: float) -> None:
        """Stop waiting for a former leader, which may be silent."""
        for request in self._requests.values():
            for cursor in self._waiting_for(request):
                leader = self._brokers.leader(cursor.part)
                if leader is not None and request.node_id not in (leader.node_id, cursor.replica):
                    cursor.request = None
                    cursor.is_caught_up = False
                    cursor.retry_s = now_s

    # Requests

    def _send_to(
        self, node_id: int, cursors: list[Cursor], share: int, parked_ms: int, *, may_wait: bool
    ) -> None:
        quick = self._requests.get((node_id, QUICK))
        is_lingering = quick is not None and quick.wait_ms > 0  # Wait for it, and park them all.
        caught_up = [cursor for cursor in cursors if cursor.is_caught_up] if may_wait else []
        if caught_up and not is_lingering and (node_id, PARKED) not in self._requests:
            self._fetch(node_id, PARKED, caught_up, parked_ms, share)
            cursors = [cursor for cursor in cursors if not cursor.is_caught_up]
        elif may_wait:
            for cursor in filter(self._is_unhurried, cursors):
                cursor.expected_s = inf  # It waits for the next parked fetch.
            cursors = [cursor for cursor in cursors if not self._is_unhurried(cursor)]
        if quick is not None or not cursors:
            return
        if unplaced := [cursor for cursor in cursors if cursor.fetch_offset < 0]:
            self._list_offsets(node_id, unplaced)
        else:
            is_idle = may_wait and all(cursor.is_caught_up for cursor in cursors)
            wait_ms = min(LINGER_MS, self._limits.wait_ms) if is_idle else 0
            self._fetch(node_id, QUICK, cursors, wait_ms, share)

    def _fetch(
        self, node_id: int, lane: str, cursors: list[Cursor], wait_ms: int, share: int
    ) -> None:
        # A broker fills the response in order, and exceeds a limit only for its first batch.
        cursors.sort(key=lambda cursor: cursor.served_s)
        kinds = messages.fetch.request
        topics = list[Any]()
        for cursor in cursors:
            if not topics or topics[-1].topic != cursor.part[0]:
                rows: list[Any] = []
                topics.append(
                    kinds.FetchTopic(
                        topic=cursor.part[0], topic_id=cursor.topic_id, partitions=rows
                    )
                )
            rows.append(
                kinds.FetchPartition(
                    partition=cursor.part[1],
                    current_leader_epoch=self._epoch_of(cursor),
                    fetch_offset=cursor.fetch_offset,
                    last_fetched_epoch=cursor.last_epoch,
                    partition_max_bytes=share,
                )
            )
        # A backlog returns at once, unless the broker needs the time to read it from tiered storage.
        has_backlog = any(cursor.stable_offset > cursor.fetch_offset for cursor in cursors)
        request = kinds.FetchRequest(
            max_wait_ms=self._limits.wait_ms if has_backlog else wait_ms,
            rack_id=self._rack if time.monotonic() >= self._rackless_until_s else "",
            min_bytes=1,
            max_bytes=self._limits.response_bytes,
            isolation_level=int(self._committed_only),
            topics=topics,
        )
        has_ids = all(topic.topic_id for topic in topics)
        versions = 4, _FIRST_TOPIC_ID_VERSION if has_ids else _FIRST_TOPIC_ID_VERSION - 1
        timeout_s = self._brokers.timeout_s + request.max_wait_ms / 1000
        pending = self._brokers.send(
            node_id, FETCH, versions, request, lane=lane, timeout_s=timeout_s
        )
        self._note(lane, _Request(node_id, cursors, pending, wait_ms))

    def _list_offsets(self, node_id: int, cursors: list[Cursor]) -> None:
        asked = [(*cursor.part, cursor.fetch_offset, self._epoch_of(cursor)) for cursor in cursors]
        request = list_offsets_request(asked, is_committed=self._committed_only)
        pending = self._brokers.send(node_id, LIST_OFFSETS, (2, 7), request, lane=QUICK)
        self._note(QUICK, _Request(node_id, cursors, pending, 0))

    def _epoch_of(self, cursor: Cursor) -> int:
        leader = self._brokers.leader(cursor.part)
        return leader.epoch if leader else NO_EPOCH

    def _note(self, lane: str, request: _Request) -> None:
        self._requests[request.node_id, lane] = request
        for cursor in request.cursors:
            cursor.request = request

    # Responses

    def _waiting_for(self, request: _Request) -> list[Cursor]:
        return [cursor for cursor in request.cursors if cursor.request is request]

    def _finish(self, request: _Request, now_s: float) -> None:
        cursors = self._waiting_for(request)
        pending = request.pending
        for cursor in cursors:  # The pause stays for those that get no proper response.
            cursor.request = None
            cursor.retry_s = now_s + self._limits.backoff_s
        if pending.error is not None:
            for cursor in cursors:
                cursor.is_caught_up = False
                if cursor.replica is not None:
                    self._leave_follower(cursor, now_s)
                if pending.error.code in ("UNSUPPORTED_VERSION", "RECORD_TOO_LARGE"):
                    cursor.error = pending.error
        elif pending.api_key == LIST_OFFSETS:
            by_part = {cursor.part: cursor for cursor in cursors}
            for topic in pending.response.topics:
                for row in topic.partitions:
                    if found := by_part.get((topic.name, row.partition_index)):
                        self._place(found, row, now_s)
        elif pending.response.error_code:
            for cursor in cursors:
                self._refuse(cursor, pending.response.error_code, now_s)
        else:
            self._take_rows(cursors, pending, now_s)

    def _place(self, cursor: Cursor, row: Any, now_s: float) -> None:
        if row.error_code:
            self._refuse(cursor, row.error_code, now_s)
        elif row.offset >= 0:
            if cursor.lost_offset is not None:
                self.jumps.append(Jump(cursor.part, cursor.lost_offset, row.offset, "out of range"))
            cursor.seek(row.offset)

    def _take_rows(self, cursors: Iterable[Cursor], pending: Pending, now_s: float) -> None:
        has_ids = pending.version >= _FIRST_TOPIC_ID_VERSION
        by_key = {
            (asked.topic_id if has_ids else asked.part[0], asked.part[1]): asked
            for asked in cursors
        }
        rows = [
            (by_key.get((topic.topic_id if has_ids else topic.topic, row.partition_index)), row)
            for topic in pending.response.responses
            for row in topic.partitions
        ]
        total_bytes = sum(len(row.records or b"") for _, row in rows)
        is_first = True
        for cursor, row in rows:
            if cursor is None:
                pass
            elif row.error_code:
                self._refuse(cursor, row.error_code, now_s, row.error_message)
            elif row.diverging_epoch.end_offset >= 0 and cursor.replica is not None:
                self._leave_follower(cursor, now_s)  # It may only be behind.
            elif row.diverging_epoch.end_offset >= 0:
                self._truncate(cursor, row.diverging_epoch)
            else:
                if not self._committed_only:
                    row.last_stable_offset = row.high_watermark
                    row.aborted_transactions = None
                self._take_row(cursor, row, pending.sent_s, total_bytes, is_first=is_first)
                is_stuck = not total_bytes and row.last_stable_offset > cursor.fetch_offset
                if self._rack:
                    self._choose_replica(cursor, row, now_s)
                is_stuck &= cursor.replica is None
                cursor.retry_s = now_s + LINGER_MS / 1000 if is_stuck else -inf
            is_first = is_first and not row.records

    def _choose_replica(self, cursor: Cursor, row: Any, now_s: float) -> None:
        if cursor.replica is not None:
            if not row.records or row.last_stable_offset <= cursor.fetch_offset:
                cursor.replica = None
                cursor.is_caught_up = False
        elif (named := row.preferred_read_replica) >= 0:
            if self._brokers.locate(named):
                cursor.replica = named
            else:
                self._leave_follower(cursor, now_s)

    def _take_row(
        self, cursor: Cursor, row: Any, asked_s: float, total_bytes: int, *, is_first: bool
    ) -> None:
        data = row.records or b""
        offset = cursor.fetch_offset
        if 2 * len(data) < total_bytes:
            data = bytes(data)  # A view would keep the whole response in memory.
        aborted = [
            (transaction.producer_id, transaction.first_offset)
            for transaction in row.aborted_transactions or ()
        ]
        found = read_committed(data, offset, aborted)
        is_stable_known = row.last_stable_offset >= 0
        has_moved = found.next_offset > offset
        cursor.add(found)
        if cursor.replica is None:
            cursor.note_ends(
                stable_offset=row.last_stable_offset if is_stable_known else row.high_watermark,
                # Apache Kafka notes its offsets before it reads, so records may lie beyond them.
                high_watermark=max(row.high_watermark, found.next_offset if has_moved else 0),
                asked_s=asked_s,
            )
        if isinstance(found.damage, OldFormatError):
            self._brokers.pin.obstacle = str(cursor.error)
        if has_moved:
            cursor.served_s = asked_s
        elif data and is_first and not cursor.error:  # A broker never cuts that one (KIP-74).
            cursor.error = cursor.damage("the batch is cut short", offset)

    def _refuse(self, cursor: Cursor, code: ErrorCode, now_s: float, message: str = "") -> None:
        """Only flowlog sends a `message`, and only about remote storage."""
        cursor.is_caught_up = False
        cursor.retry_s = now_s + self._limits.backoff_s
        topic, number = cursor.part
        error = refusal(
            code, f"read {topic}-{number}", message, needs=[Permission("Read", "topic", topic)]
        )
        if cursor.replica is not None:  # Only the leader's word counts.
            self._leave_follower(cursor, now_s)
        elif message and code == ErrorCode.corrupt_message:
            cursor.error = ClientError(str(error), code=RECORDS_DAMAGED)
        elif has_remedy(error.code):
            if message:
                log.warning("%s", error, extra=RARELY)
            self._brokers.recover(LeaderOf(topic, number), error.code)
        elif code == ErrorCode.offset_out_of_range:
            self._leave_range(cursor)
        elif code == ErrorCode.corrupt_message:
            cursor.error = cursor.damage("the broker reports damage", cursor.fetch_offset)
        elif error.code == NOT_ALLOWED:
            cursor.error = error
        else:
            self.errors.append(error)

    def _leave_range(self, cursor: Cursor) -> None:
        # A leader also says so if it does not know the epoch. If its own is older, its log is another.
        if cursor.epoch_starts and not 0 <= self._epoch_of(cursor) < cursor.last_epoch:
            cursor.epoch_starts = {}
            cursor.retry_s = -inf
        elif cursor.has_records:
            pass  # They are delivered first.
        else:
            offset = cursor.position
            cursor.seek(self._reset)
            cursor.lost_offset = offset

    def _truncate(self, cursor: Cursor, diverging: Any) -> None:
        common_end = cursor.common_end(diverging.epoch, diverging.end_offset)
        if common_end >= cursor.position:
            cursor.seek(cursor.position)  # Nothing that is gone was delivered.
        else:
            self._jump(cursor, common_end, "truncated")

    def _jump(self, cursor: Cursor, offset: int, cause: Cause) -> None:
        self.jumps.append(Jump(cursor.part, cursor.position, offset, cause))
        cursor.seek(offset)
