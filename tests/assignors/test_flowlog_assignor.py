"""`flowlog`: partition p of all topics together, even shares, no needless move, no surprise."""

from __future__ import annotations

import time
from collections import Counter
from itertools import pairwise

import pytest
from hypothesis import assume, given, settings
from hypothesis import strategies as st

from flowlog.assignors import range as range_assignor
from flowlog.assignors import uniform
from flowlog.assignors.rendezvous import assign
from flowlog.assignors.spec import Assignment, GroupSpec
from flowlog.assignors.standby_assignment import inheritance

from .specs import COUNTS, CROWDS, NAMES, group_of, heirs, mixed_groups, owners_of, topics_of

CHANGES = st.lists(CROWDS, min_size=1, max_size=6)
"""Who is there, one crowd after the other."""


def loads(group: GroupSpec, assignment: Assignment) -> Counter[str]:
    """How many units each member has: partition numbers, once for each count of partitions."""
    return Counter(
        {
            member_id: len({(group.topics[t].partition_count, n) for t, n in mine})
            for member_id, mine in assignment.items()
        }
    )


@settings(max_examples=80, deadline=None)
@given(counts=COUNTS, crowds=CHANGES)
def test_partitions_of_one_number_stay_together_whoever_comes_and_goes(
    counts: list[int], crowds: list[list[str]]
) -> None:
    topics = topics_of(counts)
    assignment: Assignment = {}
    for crowd in crowds:
        assignment = assign(group_of(crowd, topics, assignment))
        owners = owners_of(assignment)
        for count in counts:
            twins = [t for t, topic in topics.items() if topic.partition_count == count]
            for n in range(count):
                assert len({owners[t, n] for t in twins}) == 1


@settings(max_examples=80, deadline=None)
@given(counts=COUNTS, crowds=CHANGES, data=st.data())
def test_topics_that_are_named_together_are_and_each_set_is_work_of_its_own(
    counts: list[int], crowds: list[list[str]], data: st.DataObject
) -> None:
    """As the tasks of several sub-topologies: whatever their partition counts."""
    topics = topics_of(counts)
    numbers = data.draw(st.lists(st.integers(0, 2), min_size=len(topics), max_size=len(topics)))
    numbered = list(zip(topics.values(), numbers, strict=True))
    sets = [frozenset(t.name for t, n in numbered if n == number) for number in set(numbers)]
    assignment: Assignment = {}
    for crowd in crowds:
        group = group_of(crowd, topics, assignment)._replace(together=tuple(sets))
        assignment = assign(group)
        owners = owners_of(assignment)
        tasks = {
            (names, n): {owners[t, n] for t, topic in topics.items() if topic.name in names}
            for names in sets
            for n in range(min(topic.partition_count for topic in topics.values()))
        }
        assert all(len(workers) == 1 for workers in tasks.values())
        shares = [
            len({(names, n) for t, n in mine for names in sets if topics[t].name in names})
            for mine in assignment.values()
        ]
        assert max(shares) - min(shares) <= 1, shares


@settings(max_examples=60, deadline=None)
@given(group=mixed_groups())
@pytest.mark.thorough
def test_topics_with_the_same_consumers_stay_together_whatever_others_consume(
    group: GroupSpec,
) -> None:
    owners = owners_of(assign(group))
    alike: dict[object, set[object]] = {}
    for (topic, n), owner in owners.items():
        consumers = frozenset(m for m, spec in group.members.items() if topic in spec.topics)
        key = (consumers, group.topics[topic].partition_count, n)
        alike.setdefault(key, set()).add(owner)
    assert all(len(holders) == 1 for holders in alike.values())


@settings(max_examples=80, deadline=None)
@given(counts=COUNTS, crowds=CHANGES)
def test_shares_differ_by_one_unit_at_the_most(counts: list[int], crowds: list[list[str]]) -> None:
    topics = topics_of(counts)
    assignment: Assignment = {}
    for crowd in crowds:
        group = group_of(crowd, topics, assignment)
        assignment = assign(group)
        shares = loads(group, assignment).values()
        assert max(shares) - min(shares) <= 1, shares


@settings(max_examples=80, deadline=None)
@given(counts=COUNTS, crowds=CHANGES, data=st.data())
def test_a_loss_moves_only_what_was_lost_and_to_whom_everybody_could_tell(
    counts: list[int], crowds: list[list[str]], data: st.DataObject
) -> None:
    topics = topics_of(counts)
    assignment: Assignment = {}
    for crowd in crowds:
        assignment = assign(group_of(crowd, topics, assignment))
    crowd = crowds[-1]
    assume(len(crowd) > 1)
    before = owners_of(assignment)
    lost = data.draw(st.sampled_from(sorted(assignment)))
    known = group_of(crowd, topics, assignment)
    foreseen = heirs(known, lost)

    left = [name for name in crowd if not lost.startswith(name)]
    after = owners_of(assign(group_of(left, topics, assignment)))
    moved = {p: owner for p, owner in after.items() if before[p] != owner}
    assert moved.keys() == assignment[lost]
    assert moved == foreseen
    for heir in known.members.keys() - {lost}:
        mine = {p for p, owner in moved.items() if owner == heir}
        assert mine <= inheritance(assign, known, heir)


@settings(max_examples=80, deadline=None)
@given(counts=COUNTS, crowd=CROWDS, newcomer=st.sampled_from(["ape", "yak"]))
def test_a_newcomer_is_given_its_share_and_nothing_else_moves(
    counts: list[int], crowd: list[str], newcomer: str
) -> None:
    topics = topics_of(counts)
    before = assign(group_of(crowd, topics))
    group = group_of([*crowd, newcomer], topics, before)
    after = assign(group)
    for member_id, had in before.items():
        assert after[member_id] <= had
    shares = loads(group, after)
    assert shares[f"{newcomer}-0"] <= -(-shares.total() // len(shares))


@settings(max_examples=80, deadline=None)
@given(counts=COUNTS, crowd=st.permutations(NAMES))
def test_a_second_worker_gets_half_of_every_sub_topology(
    counts: list[int], crowd: list[str]
) -> None:
    """Not all of the reading and none of the counting."""
    topics = topics_of(counts)
    sets = tuple(frozenset({topic.name}) for topic in topics.values())
    alone = assign(group_of(crowd[:1], topics)._replace(together=sets))
    shared = assign(group_of(crowd[:2], topics, alone)._replace(together=sets))
    for mine in shared.values():
        for topic_id, topic in topics.items():
            count = sum(t == topic_id for t, _ in mine)
            assert abs(count - topic.partition_count / 2) < 1


@settings(max_examples=60, deadline=None)
@given(counts=COUNTS, crowd=CROWDS)
def test_a_group_that_begins_anew_is_assigned_by_names_and_not_by_ids(
    counts: list[int], crowd: list[str]
) -> None:
    """All static members restarted at once: everybody finds its own state again."""
    topics = topics_of(counts)
    first = owners_of(assign(group_of(crowd, topics, life=0)))
    again = owners_of(assign(group_of(crowd, topics, life=1)))
    assert {p: m.partition("-")[0] for p, m in first.items()} == {
        p: m.partition("-")[0] for p, m in again.items()
    }


def test_what_one_loses_is_spread_over_the_others() -> None:
    """A standby on one machine for all of another would double its load."""
    topics = topics_of([64])
    names = [f"worker-{n}" for n in range(8)]
    assignment = assign(group_of(names, topics))
    for lost in assignment:
        inheritance = Counter(heirs(group_of(names, topics, assignment), lost).values())
        assert max(inheritance.values()) <= 2, "8 partitions for 7 members with 8 each"


def test_other_assignors_promise_less() -> None:
    """Lest the properties above hold for anything: each of Apache Kafka's two lacks one."""
    topics = topics_of([6, 6, 6])
    names = ["ant", "bee", "cat", "dog"]

    owners = owners_of(uniform.assign(group_of(names, topics)))
    assert any(len({owners[t, n] for t in topics}) > 1 for n in range(6)), "uniform: together"

    assignment = range_assignor.assign(group_of(names, topics))
    after = range_assignor.assign(group_of(names[1:], topics, assignment))
    assert any(not assignment[m] <= mine for m, mine in after.items()), "range: nothing moves"


@pytest.mark.thorough
def test_thousands_of_partitions_take_milliseconds_once_assigned() -> None:
    """A group's members come and go; each time only what moves is hashed.

    The bounds are a hundred times what a slow machine needs: quadratic work in partitions would
    break them, a busy machine does not.
    """
    topics = topics_of([5_000])
    names = [f"worker-{n}" for n in range(100)]
    assignment = assign(group_of(names, topics))
    begun = time.process_time()
    for crowd, following in pairwise([names, names[:-1], names]):
        assert crowd != following
        assignment = assign(group_of(following, topics, assignment))
    assert time.process_time() - begun < 5
    assert {len(mine) for mine in assignment.values()} == {50}
