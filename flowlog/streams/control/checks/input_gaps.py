"""Finds the records that were deleted before an app read them.

A *gap* is a partition's log start beyond the app's committed position. Nobody can tell what the deleted
offsets held, so tasks commit past the markers and aborted records at a partition's end.

The app's repartition topics are not judged. They have no retention, and the app trims them itself, so a
backup may lack watermarks that its offsets have yet to pass. Nor are the outcomes of an aggregate: a task
reads those only after it has committed them with their effects.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from flowlog.client.offsets import Partition
from flowlog.streams.control.resources.inventory import kind_of
from flowlog.streams.errors import StateError
from flowlog.streams.ports import Admin, TopicPart
from flowlog.streams.stored.positions import START_UNKNOWN, TaskPosition
from flowlog.streams.topology.graph.names import name_and_version
from flowlog.streams.topology.topology import Topology
from flowlog.wire.unread import MARKERS_MAX


@dataclass(frozen=True, slots=True, order=True)
class Gap:
    """The offsets of a partition that were deleted before the app read them. `end` is exclusive."""

    part: Partition
    start: int
    end: int

    def __str__(self) -> str:
        return f"offsets {self.start} to {self.end - 1} of {self.part}"


def judged_topics(topology: Topology) -> set[str]:
    """The inputs in which a gap is a loss."""
    outcomes = {aggregate.outcomes for aggregate in topology.aggregate_topics()}
    return set(topology.source_topics()) - topology.own_topics() - outcomes


def gap_after(position: TaskPosition, part: Partition, log_start: int) -> Gap | None:
    """The gap between a task's commit and the partition's log start, if there is one.

    A commit that does not know the log's start may be of a task that has read nothing, or may lie
    before the markers of transactions.
    """
    if position.log_start == START_UNKNOWN and (
        position.offset <= 0 or log_start - position.offset <= MARKERS_MAX
    ):
        return None
    needed = max(position.offset, position.log_start)
    return Gap(part, needed, log_start) if log_start > needed else None


def find_gaps(admin: Admin, app: str, positions: Mapping[TopicPart, TaskPosition]) -> list[Gap]:
    """The gaps after these commits of an app. Its workers must not be running."""
    inputs = {
        Partition(*part): position
        for part, position in positions.items()
        if kind_of(app, part[0]) != "repartition"
    }
    ranges = admin.offset_ranges(inputs) if inputs else {}
    gaps = (gap_after(inputs[part], part, held.start) for part, held in ranges.items())
    return sorted(gap for gap in gaps if gap is not None)


def unaccepted_gaps(
    admin: Admin, topology: Topology, positions: Mapping[TopicPart, TaskPosition]
) -> Iterator[StateError]:
    """The error for a stopped app whose input has gaps.

    Running workers may have fetched the records in time, and find a gap themselves.
    """
    topics = judged_topics(topology) - topology.accepted_missing
    current = {part: position for part, position in positions.items() if part[0] in topics}
    gaps = find_gaps(admin, topology.app, current)
    if gaps and not admin.members(topology.app):
        positions = admin.positions(topology.app)  # A worker may have committed as it left.
        if all(positions.get(part) == position for part, position in current.items()):
            yield gap_error(topology.app, gaps, admin.settings.option)


def gap_error(app: str, gaps: Sequence[Gap], option: str) -> StateError:
    """The error with which a live version stops. `option`: see `ClientSettings.option`."""
    others = f", and offsets of {len(gaps) - 1} more of its partitions," if gaps[1:] else ""
    return StateError(
        f"{gaps[0]}{others} were deleted before {app} read them",
        code="INPUT_MISSING",
        hint="check the topic's retention. Restore a backup that has the records, or stop all workers"
        " and accept that the results lack them",
        try_command=f"flowlog app accept {name_and_version(app).name} --missing-input{option}",
    )
