"""Waiting for the members of a consumer group, and for their offsets."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable

from confluent_kafka import Consumer, KafkaException, TopicPartition

from tests.e2e.clients.model import Incoming, Member, Partition
from tests.waiting import Deadline, stretched, wait_until

DEADLINE_S = stretched(30.0)
"""The timeout of a call to a client."""
_TURN_S = 0.1
_COORDINATOR_S = 60.0
_COORDINATOR_IS_LATE = (
    "NOT_COORDINATOR",
    "COORDINATOR_NOT_AVAILABLE",
    "COORDINATOR_LOAD_IN_PROGRESS",
)


def poll_until(
    members: Iterable[Member], reached: Callable[[], bool], *, what: str
) -> list[Incoming]:
    """Poll every member in turn until `reached`; return what arrived on the way.

    All of them must be polled: a member that is not polled does not take part in a rebalance.
    """
    members = list(members)
    found: list[Incoming] = []

    def poll_all() -> None:
        for member in members:
            found.extend(member.poll(_TURN_S))

    def assignments() -> str:
        return f"members own {[sorted(member.assignment()) for member in members]}"

    wait_until(reached, what, step=poll_all, explain=assignments)
    return found


def poll_records(member: Member, count: int) -> list[Incoming]:
    """Poll one member until `count` records arrived; all that came are returned."""
    found: list[Incoming] = []
    wait_until(
        lambda: len(found) >= count,
        f"{count} records",
        step=lambda: found.extend(member.poll(_TURN_S)),
        explain=lambda: f"{len(found)} have arrived",
    )
    return found


def shared_fairly(members: Iterable[Member], partitions: Iterable[Partition]) -> bool:
    """Whether the members own all of `partitions`, each exactly one owner, none idle."""
    owned = [member.assignment() for member in members]
    total = [partition for assignment in owned for partition in assignment]
    return all(owned) and sorted(total) == sorted(partitions)


def ask_committed(consumer: Consumer, partitions: list[TopicPartition]) -> list[TopicPartition]:
    """`consumer.committed`, which by itself gives up on a coordinator that is still starting."""
    deadline = Deadline(_COORDINATOR_S)
    while True:
        try:
            return consumer.committed(partitions, timeout=_COORDINATOR_S)
        except KafkaException as error:
            if error.args[0].name() not in _COORDINATOR_IS_LATE or deadline.has_passed():
                raise
        time.sleep(0.05)  # Clients are not notified when a coordinator is ready.
