"""The topic in which `flowlog app repartition` records its progress and the new partitioning.

It exists from the first repartitioning on, for all versions of the app.

A *placement* says how many partitions the app's state has, and how each input reaches them.
"""

from __future__ import annotations

import msgspec

from flowlog.client.offsets import Partition
from flowlog.streams.ports import Admin, AdminTransaction
from flowlog.streams.topology.graph.names import placement_topic
from flowlog.streams.topology.passes.input_routers import with_placement
from flowlog.streams.topology.placement import Placement
from flowlog.streams.topology.topology import Topology

from .control_log import ControlLog
from .stored_views import with_stored_plans


class PlacementEntry(msgspec.Struct, frozen=True, omit_defaults=True):
    """A log entry: a new placement, or a note that one partition of a changelog has been split.

    `split`: a changelog, a partition whose rows have moved, and the number of that placement.
    """

    placement: Placement | None = None
    split: tuple[str, int, int] | None = None


class PlacementLog(ControlLog[PlacementEntry]):
    """The control log that has the app's current placement, and the partitions that were split.

    Only the holder of the reset lock writes it.
    """

    def __init__(self, admin: Admin, app: str) -> None:
        super().__init__(admin, placement_topic(app), PlacementEntry)
        self.forget()

    def take(self, offset: int, entry: PlacementEntry) -> None:
        self.placement: Placement = entry.placement or self.placement
        if entry.split:
            self.splits[Partition(*entry.split[:2])] = entry.split[2]

    def forget(self) -> None:
        self.placement = Placement()
        self.splits: dict[Partition, int] = {}

    def prepare(self) -> None:
        """Create the log."""
        self.append(PlacementEntry())

    def write(self, transaction: AdminTransaction, entry: PlacementEntry) -> None:
        """Append an entry as part of a transaction."""
        now_ms = self._admin.clock.now_ms()
        transaction.write(self.part, (None, msgspec.json.encode(entry), now_ms, None, None))


def as_placed(admin: Admin, topology: Topology) -> Topology:
    """The topology as it runs on this cluster. Raises as `with_placement`."""
    if not topology.placement.number:
        topology = with_stored_plans(admin, topology)
    return with_placement(topology, PlacementLog(admin, topology.app).read().placement)
