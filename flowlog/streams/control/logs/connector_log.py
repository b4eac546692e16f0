"""The topic in which workers and commands record resyncs, removals and other connector events.

This is a stored format. All versions of the app share the topic, and a reset keeps it.
It is created with its first entry.

A *history* is the old records, in any order, that a source with `history=True` begins with. A *resync*
is a repair by the user: a source takes a new snapshot, or a sink's target is written anew. A target's
*position* is an offset plus a *generation*, which grows with each repair or replay of the sink.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

import msgspec

from flowlog.client.topics import ids_differ
from flowlog.streams.control.creating import ids_of
from flowlog.streams.ports import Admin
from flowlog.streams.topology.graph.names import connector_log_topic, name_and_version

from .control_log import ControlLog


class ConnectorEvent(msgspec.Struct, frozen=True, tag=True):
    """An entry of the connector log.

    `ends`: the end offsets of the connector's topic at that time, by partition.

    An event that holds for every topic of this name has no `topic_id` and no `ends`.
    """

    topic: str
    topic_id: str
    ends: dict[int, int]


class SinkMoved(ConnectorEvent, frozen=True):
    """The log entry by which a resync has a sink go on from `starts`, in a new generation.

    forks: a position of an earlier generation beyond these offsets belongs to a lost history.
    kept: by partition, the generation that the target was in, if it keeps its rows.
    after_absence: the app had run without the sink, so the topic lacks changes from before.
    """

    sink: str
    generation: int
    starts: dict[int, int]
    forks: dict[int, int]
    kept: dict[int, int] = {}
    after_absence: bool = False


class SinkReplay(SinkMoved, frozen=True, kw_only=True):
    """The log entry that reserves a generation for the write that replays these dead letters.

    No offset moves.
    """

    partition: int
    letters: tuple[str, ...]


class RowsInDoubt(ConnectorEvent, frozen=True):
    """The log entry for rows that a stream's sink may have written to its target.

    They are those from `start` to `end`.

    That holds even for rows whose dead letters still await a replay.
    generation: the target's at that time.
    """

    sink: str
    generation: int
    partition: int
    start: int
    end: int


class ResultsRepeated(ConnectorEvent, frozen=True):
    """The log entry for a reset that has the app write its results again.

    `is_whole`: from all input that it ever had.
    """

    is_whole: bool


class HistoryEnded(ConnectorEvent, frozen=True):
    """The log entry which says that a source with `history=True` has written all of its history."""


class SnapshotWritten(ConnectorEvent, frozen=True):
    """The log entry which says that the topic has rows of its source's snapshot.

    This outlasts the source's positions.
    """


class SourceResync(ConnectorEvent, frozen=True):
    """The log entry that asks a source for a new snapshot.

    Without a `request` id, it asks the source to go on after its removal.
    """

    request: str


class ConnectorRemoved(ConnectorEvent, frozen=True):
    """The log entry for a connector's removal, written before it and again after it.

    `has_gap`: the connector cannot simply go on.
    """

    name: str
    has_gap: bool
    is_done: bool = False


class Recomputing(ConnectorEvent, frozen=True):
    """The log entry for the start or the end of a recompute that no other worker could finish.

    `flowlog dev` or `flowlog run` writes it.
    """

    is_done: bool


_EVENTS: Any = (
    SinkMoved
    | SinkReplay
    | RowsInDoubt
    | ResultsRepeated
    | HistoryEnded
    | SnapshotWritten
    | SourceResync
    | ConnectorRemoved
    | Recomputing
)


class ConnectorLog(ControlLog[ConnectorEvent]):
    """The control log of an app's connector events, with look-ups among those read so far."""

    def __init__(self, admin: Admin, app: str) -> None:
        super().__init__(admin, connector_log_topic(app), _EVENTS)

    def find[E: ConnectorEvent](self, kind: type[E], topic: str, topic_id: str) -> list[E]:
        """The events of a topic that have been read, oldest first."""
        events = (
            event for event in self.entries if isinstance(event, kind) and event.topic == topic
        )
        return [event for event in events if not ids_differ(event.topic_id, topic_id)]

    def moves_of(self, sink: str, topic: str, topic_id: str) -> list[SinkMoved]:
        return [event for event in self.find(SinkMoved, topic, topic_id) if event.sink == sink]

    @property
    def is_recomputing(self) -> bool:
        events = [event for event in self.entries if isinstance(event, Recomputing)]
        return bool(events) and not events[-1].is_done

    def last_snapshot_request(self, source: str) -> str:
        """The id of a source's last request for a snapshot; "" if there is none."""
        resyncs = (event for event in reversed(self.entries) if isinstance(event, SourceResync))
        return next((event.request for event in resyncs if event.topic == source), "")

    def removal_of(self, name: str) -> ConnectorRemoved | None:
        """The connector's last removal, unless a resync has followed."""
        for event in reversed(self.entries):
            match event:
                case ConnectorRemoved() if event.name == name:
                    return event
                case SinkReplay():
                    continue
                case SinkMoved(sink=resynced) | SourceResync(topic=resynced) if resynced == name:
                    return None
        return None


def note_repeated_results(
    admin: Admin, app: str, kept: Collection[str] = (), *, is_whole: bool
) -> None:
    """For a reset, which may not have the app's code: note where its sinks' topics end."""
    name = name_and_version(app).name
    topics = [
        topic
        for topic in admin.partition_counts()
        if topic.startswith(f"{name}-") and topic.endswith("-sink") and topic not in kept
    ]
    if events := [ResultsRepeated(*_topic_now(admin, topic), is_whole) for topic in topics]:
        ConnectorLog(admin, app).append(*events)


def note_recompute(admin: Admin, app: str, *, is_done: bool) -> None:
    """Tell other workers whether they may start, unless the log says so already; see `Recomputing`."""
    log = ConnectorLog(admin, app).read()
    if log.is_recomputing == is_done:
        log.append(Recomputing("", "", {}, is_done))


def note_history_end(admin: Admin, app: str, topic: str) -> None:
    """Note that all records of a source's history are in its topic, unless that is known."""
    log = ConnectorLog(admin, app).read()
    event = HistoryEnded(*_topic_now(admin, topic))
    if not log.find(HistoryEnded, topic, event.topic_id):
        log.append(event)


def _topic_now(admin: Admin, topic: str) -> tuple[str, str, dict[int, int]]:
    ends = admin.end_offsets(admin.partitions([topic]))
    return topic, ids_of(admin, [topic])[topic], {part.number: end for part, end in ends.items()}
