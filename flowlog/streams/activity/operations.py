"""Monitoring: the progress of an app's long operations.

These are its rebuild, migrations, backfills, resyncs, repartitioning and erasures.

All of it comes from commits and control logs, so no worker has to answer.

A *resync* has the tasks write a table's rows to its outputs again. An *erasure* is the removal of one
key's data by `flowlog app forget`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping
from typing import Final, Literal

from msgspec import Struct

from flowlog.base.text_values import format_time
from flowlog.client.bounded import NO_END
from flowlog.client.offsets import Partition
from flowlog.streams.control.commands.rebuild.version_diff import BuildProgress
from flowlog.streams.control.logs.erasure_log import ErasureLog, partitions_behind
from flowlog.streams.control.logs.placement_log import PlacementLog
from flowlog.streams.control.logs.reset_lock import read_attempts
from flowlog.streams.control.logs.resync import ResyncLog, unfinished_partitions
from flowlog.streams.ports import Admin, TopicPart
from flowlog.streams.stored.erasures import ErasureProgress
from flowlog.streams.stored.positions import END_UNKNOWN, Backfill, TaskPosition
from flowlog.streams.topology.graph.names import application_id, changelog_topic, reset_topic

OperationKind = Literal[
    "rebuild", "rollback", "migration", "backfill", "resync", "repartitioning", "erasure"
]
Positions = Mapping[TopicPart, TaskPosition]

_BUILD_STEPS: Final = {
    "building": "catching up with the live version",
    "held": "held: flowlog app promote catches up and switches",
    "stopping": "the live version is finishing its in-flight work",
    "handover": "reading up to the offsets at which the live version has stopped",
}


class OperationProgress(Struct, frozen=True):
    """The progress of one unfinished operation.

    `total` is 0 if it is unknown. Records are counted by their offsets.
    """

    kind: OperationKind
    subject: str
    left: int
    total: int
    unit: Literal["record", "partition"] = "partition"
    note: str = ""


def read_operations(admin: Admin, name: str, build: BuildProgress) -> list[OperationProgress]:
    """The unfinished operations of an app, whose `name` has no version.

    Raises ClientError if the cluster refuses or does not respond.
    """
    app = application_id(name, build.versions.live)
    positions = _current(admin.positions(app))
    if moving := list(_repartitioning(admin, app, positions)):
        return moving  # Nothing else runs meanwhile, and the commits do not fit the new partitions.
    return [
        *_build(build, positions),
        *_scans(positions),
        *_backfills(positions),
        *_resyncs(admin, app, positions),
        *_erasures(admin, app, positions),
    ]


def _current(positions: Positions) -> Positions:
    """The positions without those of topics that the code has stopped reading."""
    last = max(positions.values(), key=lambda position: position.at_ms, default=TaskPosition())
    topics = {
        topic
        for (topic, _), position in positions.items()
        if position.definition == last.definition
    }
    return {part: position for part, position in positions.items() if part[0] in topics}


def _task_count(positions: Positions, table: str) -> int:
    return len({number for (_, number), position in positions.items() if table in position.stores})


def _build(build: BuildProgress, positions: Positions) -> Iterator[OperationProgress]:
    if not build.step:
        return
    versions = build.versions
    note = _BUILD_STEPS[build.step]
    if build.step != "held" and not build.has_workers:
        command = "rollback" if versions.is_rollback else "promote"
        note = f"it has no worker. If the command has ended, flowlog app {command} continues it"
    yield OperationProgress(
        "rollback" if versions.is_rollback else "rebuild",
        f"version {versions.next}",
        build.records_left,
        sum(
            position.offset
            for (topic, _), position in positions.items()
            if topic in versions.followed
        ),
        "record",
        note,
    )


def _scans(positions: Positions) -> Iterator[OperationProgress]:
    left = defaultdict[tuple[str, tuple[str, ...]], set[int]](set)
    for (_, number), position in positions.items():
        for scan in position.scans:
            left[scan.table, scan.targets].add(number)
    for (table, targets), numbers in sorted(left.items()):
        counts = len(numbers), _task_count(positions, table)
        if targets:
            note = f"from the rows of {table}"
            yield OperationProgress("backfill", ", ".join(targets), *counts, note=note)
        else:
            yield OperationProgress("migration", table, *counts)


def _backfills(positions: Positions) -> Iterator[OperationProgress]:
    """The backfills from topics.

    A task repeats its backfills in the commit of each of its topics; the sets count them once.
    """
    pending = defaultdict[tuple[str, ...], set[tuple[int, Backfill]]](set)
    for (_, number), position in positions.items():
        for backfill in position.backfills:
            pending[backfill.targets].add((number, backfill))
    ranges = {
        (number, backfill)
        for (_, number), position in positions.items()
        for backfill in position.backfilled
    }
    for targets, own in sorted(pending.items()):
        subject = ", ".join(targets)
        note = f"from {', '.join(sorted({backfill.topic for _, backfill in own}))}"
        if any(backfill.end_offset == END_UNKNOWN for _, backfill in own):
            yield OperationProgress("backfill", subject, len(dict(own)), 0, note=note)
            continue
        left = sum(backfill.end_offset - backfill.offset for _, backfill in own)
        total = sum(
            backfill.end_offset - backfill.offset
            for _, backfill in ranges
            if backfill.targets == targets
        )
        total = total if left <= total < NO_END else 0
        yield OperationProgress("backfill", subject, left, total, "record", note)


def _resyncs(admin: Admin, app: str, positions: Positions) -> Iterator[OperationProgress]:
    for request in ResyncLog(admin, app).read().entries:
        total = _task_count(positions, request.table)
        if total and (left := len(unfinished_partitions(admin, app, request))):
            rows = "the rows that differ" if request.earlier else "all rows"
            note = f"writing {rows} to {', '.join(request.topics) or 'its outputs'}"
            yield OperationProgress("resync", request.table, left, max(left, total), note=note)


def _repartitioning(admin: Admin, app: str, positions: Positions) -> Iterator[OperationProgress]:
    attempts = read_attempts(admin, app) if reset_topic(app) in admin.partition_counts() else []
    if not attempts or (move := attempts[-1].move) is None:
        return
    goal = move.placement
    splits = PlacementLog(admin, app).read().splits
    changelogs = {
        changelog_topic(app, name) for position in positions.values() for name in position.stores
    }
    parts = [
        Partition(topic, number)
        for topic, count in move.counts.items()
        if topic in changelogs and count < goal.partitions
        for number in range(count)
    ]
    left = sum(splits.get(part) != goal.number for part in parts)
    note = "no worker can start. If flowlog app repartition has ended, run it again"
    subject = f"to {goal.partitions} partitions"
    yield OperationProgress("repartitioning", subject, left, len(parts), note=note)


def _erasures(admin: Admin, app: str, positions: Positions) -> Iterator[OperationProgress]:
    """The unfinished erasures.

    The key is left out: it may name the person who has asked to be forgotten.
    """
    parts = [Partition(*part) for part in positions]
    for request in ErasureLog(admin, app).read().unfinished:
        left = len(partitions_behind(parts, positions, ErasureProgress(request.number)))
        note = f"requested at {format_time(request.number)}"
        yield OperationProgress("erasure", "one key", left, len(parts), note=note)
