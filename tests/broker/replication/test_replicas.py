"""Who is in sync, and what is committed."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from hypothesis import given
from hypothesis import strategies as st

from flowlog.broker.controller.image import PartitionImage
from flowlog.broker.replication.replicas import Replicas

THREE = PartitionImage(0, (1, 2, 3), (1, 2, 3), 1, 0, 0)


def anybody(node: int, broker_epoch: int) -> bool:
    return True


def test_committed_is_what_all_in_sync_have() -> None:
    replicas = Replicas(1, THREE, 0, 0)
    assert replicas.committed_end(5) == -1
    replicas.on_fetch(2, 5, 5, 1)
    replicas.on_fetch(3, 3, 5, 1)
    assert replicas.committed_end(5) == 3


def test_copies_are_those_that_the_controller_names() -> None:
    replicas = Replicas(1, THREE, 0, 0)
    replicas.on_fetch(2, 5, 5, 1)
    replicas.on_fetch(3, 4, 5, 1)
    assert (replicas.in_sync_with(4), replicas.in_sync_with(5)) == ([2, 3], [2])
    replicas.follow(replace(THREE, replicas=(1, 2, 4), isr=(1,), partition_epoch=1), 50)
    assert [node for node in (1, 2, 3, 4) if replicas.has(node)] == [2, 4]
    assert replicas.in_sync_with(4) == [], "it has them, and is not in sync any more"


def test_a_slow_follower_leaves_only_when_the_controller_says_so() -> None:
    replicas = Replicas(1, THREE, 0, 0)
    replicas.on_fetch(2, 5, 5, 40)
    replicas.on_fetch(3, 3, 5, 40)
    assert replicas.propose(5, 3, 20, lag_max_ms=30, may_join=anybody) is None
    assert replicas.propose(5, 3, 45, lag_max_ms=30, may_join=anybody) == {1, 2}
    assert replicas.committed_end(5) == 3
    replicas.follow(replace(THREE, isr=(1, 2), partition_epoch=1), 50)
    assert replicas.committed_end(5) == 5


def test_a_follower_that_may_join_counts_from_the_proposal_on() -> None:
    replicas = Replicas(1, replace(THREE, isr=(1, 2)), 4, 0)
    replicas.on_fetch(2, 6, 6, 1)
    replicas.on_fetch(3, 3, 6, 1)
    assert (
        replicas.propose(6, 3, 2, lag_max_ms=30, may_join=anybody) is None
    )  # Its epoch begins at 4.
    replicas.on_fetch(3, 5, 6, 2)
    assert replicas.committed_end(6) == 6
    assert replicas.propose(6, 5, 2, lag_max_ms=30, may_join=anybody) == {1, 2, 3}
    assert replicas.committed_end(6) == 5


def test_who_was_restarted_has_to_show_again_what_it_has() -> None:
    replicas = Replicas(1, replace(THREE, isr=(1, 2)), 0, 0)
    replicas.on_fetch(2, 5, 5, 1, broker_epoch=70)
    replicas.on_fetch(3, 5, 5, 1, broker_epoch=80)
    now = {2: 70, 3: 90}  # Broker 3 has crashed since, and may have lost records.

    def may_join(node: int, broker_epoch: int) -> bool:
        return now[node] == broker_epoch

    assert replicas.propose(5, 5, 2, lag_max_ms=30, may_join=may_join) is None
    replicas.on_fetch(3, 5, 5, 3, broker_epoch=90)
    assert replicas.propose(5, 5, 4, lag_max_ms=30, may_join=may_join) == {1, 2, 3}
    assert replicas.broker_epoch_of(3) == 90


def test_a_proposal_without_an_answer_may_hold_and_counts() -> None:
    replicas = Replicas(1, replace(THREE, isr=(1, 2)), 0, 0)
    replicas.on_fetch(2, 5, 5, 1)
    replicas.on_fetch(3, 5, 5, 1)
    assert replicas.propose(5, 5, 2, lag_max_ms=30, may_join=anybody) == {1, 2, 3}
    replicas.unanswered()
    replicas.follow(replace(THREE, isr=(1, 2)), 3)  # That was known before.
    replicas.on_fetch(2, 6, 6, 3)
    assert replicas.committed_end(6) == 5, "broker 3 may lead, and has no more"
    assert replicas.propose(6, 5, 3, lag_max_ms=30, may_join=anybody) == {1, 2, 3}


@given(
    st.lists(
        st.tuples(
            st.sampled_from(["append", "fetch", "propose", "answer", "refuse"]), st.integers(2, 3)
        ),
        max_size=60,
    )
)
def test_what_was_committed_is_on_every_replica_that_may_lead(steps: list[tuple[str, int]]) -> None:
    partition, end, now_ms, committed = THREE, 0, 0, 0
    replicas = Replicas(1, partition, 0, 0)
    ends = {2: 0, 3: 0}
    asked: frozenset[int] | None = None
    for step, node in steps:
        now_ms += 10
        match step:
            case "append":
                end += 1
            case "fetch":
                replicas.on_fetch(node, ends[node], end, now_ms)
                ends[node] = end  # It has the answer at once, and says so the next time.
            case "propose":
                asked = (
                    replicas.propose(end, committed, now_ms, lag_max_ms=20, may_join=anybody)
                    or asked
                )
            case "answer" if asked is not None:
                partition = replace(
                    partition, isr=tuple(asked), partition_epoch=partition.partition_epoch + 1
                )
                replicas.follow(partition, now_ms)
                asked = None
            case "refuse" if asked is not None:
                replicas.refused()
                asked = None
        committed = max(committed, replicas.committed_end(end))
        for other in set(partition.isr) - {1}:
            assert ends[other] >= committed, "it could lead and lacks committed records"


def one_fetch_behind() -> Replicas:
    """Producers never pause, so the new replica never has the leader's last records."""
    replicas = Replicas(1, replace(THREE, isr=(1,)), 0, 0)
    replicas.on_fetch(2, 0, 10, 1)
    assert replicas.propose(15, 15, 1, lag_max_ms=30, may_join=anybody) is None
    assert replicas.committed_end(15) == 15, "a replica that is still catching up is not waited for"
    replicas.on_fetch(2, 10, 20, 2)
    assert replicas.propose(25, 25, 3, lag_max_ms=30, may_join=anybody) is None
    return replicas


def test_a_replica_that_keeps_up_joins_under_a_steady_load() -> None:
    replicas = one_fetch_behind()
    replicas.on_fetch(2, 20, 30, 4)
    replicas.on_fetch(2, 30, 40, 5)
    high_watermark = replicas.committed_end(45)
    assert replicas.propose(45, high_watermark, 6, lag_max_ms=30, may_join=anybody) == {1, 2}


def test_a_replica_that_falls_silent_before_it_joins_is_not_waited_for() -> None:
    replicas = one_fetch_behind()
    assert replicas.propose(45, 25, 1_000, lag_max_ms=30, may_join=anybody) is None
    assert replicas.committed_end(45) == 45


def test_a_stalled_follower_does_not_rejoin_because_the_high_watermark_stalls_too() -> None:
    """Below the minimum ISR nothing commits. It would leave and join for as long as it is stalled."""
    replicas = Replicas(1, replace(THREE, isr=(1, 2)), 0, 0)
    replicas.on_fetch(2, 3, 3, 1)
    assert replicas.propose(5, 3, 40, lag_max_ms=30, may_join=anybody) == {1}
    replicas.follow(replace(THREE, isr=(1,), partition_epoch=1), 41)
    assert replicas.propose(5, 3, 42, lag_max_ms=30, may_join=anybody) is None
    replicas.on_fetch(2, 5, 5, 43)
    assert replicas.propose(5, 3, 44, lag_max_ms=30, may_join=anybody) == {1, 2}


def test_a_silent_follower_that_holds_up_writes_leaves_early_and_a_slow_one_stays() -> None:
    replicas = Replicas(1, THREE, 0, 0)
    propose = partial(replicas.propose, lag_max_ms=30, silence_max_ms=4, may_join=anybody)
    assert propose(0, 0, 5) is None, "no write is waiting"
    replicas.on_fetch(3, 0, 9, 5)
    replicas.on_fetch(2, 1, 9, 8)
    assert propose(9, 0, 9) is None
    assert propose(9, 0, 10) == {1, 2}
    replicas.follow(replace(THREE, isr=(1, 2), partition_epoch=1), 10)
    assert propose(9, 0, 11) is None, "it does not rejoin while it is silent"


def test_a_follower_that_missed_a_deletion_leaves_until_it_has_the_new_log_start() -> None:
    replicas = Replicas(1, THREE, 0, 0)
    propose = partial(
        replicas.propose, 5, 5, lag_max_ms=30, silence_max_ms=4, may_join=anybody, leader_start=2
    )
    replicas.on_fetch(3, 5, 5, 1)
    replicas.on_fetch(2, 5, 5, 6, start_offset=2)
    assert propose(6) == {1, 2}
    assert not replicas.have_deleted(2)
    replicas.follow(replace(THREE, isr=(1, 2), partition_epoch=1), 6)
    assert replicas.have_deleted(2)
    replicas.on_fetch(3, 5, 5, 7)
    assert propose(7) is None
    replicas.on_fetch(3, 5, 5, 8, start_offset=2)
    assert propose(8) == {1, 2, 3}
    replicas.on_fetch(2, 5, 5, 9, start_offset=4)
    assert not replicas.have_deleted(4), "the proposal may be in effect already"
