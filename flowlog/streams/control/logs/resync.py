"""Asks an app's tasks to write a table's rows to its outputs again (a *resync*), and waits for them.

    requests = request_resyncs(admin, app, [Resync("spent", topics)], request_id)   all rows
    requests = request_resyncs(admin, app, plan_corrections(new, old), request_id)  what differs
    wait_for_resyncs(admin, app, requests, pause)

`app` is the application id, with its version. A request waits in the log until that version is live and
has workers. The tasks do the writing, so that a row never overtakes a newer update; see `jobs.resync`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from flowlog.streams.control.waiting import Pause, Report, wait_for_workers
from flowlog.streams.ports import Admin, TopicPart
from flowlog.streams.stored.positions import ResyncStep, TaskPosition
from flowlog.streams.stored.resyncs import Resync
from flowlog.streams.topology.graph.names import changelog_topic, resync_topic

from .control_log import ControlLog


class ResyncLog(ControlLog[Resync]):
    """The log of resync requests. Each version of an app has its own, which a reset deletes."""

    def __init__(self, admin: Admin, app: str, *, refuses_hidden: bool = False) -> None:
        super().__init__(admin, resync_topic(app), Resync, refuses_hidden=refuses_hidden)

    def take(self, offset: int, entry: Resync) -> None:
        if not self.has(entry):
            last = self.entries[-1].number if self.entries else 0
            self.entries.append(replace(entry, number=max(entry.number, last + 1)))

    def has(self, request: Resync) -> bool:
        wanted = request.id, request.table, request.topics
        return any((entry.id, entry.table, entry.topics) == wanted for entry in self.entries)


def request_resyncs(
    admin: Admin, app: str, resyncs: Sequence[Resync], request_id: str
) -> list[Resync]:
    """Store the requests that the log lacks under this id; return all that have the id."""
    log = ResyncLog(admin, app, refuses_hidden=True).read()
    now_ms = admin.clock.now_ms()
    named = (replace(request, id=request_id, number=now_ms) for request in resyncs)
    if new := [request for request in named if not log.has(request)]:
        log.append(*new)
        log.read()
    return [request for request in log.entries if request.id == request_id]


def unfinished_partitions(
    admin: Admin,
    app: str,
    request: Resync,
    step: ResyncStep = ResyncStep.DONE,
    commits: Mapping[TopicPart, TaskPosition] | None = None,
) -> list[int]:
    """The partitions of the table whose tasks have not committed this step of a stored request."""
    positions = last_positions(admin.positions(app) if commits is None else commits, request.table)
    goal = request.number, step
    behind = [
        number
        for number, position in positions.items()
        if (position.resync.number, position.resync.step) < goal
    ]
    parts = admin.partitions([changelog_topic(app, request.table)])
    # A task that has never had a record may have no offset to commit.
    if silent := [part for part in parts if part.number not in positions]:
        ends = admin.end_offsets(silent)
        behind += [part.number for part in silent if ends[part] or request.earlier]
    return sorted(behind)


def wait_for_resyncs(
    admin: Admin,
    app: str,
    requests: Sequence[Resync],
    pause: Pause,
    report: Report = lambda text: None,
) -> None:
    """Return when the rows are committed to the topics. Sinks may not have written them yet."""
    unfinished = list(requests)

    def work_left() -> str:
        while unfinished:
            if left := unfinished_partitions(admin, app, unfinished[0]):
                return f"writing the rows of {unfinished[0].table}; partitions left: {len(left)}"
            del unfinished[0]
        return ""

    wait_for_workers(work_left, pause, report)


def last_positions(
    positions: Mapping[TopicPart, TaskPosition], table: str
) -> dict[int, TaskPosition]:
    """By partition, the last commit of the task that has the table."""
    oldest_first = sorted(positions.items(), key=lambda commit: commit[1].commit_number)
    return {number: position for (_, number), position in oldest_first if table in position.stores}
