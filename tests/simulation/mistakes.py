"""Mistakes that one could make, put in on purpose: the simulation has to find them."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from typing import Any, Final
from unittest.mock import patch

from flowlog.broker.controller.records import PartitionChangeRecord
from flowlog.broker.raft.machine import Key, Position, RaftMachine, Role, Vote
from flowlog.broker.replication.fetcher import ReplicaFetcher
from flowlog.broker.replication.partition import Partition
from flowlog.broker.replication.partitions import Partitions
from flowlog.broker.replication.replicas import Replicas
from tests.broker.raft.world import MemoryLog, World
from tests.simulation import broker
from tests.simulation.broker import SimulatedBroker
from tests.simulation.cluster import ClusterWorld


def _vote_is_not_synced() -> AbstractContextManager[Any]:
    crash = World.crash

    def forget(self: World, node_id: int) -> None:
        node = self.nodes[node_id]
        crash(self, node_id)
        node.state = node.state._replace(voted=None)

    return patch.object(World, "crash", forget)


def _votes_twice() -> AbstractContextManager[Any]:
    def may_vote_for(self: RaftMachine, candidate: Key) -> bool:
        return self.role in (Role.UNATTACHED, Role.PROSPECTIVE)

    return patch.object(RaftMachine, "_may_vote_for", may_vote_for)


def _votes_for_short_logs() -> AbstractContextManager[Any]:
    on_vote = RaftMachine.on_vote

    def vote(self: RaftMachine, vote: Vote, now_ms: float) -> Any:
        long = Position(10**9, 10**9)
        return on_vote(self, Vote(vote.candidate, vote.epoch, long, vote.is_pre_vote), now_ms)

    return patch.object(RaftMachine, "on_vote", vote)


def _metadata_counts_unsynced() -> AbstractContextManager[Any]:
    def end(self: MemoryLog) -> Position:
        return Position(self.entries[-1][0] if self.entries else 0, len(self.entries))

    return patch.object(MemoryLog, "end", end)


def _metadata_counts_one_copy() -> AbstractContextManager[Any]:
    def advance(self: RaftMachine) -> None:
        if self.role is Role.LEADER:
            self.high_watermark = max(self.high_watermark, self._log.end().offset)

    return patch.object(RaftMachine, "advance", advance)


def _counts_former_voters() -> AbstractContextManager[Any]:
    """A new voter, or one less, changes no majority."""

    def majority(self: RaftMachine) -> int:
        former = self.voter_list.former or self.voter_list.keys
        return min(len(former) // 2 + 1, len(self.voters))

    return patch.object(RaftMachine, "_majority", property(majority))


def _changes_voters_twice_at_once() -> AbstractContextManager[Any]:
    return patch.object(RaftMachine, "may_change_voters", property(lambda _: True))


def _commits_what_one_follower_has() -> AbstractContextManager[Any]:
    def committed_end(self: Replicas, leader_end: int) -> int:
        return min(leader_end, max(follower.end_offset for follower in self._followers.values()))

    return patch.object(Replicas, "committed_end", committed_end)


def _joins_too_early() -> AbstractContextManager[Any]:
    propose = Replicas.propose

    def propose_anybody(
        self: Replicas, end: int, high_watermark: int, *rest: Any, **how: Any
    ) -> Any:
        self.epoch_start = -1
        return propose(self, end, -1, *rest, **how)

    return patch.object(Replicas, "propose", propose_anybody)


def _forgets_an_unanswered_proposal() -> AbstractContextManager[Any]:
    return patch.object(Replicas, "unanswered", Replicas.refused)


def _commits_below_the_least_isr() -> AbstractContextManager[Any]:
    def count(self: Partitions, topic: str, image: Any, partition: Partition) -> None:
        partition.lacks_replicas = False
        partition.on_replicas_changed()

    return patch.object(Partitions, "_count_in_sync", count)


def _deposed_leader_acknowledges() -> AbstractContextManager[Any]:
    def is_committed(self: Partition, end_offset: int) -> bool:
        return self.high_watermark >= end_offset or not self.is_led_here

    return patch.object(Partition, "is_committed", is_committed)


def _truncates_below_the_high_watermark() -> AbstractContextManager[Any]:
    """A follower of a new leader truncates to the high watermark that it heard last (KIP-101)."""
    follow = Partitions._follow

    def truncate_first(self: Partitions, topic: Any, image: Any, led: Any) -> None:
        followed = self.followed.get((topic.topic_id, image.index))
        if followed is not None and followed.leader_epoch != image.leader_epoch:
            followed.truncate_to(followed.high_watermark)
        follow(self, topic, image, led)

    return patch.object(Partitions, "_follow", truncate_first)


def _new_leader_forgets_sequences() -> AbstractContextManager[Any]:
    lead = Partitions._lead

    def lead_and_forget(self: Partitions, topic: Any, image: Any) -> None:
        lead(self, topic, image)
        self.find(topic.name, image.index).log.producers._entries.clear()

    return patch.object(Partitions, "_lead", lead_and_forget)


def _opens_partitions_on_old_metadata() -> AbstractContextManager[Any]:
    return patch.object(RaftMachine, "has_caught_up", lambda it, end: end.epoch == it.epoch)


def _never_truncates() -> AbstractContextManager[Any]:
    take = ReplicaFetcher.take

    def take_on(self: ReplicaFetcher, followed: Any, row: Any) -> None:
        if row.diverging_epoch is None:
            take(self, followed, row)

    return patch.object(ReplicaFetcher, "take", take_on)


def _leads_as_in_its_last_life() -> AbstractContextManager[Any]:
    """What it led when it crashed it leads again, though it may have lost records."""
    return patch.object(
        Partitions, "may_lead", property(lambda _: True, lambda _, __: None), create=True
    )


def _crashes_count_as_clean_stops() -> AbstractContextManager[Any]:
    decide = broker.decide_registration

    def decide_clean(image: Any, wish: Any, *, is_live: bool) -> Any:
        before = image.brokers.get(wish.node_id)
        clean = wish._replace(previous_epoch=-1 if before is None else before.epoch)
        return decide(image, clean, is_live=is_live)

    return patch.object(broker, "decide_registration", decide_clean)


def _last_leader_leads_after_a_crash_of_all() -> AbstractContextManager[Any]:
    def lead_last(image: Any, topic_id: Any, index: int, ends: Any) -> Any:
        last = image.topics_by_id[topic_id].partitions[index].last_known_elr[-1:]
        if not (last and last[0] in ends):
            return None
        return PartitionChangeRecord(
            index, topic_id, isr=last, leader=last[0], leader_recovery_state=1, last_known_elr=()
        )

    return patch.object(broker, "lead_with_longest", lead_last)


def _copies_keep_holes() -> AbstractContextManager[Any]:
    from flowlog.broker.storage.partition_log import PartitionLog

    return patch.object(PartitionLog, "has_damage", property(lambda _: False))


def _decides_on_old_metadata() -> AbstractContextManager[Any]:
    """A new controller does not wait until it knows what earlier ones have written."""
    return patch.object(SimulatedBroker, "is_active", property(lambda it: it.machine.is_leader))


@contextmanager
def _empty_folders_vote() -> Iterator[None]:
    """Who has lost its folder takes part at once."""
    make = RaftMachine.__init__

    def make_old(
        self: RaftMachine, me: Key, voters: Any, log: Any, state: Any, **others: Any
    ) -> None:
        make(self, me, voters, log, state._replace(is_new=False), **others)

    majority = property(lambda it: it._majority)
    with (
        patch.object(RaftMachine, "__init__", make_old),
        patch.object(RaftMachine, "_pre_votes_needed", majority),
    ):
        yield


MISTAKES: Final[Mapping[str, Callable[[], AbstractContextManager[Any]]]] = {
    name.strip("_").replace("_", " "): make
    for name, make in list(globals().items())
    if name.startswith("_") and not name.startswith("__") and callable(make)
}

Found = tuple[int, str]


def find(seeds: Iterable[int]) -> Found | None:
    """The first seed that goes wrong, and how."""
    for seed in seeds:
        try:
            ClusterWorld(seed).tell()
        except Exception as error:  # Whatever it is, it is found.
            return seed, f"{type(error).__name__}: {error}"[:200]
    return None
