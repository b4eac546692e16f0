"""Stops a worker whose consumer has skipped records because they were deleted; see `input_gaps`."""

from __future__ import annotations

import logging
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from flowlog.client.errors import ClientError
from flowlog.client.offsets import Partition
from flowlog.streams.control.checks.input_gaps import Gap, gap_after, gap_error, judged_topics
from flowlog.streams.control.planning.rebuild_input import history_topics, refuse_gaps
from flowlog.streams.losses import note_loss
from flowlog.streams.ports import Admin, Committed, TopicPart
from flowlog.streams.stored.positions import START_UNKNOWN, decode_position
from flowlog.streams.stored.versions import Versions
from flowlog.streams.topology.graph.names import name_and_version
from flowlog.streams.topology.topology import Topology

log: Final = logging.getLogger("flowlog.streams.topics")


class GapWatch:
    """A watcher that tells a gap in a worker's input from a first read of a log that starts above 0.

    Used by the task thread only. Requests block, so they should time out quickly.
    """

    def __init__(self, admin: Admin, topology: Topology) -> None:
        self._admin = admin
        self._topology = topology
        self._judged = judged_topics(topology)
        self._starts: dict[TopicPart, int] = {}
        """See `TaskPosition.log_start`."""

    def note_assigned(self, commits: Sequence[Committed]) -> None:
        """Take the log starts of new partitions from their commits, or else from their leaders."""
        unknown = {}
        for commit in commits:
            part = commit.topic, commit.partition
            position = decode_position(commit.metadata, commit.offset)
            self._starts[part] = position.log_start if position else START_UNKNOWN
            if self._starts[part] == START_UNKNOWN and commit.topic in self._judged:
                unknown[Partition(*part)] = position
        try:
            ranges = self._admin.offset_ranges(unknown) if unknown else {}
        except ClientError as error:  # A partition without a leader must not hold up the others.
            log.info("cannot find out where the input starts: %s", error)
            return
        for partition, held in ranges.items():
            position = unknown[partition]
            has_gap = position is not None and gap_after(position, partition, held.start)
            self._starts[partition.topic, partition.number] = 0 if has_gap else held.start

    def log_start_to_commit(self, part: TopicPart, offset: int) -> int:
        """The `TaskPosition.log_start` for a commit of this offset."""
        start = self._starts.get(part, START_UNKNOWN)
        return start if offset <= max(start, 0) else 0

    def check(self, skipped: Mapping[TopicPart, int], versions: Versions) -> None:
        """Judge the offsets that the consumer did not find. Call it before their messages are used.

        Raises:
            StateError: INPUT_MISSING.
            ClientError: the cluster does not say what is gone.
        """
        topology = self._topology
        is_live = name_and_version(topology.app).version == versions.live
        gaps = self._find_gaps(skipped)
        needed = self._needed_topics(versions, is_live=is_live)
        if refused := [gap for gap in gaps if gap.part.topic in needed]:
            if is_live:
                raise gap_error(topology.app, refused, self._admin.settings.option)
            refuse_gaps([f"{gap} were deleted" for gap in refused])
        for gap in gaps:
            self._starts[gap.part.topic, gap.part.number] = gap.end
            if gap.part.topic not in topology.echo_topics():
                log.error("%s: %s were deleted before the app read them", topology.app, gap)
            if is_live and gap.part.topic in self._judged:
                note_loss("input")

    def _needed_topics(self, versions: Versions, *, is_live: bool) -> Collection[str]:
        """The inputs whose gaps the user has not accepted, in the code or for this rebuild."""
        topology = self._topology
        if is_live:
            return self._judged - topology.accepted_missing
        accepted = {missed.topic for missed in versions.missed}
        return set(history_topics(topology, versions.kept)) - accepted

    def _find_gaps(self, skipped: Mapping[TopicPart, int]) -> list[Gap]:
        ranges = self._admin.offset_ranges([Partition(*part) for part in skipped])
        # Another worker may have processed the records while this one was frozen.
        commits = self._admin.commits(self._topology.app, skipped)
        committed = {(commit.topic, commit.partition): commit.offset for commit in commits}
        gaps = []
        for partition, held in sorted(ranges.items()):
            part = partition.topic, partition.number
            start = self._starts.get(part, START_UNKNOWN)
            needed = max(skipped[part], committed.get(part, 0), start)
            if needed == 0 and start == START_UNKNOWN:
                self._starts[part] = held.start
            elif needed < held.start:
                gaps.append(Gap(partition, needed, held.start))
            elif skipped[part] >= held.start:  # The log has lost its end.
                log.error(
                    "%s no longer has offset %d, which the app was to read next, so its results"
                    " may lack records or have them twice",
                    partition,
                    skipped[part],
                )
        return gaps
