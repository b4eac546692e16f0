"""One step of a member that has dropped a topic which its target assignment still has."""

from __future__ import annotations

from typing import Any
from uuid import UUID

import pytest

from flowlog.broker.groups.consumer.reconciling import Goal, reconcile
from flowlog.broker.groups.records.consumer import CurrentAssignment, MemberState
from flowlog.errors import KafkaError

KEPT, DROPPED = UUID(int=1), UUID(int=2)
GOAL = Goal(5, {KEPT: frozenset({0}), DROPPED: frozenset({0})}, {KEPT}, True, lambda *_: False)


def member(state: str, epoch: int) -> CurrentAssignment:
    return CurrentAssignment(
        member_epoch=epoch,
        previous_epoch=1,
        state=MemberState[state],
        assigned={KEPT: {0: 1}, DROPPED: {0: 1}},
        revoking={KEPT: {1: 1}} if state == "UNREVOKED" else {},
    )


@pytest.mark.parametrize(
    ("state", "epoch", "reported", "revoking"),
    [
        ("STABLE", 5, None, {DROPPED: {0: 1}}),
        ("STABLE", 5, {KEPT: {0}}, {}),
        ("STABLE", 4, {DROPPED: {0}}, {DROPPED: {0: 1}}),
        ("STABLE", 4, {KEPT: {0}}, {}),
        ("UNREVOKED", 4, {KEPT: {1}}, {KEPT: {1: 1}, DROPPED: {0: 1}}),
        ("UNKNOWN", 4, {}, {}),
    ],
)
def test_the_topic_is_revoked_and_not_assigned_again(
    state: str, epoch: int, reported: Any, revoking: Any
) -> None:
    after = reconcile(member(state, epoch), GOAL, reported)
    assert (after.assigned, after.revoking) == ({KEPT: {0: 1}}, revoking)
    assert (after.state.name, after.member_epoch) == (
        ("UNREVOKED", epoch) if revoking else ("STABLE", 5)
    )


@pytest.mark.parametrize("reported", [None, {KEPT: {0}}])
def test_a_member_in_an_unknown_state_must_give_up_everything(reported: Any) -> None:
    with pytest.raises(KafkaError):
        reconcile(member("UNKNOWN", 4), GOAL, reported)
