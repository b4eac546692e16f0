"""A worker's consumer on flowlog's own (direct) Kafka client: a group member and its fetcher."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from functools import partial
from math import inf
from typing import Any, Final

from flowlog.base.logs import RARELY
from flowlog.client.cluster import Cluster
from flowlog.client.direct.brokers import LeaderOf
from flowlog.client.direct.cursor import RECORDS_DAMAGED
from flowlog.client.direct.fetcher import Fetched, Fetcher
from flowlog.client.direct.groups.classic import ClassicMember
from flowlog.client.direct.groups.consumer import ConsumerMember
from flowlog.client.direct.groups.coordinator import Coordinator
from flowlog.client.direct.groups.member import (
    Assign,
    Change,
    Identity,
    Lost,
    Member,
    Revoke,
    Stall,
)
from flowlog.client.direct.offset_commit import OffsetEntry
from flowlog.client.errors import UNSUPPORTED, ClientError
from flowlog.errors import FlowlogError
from flowlog.streams.errors import StateError
from flowlog.streams.ports import (
    BATCH_RECORDS,
    OFFSET_UNKNOWN,
    Committed,
    GroupListener,
    GroupTerms,
    Polled,
    TopicPart,
)
from flowlog.streams.transports.shared.group_input import CUT_OFF, SILENT_S, WARN_S, ClusterInput
from flowlog.streams.transports.shared.group_protocol import (
    CLASSIC_SETTINGS,
    GroupProtocol,
    protocol_lost,
)
from flowlog.streams.transports.shared.producer_rules import SILENT_BROKER_MS
from flowlog.streams.transports.shared.transport import CONNECTOR_ASSIGNOR

from .sender import end_transaction_of

log: Final = logging.getLogger("flowlog.streams.group")

LINGER_S: Final = 0.05
"""The longest wait for a leader that should answer at once. Late records join a later commit."""
IDLE_STALLS_MAX: Final = 3
"""How many stalls without computing a worker accepts before it changes to librdkafka.

Such a stall is mostly a paused process or machine, which no client survives.
"""


class InterpreterHeldError(FlowlogError):
    """The error for a worker that its group dropped, as no Python thread could send a heartbeat."""

    def __init__(self, stall: Stall) -> None:
        super().__init__(
            f"a call held the interpreter for {stall.duration_s:.0f} s, so the group dropped the"
            " worker. It goes on with librdkafka, whose heartbeats need no interpreter;"
            " --transport librdkafka selects that from the start",
            code="INTERPRETER_HELD",
        )


class _ConnectorMember(ClassicMember):
    """A member of a connector's group, which joins under the name of `CONNECTOR_ASSIGNOR`.

    It still assigns ranges. The group reads one topic, so they are as even as a round robin.
    """

    def _joining(self) -> Any:
        request = super()._joining()
        protocol = replace(request.protocols[0], name=CONNECTOR_ASSIGNOR)
        return replace(request, protocols=[protocol])


class DirectInput(ClusterInput):
    """A worker's consumer: it joins the group, applies rebalances and fetches whole batches, without librdkafka."""

    def __init__(
        self, cluster: Cluster, protocol: GroupProtocol, terms: GroupTerms, stop: threading.Event
    ) -> None:
        super().__init__(cluster, protocol, terms, stop)
        self.membership: Identity | None = None
        """The member's identity at the last assignment; see `GroupReader.membership`."""
        self._fetcher = Fetcher(
            cluster.settings, timeout_s=SILENT_BROKER_MS / 1000, unhurried=terms.unhurried
        )
        brokers = self._fetcher.brokers
        self._coordinator = Coordinator(brokers, self._group, brokers.pump)
        self._member = self._new_member(cluster)
        self.next_member_id = self._member.identity.member_id
        self._commits: dict[TopicPart, OffsetEntry] = {}
        """The last commit that was read or made for each partition."""
        self._idle_stall_count = 0
        self._is_closed = False

    @property
    def last_error_s(self) -> float:
        return max(self._fetcher.brokers.last_error_s, self._member.brokers.last_error_s)

    def subscribe(self, listener: GroupListener) -> None:
        self._listener = listener
        if self._topics:
            self._member.start()

    def poll(self, timeout_s: float, *, limit: int = BATCH_RECORDS) -> Polled:
        """Apply the group's changes, and fetch records.

        Raises `ClientError`, `StateError` for damaged records, or `InterpreterHeldError`.
        """
        return self._poll(timeout_s, limit, self._fetcher.poll)

    def linger(self, wait_s: float, *, limit: int) -> Polled:
        self._stop.wait(wait_s)
        return self._poll(LINGER_S, limit, self._fetcher.poll_once)

    def _poll(self, timeout_s: float, limit: int, fetch: Callable[..., Fetched[Any]]) -> Polled:
        end_s = time.monotonic() + timeout_s
        while True:
            self._member.note_alive()
            if obstacle := self._fetcher.brokers.pin.obstacle:  # Another client may find it.
                raise ClientError(obstacle, code=UNSUPPORTED)
            try:
                is_applied = self._member.apply_changes(self._apply, self._is_ready)
            except ClientError as error:
                if self.is_incremental and error.code in ("UNSUPPORTED_ASSIGNOR", UNSUPPORTED):
                    raise protocol_lost(error) from None
                raise
            polled = self._fetch(max(0.0, end_s - time.monotonic()), limit, fetch)
            has_news = polled.batches or polled.ends or polled.skipped
            if has_news or not (is_applied and self._member.has_changes):
                return polled

    def keep_alive(self) -> None:
        self._member.note_alive()

    def pause(self, parts: Collection[TopicPart]) -> None:
        self._fetcher.pause(parts)

    def resume(self, parts: Collection[TopicPart]) -> None:
        self._fetcher.resume(parts)

    def read_again(self, offsets: Mapping[TopicPart, int]) -> None:
        self._fetcher.seek(
            {part: self._start_offset(part, offset) for part, offset in offsets.items()}
        )

    def seen_ends(self, parts: Collection[TopicPart]) -> dict[TopicPart, int]:
        return self._fetcher.seen_ends(parts)

    def find_cut_off(self, parts: Collection[TopicPart], now_s: float) -> set[TopicPart]:
        if cut_off := self._fetcher.cut_off(parts, SILENT_S):
            for part in self._fetcher.cut_off(cut_off, WARN_S):
                log.warning(CUT_OFF, *part, WARN_S, extra=RARELY)
        return cut_off

    def confirmed_s(self, part: TopicPart, seen_end: int) -> float:
        return self._fetcher.confirmed_s(part, seen_end)

    def leader_epoch(self, part: TopicPart) -> int:
        leader = self._fetcher.brokers.leader(part)
        return -1 if leader is None else leader.epoch

    def connection_lost_s(self, part: TopicPart) -> float:
        brokers = self._fetcher.brokers
        address = brokers.locate(LeaderOf(*part))
        return -inf if address is None else brokers.pin.contact(address).lost_s

    def ask_leaders(self, parts: Collection[TopicPart]) -> None:
        self._fetcher.ask_leaders(parts)

    def committed(self, parts: Collection[TopicPart]) -> Sequence[Committed]:
        if not parts:
            return []
        entries = self._coordinator.stable_offsets(parts, timeout_s=self._committed_timeout_s)
        self._commits.update(((entry.topic, entry.partition), entry) for entry in entries)
        return [
            Committed(entry.topic, entry.partition, entry.offset, entry.metadata)
            if entry.offset >= 0
            else Committed(entry.topic, entry.partition, OFFSET_UNKNOWN, None)
            for entry in entries
        ]

    def entry_for(self, commit: Committed) -> OffsetEntry:
        """The commit with the leader epoch of the last record that it covers."""
        part = commit.topic, commit.partition
        last = self._commits.get(part)
        epoch = self._fetcher.epoch_before(part, commit.offset)
        if epoch < 0 and last is not None and last.offset == commit.offset:
            epoch = last.leader_epoch
        self._commits[part] = OffsetEntry(*part, commit.offset, commit.metadata, epoch)
        return self._commits[part]

    def member_id(self) -> str:
        identity = self._member.identity
        return identity.member_id if identity.epoch > 0 else ""

    def current_membership(self) -> Identity | None:
        """`membership` with the newest epoch, unless the group has dropped that member."""
        last = self.membership
        newest = self._member.identity
        is_same = self.is_incremental and last is not None and last.member_id == newest.member_id
        return newest if is_same else last

    def rejoin(self) -> None:
        self._member.rejoin()

    def close(self) -> None:
        if self._is_closed:
            return
        self._is_closed = True
        try:
            if parts := sorted(self._fetcher.assignment()):
                self._apply(Lost(None) if self._member.is_lost else Revoke(parts))
        except FlowlogError as error:
            log.warning("%s: %s; other workers will redo its work", self._group, error)
        finally:
            self._member.close()
            self._fetcher.close()

    def _new_member(self, cluster: Cluster) -> Member:
        def seconds(name: str) -> float:
            return cluster.settings.number(name, int(str(CLASSIC_SETTINGS[name]))) / 1000

        make_member: Callable[..., Member] = partial(ConsumerMember, assignor=self.assignor)
        if not self.is_incremental:
            self.from_the_end = self._terms.from_the_end
            make_member = partial(
                _ConnectorMember if self._terms.connector_id else ClassicMember,
                session_timeout_s=seconds("session.timeout.ms"),
                heartbeat_s=seconds("heartbeat.interval.ms"),
                from_the_end=self.from_the_end,
            )
        return make_member(
            cluster.settings,
            self._group,
            self._topics,
            poll_interval_s=self.poll_interval_s,
            timeout_s=SILENT_BROKER_MS / 1000,
            on_change=self._fetcher.wake,
        )

    def _fetch(self, timeout_s: float, limit: int, fetch: Callable[..., Fetched[Any]]) -> Polled:
        if not (limit := self.ration.allow(limit, timeout_s)):
            return Polled()
        try:
            fetched = fetch(timeout_s, limit=limit)
        except ClientError as error:
            if error.code == RECORDS_DAMAGED:
                raise StateError(str(error), code=error.code, hint=error.hint) from None
            raise
        for problem in fetched.errors:
            log.warning("%s", problem, extra=RARELY)
        skipped: dict[TopicPart, int] = {}
        for jump in fetched.jumps:
            if jump.cause == "out of range":
                skipped.setdefault(jump.part, jump.offset)
            else:
                text = "%s-%d was %s before offset %d; reading goes on at %d"
                log.warning(text, *jump.part, jump.cause, jump.offset, jump.new_offset)
        self.ration.count += sum(map(len, fetched.records.values()))
        return Polled(fetched.records, fetched.ends, skipped)

    # Rebalances

    def _is_ready(self, change: Change) -> bool:
        match change:
            case Revoke(parts) if self.is_incremental and self.may_revoke:
                return self.may_revoke(parts)
        return True

    def _apply(self, change: Change) -> None:
        match change:
            case Assign(parts, identity):
                self.membership = identity
                if parts or not self.is_incremental:  # Else they are yet to come: it is not ready.
                    self._take_partitions(parts)
            case Revoke(parts):
                self.is_assigned = self.is_incremental
                try:
                    self._listener.on_revoked(parts)
                finally:
                    self._fetcher.unassign(parts)
            case Lost(stall):
                self.is_assigned = False
                try:
                    self._listener.on_lost()
                finally:
                    self._fetcher.unassign(self._fetcher.assignment())
                if stall is not None:
                    self._check_stall(stall)

    def _end_transaction_of(self, transactional_id: str) -> None:
        end_transaction_of(self._quick_cluster.settings, transactional_id, self._stop.is_set)

    def _start_fetching(self, offsets: Mapping[TopicPart, int]) -> None:
        self._fetcher.assign(
            {part: self._start_offset(part, offset) for part, offset in offsets.items()}
        )
        for part in offsets.keys() & self._commits.keys():
            commit = self._commits[part]
            self._fetcher.expect_epoch(part, commit.offset, commit.leader_epoch)

    def _check_stall(self, stall: Stall) -> None:
        """Raise `InterpreterHeldError` if the stall is likely to repeat.

        Otherwise the same call would run again, and the group would drop the worker each time.
        """
        self._idle_stall_count += 1
        if stall.cpu_s > stall.duration_s / 10 or self._idle_stall_count >= IDLE_STALLS_MAX:
            raise InterpreterHeldError(stall)
