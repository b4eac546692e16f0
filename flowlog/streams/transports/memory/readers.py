"""Consumers of the in-memory test cluster. They behave as librdkafka's do, but never block."""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Mapping, Sequence
from math import inf
from typing import Final

from flowlog.client.errors import TIMED_OUT, ClientError, is_transient
from flowlog.client.settings import ClientSettings
from flowlog.streams.ports import (
    BATCH_RECORDS,
    OFFSET_UNKNOWN,
    Committed,
    GroupListener,
    GroupTerms,
    Polled,
    TopicPart,
)
from flowlog.streams.transports.shared.abandoned_commits import ABANDONED_MS
from flowlog.streams.transports.shared.group_input import POLL_INTERVAL_MS, RETRY_PAUSE_S

from .cluster import MemoryCluster
from .group import Member
from .machine import Machine

_NOT_REPORTED: Final = -1


class MemoryReader:
    """A consumer of explicitly assigned partitions of the in-memory cluster, outside any group."""

    def __init__(self, cluster: MemoryCluster, machine: Machine) -> None:
        self.paused: set[TopicPart] = set()
        self._cluster = cluster
        self._machine = machine
        self._positions: dict[TopicPart, int] = {}
        self._reported_ends: dict[TopicPart, int] = {}
        self._seen_ends: dict[TopicPart, int] = {}
        self.seen_s: dict[TopicPart, float] = {}
        """When each partition was last fetched."""
        self._turn = 0

    def assign(self, offsets: Mapping[TopicPart, int]) -> None:
        for part in list(self._positions):
            self.unassign(part)
        self.seek(offsets)

    def seek(self, offsets: Mapping[TopicPart, int]) -> None:
        """Read these partitions too, or again, from these offsets."""
        self._positions.update(offsets)
        self.report_again(offsets)

    def report_again(self, parts: Collection[TopicPart]) -> None:
        """Report the ends of these partitions, even if they have not moved."""
        self._reported_ends.update(dict.fromkeys(parts, _NOT_REPORTED))

    def unassign(self, part: TopicPart) -> None:
        self._positions.pop(part, None)
        self._seen_ends.pop(part, None)

    def poll(self, timeout_s: float, *, limit: int) -> Polled:
        polled = Polled()
        topics = self._cluster.topics
        parts = [part for part in self._positions if part not in self.paused and part[0] in topics]
        self._turn = (self._turn + 1) % (len(parts) or 1)
        for part in parts[self._turn :] + parts[: self._turn]:
            log = topics[part[0]][part[1]]
            offset = self._positions[part]
            if not log.start_offset <= offset <= log.end_offset:
                polled.skipped[part] = offset
                offset = self._positions[part] = log.start_offset
            self._seen_ends[part] = log.end_offset
            stable_offset = log.stable_offset
            self.seen_s[part] = self._cluster.clock.now_s
            if offset < stable_offset:
                messages, offset = log.read(offset, self._machine.fetch_limit(limit))
                self._positions[part] = offset
                if messages:
                    polled.batches[part] = messages
                    limit -= len(messages)
            if offset >= stable_offset and self._reported_ends[part] != offset:
                polled.ends[part] = self._reported_ends[part] = offset
        return polled

    def seen_ends(self, parts: Collection[TopicPart]) -> dict[TopicPart, int]:
        return {part: self._seen_ends[part] for part in parts if part in self._seen_ends}

    def close(self) -> None:
        self.assign({})


class MemoryInput:
    """A worker's consumer on the in-memory cluster: a group member that reads its assigned partitions."""

    def __init__(
        self,
        cluster: MemoryCluster,
        machine: Machine,
        settings: ClientSettings,
        terms: GroupTerms,
        stop: threading.Event,
    ) -> None:
        self.group_id = terms.group
        self.group = cluster.group(terms.group)
        self.is_incremental = self.group.is_incremental
        self.assignor = self.group.assignor
        self.from_the_end: Collection[str] = ()
        self.is_assigned = not terms.topics
        self.may_revoke: Callable[[Collection[TopicPart]], bool] | None = None
        self._revoking: list[TopicPart] | None = None
        self._error_s = -inf
        interval_ms = settings.properties.get("max.poll.interval.ms", POLL_INTERVAL_MS)
        self.poll_interval_s = int(interval_ms) / 1000
        self.cut_off: set[TopicPart] = set()
        """Partitions whose leader a test has silenced."""
        self.leader_epochs: dict[TopicPart, int] = {}
        """The epochs of the partitions whose leader a test has replaced."""
        self.connections_lost_s: dict[TopicPart, float] = {}
        """When a test has let the connections to these partitions' leaders time out."""
        self._cluster = cluster
        self._machine = machine
        self._stop = stop
        self._reads_from_start = settings.reads_from_start
        self._terms = terms
        self._reader = MemoryReader(cluster, machine)
        self._paused: set[TopicPart] = set()
        self._listener: GroupListener | None = None
        self.member = self._new_member()
        self.next_member_id = self.member.id if self.is_incremental else ""

    @property
    def last_error_s(self) -> float:
        return max(self._error_s, self._cluster.away_s)

    @last_error_s.setter
    def last_error_s(self, time_s: float) -> None:
        self._error_s = time_s

    def subscribe(self, listener: GroupListener) -> None:
        self._listener = listener
        self.rejoin()

    def poll(self, timeout_s: float, *, limit: int = BATCH_RECORDS) -> Polled:
        self._cluster.expire()
        self.keep_alive()
        if self._listener is not None and self.member.topics:
            self._follow_group(self._listener)
        self._reader.paused = self._paused | self.cut_off
        polled = self._reader.poll(timeout_s, limit=limit)
        self._machine.poll_wait_s = 0.0 if polled.batches or polled.ends else timeout_s
        return polled

    def linger(self, wait_s: float, *, limit: int) -> Polled:
        polled = self.poll(wait_s, limit=limit)
        self._machine.poll_wait_s = wait_s
        return polled

    def keep_alive(self) -> None:
        self.member.polls_by_s = self._cluster.clock.now_s + self.poll_interval_s

    def pause(self, parts: Collection[TopicPart]) -> None:
        self._paused.update(parts)

    def resume(self, parts: Collection[TopicPart]) -> None:
        self._reader.report_again(self._paused.intersection(parts))
        self._paused.difference_update(parts)

    def read_again(self, offsets: Mapping[TopicPart, int]) -> None:
        self._reader.seek({part: self._start(part, offset) for part, offset in offsets.items()})

    def seen_ends(self, parts: Collection[TopicPart]) -> dict[TopicPart, int]:
        return self._reader.seen_ends(parts)

    def find_cut_off(self, parts: Collection[TopicPart], now_s: float) -> set[TopicPart]:
        return self.cut_off.intersection(parts)

    def confirmed_s(self, part: TopicPart, seen_end: int) -> float:
        return self._reader.seen_s.get(part, -inf)

    def leader_epoch(self, part: TopicPart) -> int:
        return self.leader_epochs.get(part, 0)

    def connection_lost_s(self, part: TopicPart) -> float:
        return self.connections_lost_s.get(part, -inf)

    def ask_leaders(self, parts: Collection[TopicPart]) -> None:
        """Do nothing: a leader in memory answers at once, or not at all."""

    def committed(self, parts: Collection[TopicPart]) -> Sequence[Committed]:
        if self._cluster.holders_of(self.group_id, parts):
            raise ClientError("an open transaction holds the offsets", code=TIMED_OUT)
        offsets = self.group.offsets
        return [offsets.get(part) or Committed(*part, OFFSET_UNKNOWN, None) for part in parts]

    def member_id(self) -> str:
        return self.member.id

    def is_group_waiting(self) -> bool:
        self._cluster.expire()
        return not self.group.is_stable or self.member.id not in self.group.members

    def rejoin(self) -> None:
        counts = self._cluster.partition_counts()
        topics = self._terms.topics
        self.member.topics = {name: counts[name] for name in topics if name in counts}
        if self.member.topics:
            self.keep_alive()
            self.group.join(self.member)

    def close(self) -> None:
        listener = self._listener
        self._listener = None
        if listener is not None and not self._machine.is_dead:
            try:
                if self.member.id in self.group.members:
                    listener.on_revoked(sorted(self.member.owned))
            finally:
                self.group.leave(self.member)

    def _new_member(self) -> Member:
        member_id = self._cluster.new_id("member")
        together = self._terms.together
        return Member(member_id, {}, together, lambda: self._machine.silent_since_s)

    def _follow_group(self, listener: GroupListener) -> None:
        if self.member.id not in self.group.members:
            self.is_assigned = False
            self._revoking = None
            listener.on_lost()
            self._reader.assign({})
            self.member = self._new_member()
            self.rejoin()
        elif (revoked := self._revoking or self.group.to_revoke(self.member)) is not None:
            self._revoking = None
            if self.is_incremental and self.may_revoke and not self.may_revoke(revoked):
                self._revoking = revoked
                return
            self.is_assigned = self.is_incremental
            listener.on_revoked(revoked)
            for part in revoked:
                self._reader.unassign(part)
            self.group.note_revoked(self.member, revoked)
        elif (new := self.group.take_assigned(self.member)) is not None:
            self._assign(listener, new)

    def _assign(self, listener: GroupListener, new: list[TopicPart]) -> None:
        assigned = [*map(self._terms.usable, self._wait_for_committed(listener, new))]
        self._machine.at("assigned")
        offsets = {(commit.topic, commit.partition): commit.offset for commit in assigned}
        waiting = set(listener.on_assigned(assigned))
        self.read_again(dict.fromkeys(new, OFFSET_UNKNOWN) | offsets)
        self.pause([part for part in new if part in waiting or part not in offsets])
        self.resume(offsets.keys() - set(new) - waiting)
        self.is_assigned = True

    def _wait_for_committed(
        self, listener: GroupListener, parts: list[TopicPart]
    ) -> Sequence[Committed]:
        cluster = self._cluster
        while True:
            try:
                return self.committed(listener.before_assigned(parts))
            except ClientError as error:
                if not is_transient(error) or self._stop.is_set():
                    raise
            cluster.clock.sleep(RETRY_PAUSE_S)
            for name, transaction in cluster.holders_of(self.group_id, parts).items():
                if cluster.clock.now_s - transaction.started_s > ABANDONED_MS / 1000:
                    cluster.fence(name)

    def _start(self, part: TopicPart, offset: int) -> int:
        if offset >= 0:
            return offset
        is_first = self._reads_from_start or part[0] in self._terms.from_start
        if part[0] not in self._cluster.topics:
            return 0
        log = self._cluster.log(*part)
        return log.start_offset if is_first else log.stable_offset
