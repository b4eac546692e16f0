"""Plans for partitions: nothing is lost, no rack is doubled without need, and load is even."""

from __future__ import annotations

from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flowlog.client.admin.placement import Replicas, TopicPartition, plan_placement
from flowlog.errors import FlowlogError

NODES = range(1, 7)


@st.composite
def clusters(draw: st.DrawFn) -> tuple[dict[TopicPartition, Replicas], dict[int, str | None]]:
    """Partitions as they are, and the brokers that may have them: some are new, some to be emptied."""
    nodes = draw(st.lists(st.sampled_from(NODES), min_size=1, unique=True))
    is_in_racks = draw(st.booleans())
    racks = {node: draw(st.sampled_from("abc")) if is_in_racks else None for node in nodes}
    partitions = {}
    for topic in "xyz":
        copies = draw(st.integers(1, min(3, len(nodes))))
        for index in range(draw(st.integers(0, 5))):
            order = draw(st.permutations(list(NODES)))
            partitions[topic, index] = tuple(order[:copies])
    return partitions, racks


@given(clusters())
def test_a_plan_keeps_copies_spreads_racks_and_evens_out(
    drawn: tuple[dict[TopicPartition, Replicas], dict[int, str | None]],
) -> None:
    now, racks = drawn
    plan = plan_placement(now, racks)
    after = now | plan

    for key, replicas in after.items():
        assert len(set(replicas)) == len(replicas) == len(now[key])
        assert set(replicas) <= set(racks)
        used = {racks[node] or node for node in replicas}
        assert len(used) == min(len(replicas), len({rack or n for n, rack in racks.items()}))
    if not any(racks.values()):
        for topic in "xyz":
            of_topic = [replicas for key, replicas in after.items() if key[0] == topic]
            copies = Counter(dict.fromkeys(racks, 0))
            copies.update(node for replicas in of_topic for node in replicas)
            assert max(copies.values()) - min(copies.values()) <= 1
    assert plan_placement(after, racks) == {}, "a plan that was carried out leaves nothing to do"


def test_one_more_broker_takes_its_share_and_no_other_replica_moves() -> None:
    now = {("t", index): (1 + index % 2,) for index in range(6)}

    plan = plan_placement(now, {1: None, 2: None, 3: None})

    assert sorted(plan.values()) == [(3,), (3,)]


@given(clusters(), st.sampled_from(NODES))
def test_only_what_a_leaving_broker_has_moves(
    drawn: tuple[dict[TopicPartition, Replicas], dict[int, str | None]], leaving: int
) -> None:
    now, _ = drawn
    plan = plan_placement(now, {n: None for n in NODES if n != leaving}, leaving=[leaving])

    assert plan.keys() == {key for key, replicas in now.items() if leaving in replicas}
    for key, replicas in plan.items():
        assert leaving not in replicas
        assert len(set(replicas) - set(now[key])) == 1


def test_more_copies_than_brokers_are_refused() -> None:
    with pytest.raises(FlowlogError, match="3 replicas, but only 2 eligible broker"):
        plan_placement({("t", 0): (1, 2, 3)}, {1: None, 2: None})
