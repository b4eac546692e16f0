"""What each commit of a task says about itself: its number, and the definition that made it."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from msgspec import structs

from flowlog.streams.runtime.kafka.positions import TaskPosition, fingerprint
from flowlog.streams.topology.state_forms import state_form
from flowlog.streams.topology.topology import SubTopology, Topology
from flowlog.streams.topology.wiring import code_checksums, wiring

JUMPS_KEPT: Final = 4


class CommitStamp:
    """Numbers the commits of one task, and describes its sub-topology in them."""

    def __init__(
        self,
        topology: Topology,
        sub_topology: SubTopology,
        last: TaskPosition,
        *,
        topic_ids: Mapping[str, str],
        now_ms: int,
    ) -> None:
        self.number = max(last.commit_number + 1, now_ms)
        """Of the next commit. It increases across owners; the wall clock stands in if the last
        number is unknown."""
        jump = last.commit_number, self.number
        self._jumps = (*last.jumps, jump)[-JUMPS_KEPT:] if last.commit_number else ()
        watched = [*map(topology.changelog_of, sub_topology.stores)]
        watched += sorted(topology.topics_before(sub_topology))
        self._fingerprints = tuple(fingerprint(t, topic_ids.get(t, "")) for t in watched)
        self._stores = tuple(node.name for node in sub_topology.stores)
        self._forms = tuple(state_form(node) for node in sub_topology.stores)
        self._wiring = wiring(sub_topology)
        self._code = code_checksums(sub_topology)

    def apply(self, position: TaskPosition) -> TaskPosition:
        """The position with the number and the definition filled in."""
        return structs.replace(
            position,
            stores=self._stores,
            forms=self._forms,
            wiring=self._wiring,
            code=self._code,
            commit_number=self.number,
            jumps=self._jumps,
            fingerprints=self._fingerprints,
        )
