"""The checks for a worker's liveness and readiness probes. Any thread may run them."""

from __future__ import annotations

from typing import Final

from flowlog.client.errors import ClientError
from flowlog.streams.activity.report import STUCK

from .session import Session

STALLED_AFTER_S: Final = 60.0


def is_stuck(session: Session) -> bool:
    """Whether the task loop has stalled because a function does not return."""
    return session.context.clock.monotonic_s() - session.watchdog.progress_s > STALLED_AFTER_S


def unready_reason(session: Session) -> str | None:
    """Why the worker is not ready; None if it is."""
    tasks = session.tasks
    if is_stuck(session):
        return STUCK
    if reason := session.reach.unready_reason() or session.context.guard.query_refusal_reason():
        return reason
    if session.has_ended:
        return "it is starting again; its log says why"
    if not session.has_joined:
        return "the sources of tables are taking their snapshots"
    if session.warm_up is not None and session.warm_up.is_copying:
        return "it copies the tables of the tasks that it will get"
    if not session.context.input.is_assigned and not _is_spare(session):
        return "no partitions yet"
    if tasks.has_incomplete:
        return "some tasks have only part of their partitions: do all workers run the same program?"
    if restoring := tasks.restoring_jobs():
        return (
            f"{len(restoring)} {'task is' if len(restoring) == 1 else 'tasks are'} being restored"
        )
    if not all(task.is_loaded for task in list(tasks.running.values())):
        return "tables are being read from their topics"
    return None


def _is_spare(session: Session) -> bool:
    """Whether every task already has a worker to itself."""
    context = session.context
    topology = session.topology
    if not context.input.is_incremental:
        return False  # the classic protocol delivers empty assignments
    if session.tasks.is_starting:
        return False  # Reading all commits again and again would slow that down.
    try:
        positions = context.quick_admin.positions(context.app)
    except ClientError:
        return False
    topics = topology.source_topics()  # An earlier version may have read others.
    owners = {
        session.tasks.task_id_of(*part): position.member
        for part, position in positions.items()
        if position.member and part[0] in topics
    }
    task_count = sum(
        sub_topology.task_count(context.topics.counts) for sub_topology in topology.sub_topologies
    )
    return len(owners) == len(set(owners.values())) == task_count
