"""Reads and writes the *erasure log*, the topic with the requests of `flowlog app forget`.

All versions of the app share it. `stored.erasures` describes the entries.

A request's *cut* is the offsets that divide the key's old records from its new ones.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Any

from msgspec.structs import replace

from flowlog.client.offsets import Partition
from flowlog.client.topics import ids_differ
from flowlog.streams.ports import Admin, TopicPart
from flowlog.streams.stored.erasures import Erasure, ErasureCut, ErasureProgress, InputEnds
from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.topology.graph.names import erasure_topic, name_and_version

from .app_logs import VersionLog
from .control_log import ControlLog
from .event_secrets import destroy_secrets


class ErasureLog(ControlLog[Erasure | ErasureCut]):
    """The control log of an app's erasure requests and their cuts.

    The workers take one request after the other, so `cuts[n]` ends `requests[n]`.
    """

    def __init__(self, admin: Admin, app: str, *, refuses_hidden: bool = False) -> None:
        kinds: Any = Erasure | ErasureCut
        super().__init__(admin, erasure_topic(app), kinds, refuses_hidden=refuses_hidden)
        self._versions = VersionLog(admin, name_and_version(app).name)
        self.requests: list[Erasure] = []
        self.cuts: list[ErasureCut] = []

    @property
    def unfinished(self) -> list[Erasure]:
        return self.requests[len(self.cuts) :]

    def take(self, offset: int, entry: Erasure | ErasureCut) -> None:
        if isinstance(entry, Erasure):
            last = self.requests[-1].number if self.requests else 0
            self.requests.append(replace(entry, number=max(entry.number, last + 1)))
        elif self.unfinished and self.unfinished[0].number == entry.number:
            self.cuts.append(entry)

    def forget(self) -> None:
        self.requests = []
        self.cuts = []

    def cuts_in(self, topic: str, topic_id: str) -> Iterator[tuple[Erasure, dict[int, int]]]:
        """The finished erasures, oldest first, each with its offsets in this topic."""
        for request, cut in zip(self.requests, self.cuts, strict=False):
            if topic in cut.ends and not ids_differ(cut.ends[topic][0], topic_id):
                yield request, dict(enumerate(cut.ends[topic][1]))

    def finish(self, request: Erasure, paused_at: InputEnds) -> None:
        """Destroy the key's secrets, and append the cut. All tasks have paused at these offsets."""
        earlier = [erasure for erasure in self.requests if erasure.number < request.number]
        for name, topic in request.secrets.items():
            key = request.tables[name]
            erasure_epochs = [
                0,
                *(erasure.number for erasure in earlier if erasure.tables.get(name) == key),
            ]
            destroy_secrets(self._admin, topic, key, erasure_epochs)
        ends = dict(request.ends)
        for topic, (topic_id, offsets) in paused_at.items():
            asked_id, asked = ends.get(topic, ("", ()))
            least = dict(enumerate(asked)) if asked_id == topic_id else {}
            ends[topic] = (
                topic_id,
                tuple(max(offset, least.get(number, 0)) for number, offset in enumerate(offsets)),
            )
        # A reset deletes the commits, which also show that this log must exist.
        self._versions.note_erasure(request.number)
        self.append(ErasureCut(request.number, self._admin.clock.now_ms(), ends))


def input_ends(admin: Admin, offsets: Mapping[Partition, int]) -> InputEnds:
    """These offsets in the form of the log."""
    return {
        name: (
            identity.topic_id,
            tuple(
                offsets.get(Partition(name, number), 0)
                for number in range(identity.partition_count)
            ),
        )
        for name, identity in admin.describe_topics({part.topic for part in offsets}).items()
    }


def partitions_behind(
    parts: Collection[Partition], positions: Mapping[TopicPart, TaskPosition], goal: ErasureProgress
) -> list[Partition]:
    """The partitions whose tasks have not committed this step of an erasure."""
    return [
        part
        for part in parts
        if positions.get((part.topic, part.number), TaskPosition()).erasure < goal
    ]
