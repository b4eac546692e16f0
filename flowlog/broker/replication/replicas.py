"""`Replicas`: the leader's view of a partition's replicas. Pure.

A record is committed once every in-sync replica has it. The leader proposes ISR changes, and the
controller decides. Until it answers, a record must reach both the current and the proposed ISR, so
that no later leader can lack a committed record. Source: Partition and Replica in apache/kafka,
core.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from typing import Final

from flowlog.broker.controller.image import PartitionImage

NEVER: Final = float("-inf")
JOINING_MS: Final = 250
"""How long after its last fetch commits still wait for a follower about to join the ISR."""


@dataclass(slots=True)
class FollowerState:
    """A follower's progress: it has all records below `end_offset`."""

    end_offset: int = -1
    caught_up_ms: float = NEVER
    """When the follower was last caught up with the leader."""
    fetched_ms: float = NEVER
    leader_end: int = -1
    """The leader's log end at the last fetch; reaching it next counts as caught up back then."""
    keeps_up: bool = False
    """Whether the last fetch reached the leader's log end as of the fetch before."""
    broker_epoch: int = -1
    """The broker epoch of the last fetch: after a crash the follower may have less (KIP-903)."""
    start_offset: int = 0
    """Its log start offset."""


class Replicas:
    """A leader's view of its followers' progress and of the ISR, for one leader epoch.

    Only a partition with followers has one.
    """

    __slots__ = (
        "_followers",
        "_is_in_flight",
        "_joining",
        "_me",
        "epoch_start",
        "isr",
        "partition_epoch",
        "proposed",
    )

    def __init__(self, me: int, partition: PartitionImage, end_offset: int, now_ms: float) -> None:
        """`end_offset` is the leader's log end offset, where its epoch begins."""
        self._me = me
        self.epoch_start = end_offset
        self.isr: frozenset[int] = frozenset(partition.isr)
        self.partition_epoch = partition.partition_epoch
        self.proposed: frozenset[int] | None = None
        """The ISR proposed to the controller and not rejected: it may already be in effect."""
        self._is_in_flight = False
        self._joining: set[int] = set()
        """Followers outside the ISR that keep up. Commits wait for them: under a steady load they
        would never reach the high watermark otherwise."""
        self._followers = {
            node: FollowerState(caught_up_ms=now_ms) for node in partition.replicas if node != me
        }

    def follow(self, partition: PartitionImage, now_ms: float) -> None:
        """Apply a partition change from the controller, within the same leader epoch."""
        if partition.partition_epoch <= self.partition_epoch:
            return
        self.partition_epoch = partition.partition_epoch
        self.isr = frozenset(partition.isr)
        self.proposed = None
        known = self._followers
        self._followers = {
            node: known.get(node) or FollowerState(caught_up_ms=now_ms)
            for node in partition.replicas
            if node != self._me
        }

    def has(self, node_id: int) -> bool:
        """Whether the node is a follower of this partition, in sync or not."""
        return node_id in self._followers

    def in_sync_with(self, offset: int) -> list[int]:
        """The followers in sync that have everything below `offset`."""
        return [
            node
            for node, follower in self._followers.items()
            if node in self.isr and follower.end_offset >= offset
        ]

    def broker_epoch_of(self, node_id: int) -> int:
        """The broker epoch of the follower's last fetch; -1 if none in this leader epoch."""
        follower = self._followers.get(node_id)
        return -1 if follower is None else follower.broker_epoch

    def on_fetch(
        self,
        node_id: int,
        end_offset: int,
        leader_end: int,
        now_ms: float,
        *,
        broker_epoch: int = -1,
        start_offset: int = 0,
    ) -> None:
        """Record a follower's fetch from `end_offset`."""
        follower = self._followers[node_id]
        if end_offset >= leader_end:
            follower.caught_up_ms = now_ms
        elif end_offset >= follower.leader_end:
            follower.caught_up_ms = max(follower.caught_up_ms, follower.fetched_ms)
        follower.keeps_up = end_offset >= follower.leader_end >= 0
        follower.end_offset = end_offset
        follower.leader_end = leader_end
        follower.fetched_ms = now_ms
        follower.broker_epoch = broker_epoch
        follower.start_offset = start_offset

    def have_deleted(self, offset: int) -> bool:
        """Whether all current and proposed ISR members have deleted the records below `offset`."""
        return all(
            follower.start_offset >= offset
            for node, follower in self._followers.items()
            if node in self.isr or node in (self.proposed or ())
        )

    def committed_end(self, leader_end: int) -> int:
        """The lowest log end offset among current, proposed and joining ISR members."""
        end = leader_end
        for node, follower in self._followers.items():
            if follower.end_offset < end and (
                node in self.isr or node in self._joining or node in (self.proposed or ())
            ):
                end = follower.end_offset
        return end

    def propose(
        self,
        leader_end: int,
        high_watermark: int,
        now_ms: float,
        *,
        lag_max_ms: float,
        may_join: Callable[[int, int], bool],
        leader_start: int = 0,
        silence_max_ms: float = inf,
    ) -> frozenset[int] | None:
        """An ISR to propose; None if no change is needed or a proposal is in flight.

        `may_join` is called with a follower's id and the broker epoch in which it caught up.
        A follower that holds up a write or a deletion leaves after `silence_max_ms` without a fetch.
        """
        self._joining.clear()
        if self.proposed is not None:
            if self._is_in_flight:
                return None
            self._is_in_flight = True
            return self.proposed
        wanted = {self._me}
        for node, follower in self._followers.items():
            if follower.end_offset < leader_end and now_ms - follower.caught_up_ms > lag_max_ms:
                continue
            has_deleted = follower.start_offset >= leader_start
            holds_up = max(follower.end_offset, high_watermark) < leader_end or not has_deleted
            silence_ms = now_ms - max(follower.fetched_ms, follower.caught_up_ms)
            if holds_up and silence_ms > silence_max_ms:
                continue
            if node in self.isr:
                wanted.add(node)
            elif (
                has_deleted
                and follower.end_offset >= self.epoch_start
                and may_join(node, follower.broker_epoch)
            ):
                if follower.end_offset >= high_watermark:
                    wanted.add(node)
                elif follower.keeps_up and now_ms - follower.fetched_ms <= JOINING_MS:
                    self._joining.add(node)
        if wanted == self.isr:
            return None
        self.proposed = frozenset(wanted)
        self._is_in_flight = True
        return self.proposed

    def propose_handover(self) -> frozenset[int] | None:
        """The ISR without this leader; None if that is empty or another proposal is pending."""
        if self.proposed is not None or len(self.isr) == 1:
            return None
        self.proposed = self.isr - {self._me}
        self._is_in_flight = True
        return self.proposed

    def unanswered(self) -> None:
        """The proposal's outcome is unknown: it stays pending, and is sent again."""
        self._is_in_flight = False

    def refused(self) -> None:
        """The controller rejected the proposal."""
        self.proposed = None
