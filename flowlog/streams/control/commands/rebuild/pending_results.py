"""Before a rebuilt app version goes live, compares its timers and open sessions with the live version's.

If only the live version has one, its result would never be written. If only the next version has
one, the live version may have written its result already. The same goes for the open windows of keys
that have their own time: the live version has closed those of keys that have gone.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator

from flowlog.streams.control.resources.changelog_pair import ChangelogPair
from flowlog.streams.control.resources.inventory import version_inventory
from flowlog.streams.ports import Admin
from flowlog.streams.serdes.serde import BYTES
from flowlog.streams.serdes.windowed import session_serde
from flowlog.streams.stored.changelog import INPUTS_KEY
from flowlog.streams.topology.graph.names import changelog_topic
from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.identity.state_forms import window_of_form
from flowlog.streams.topology.topology import Stage, Topology
from flowlog.streams.topology.upkeep.replay import may_send
from flowlog.streams.windows.key_times import (
    KEY_ROWS,
    decode_key_time,
    has_open_windows,
    row_in_changelog,
)
from flowlog.streams.windows.keys import START_BYTES
from flowlog.streams.windows.kinds import PER_KEY_TEXT, SessionWindow, WindowKind


class PendingResults:
    """A comparison of two versions' timers and open sessions.

    It covers the recomputed steps that both versions have.
    """

    def __init__(self, admin: Admin, topology: Topology, live: str, kept: Collection[str]) -> None:
        self._admin = admin
        self._app = topology.app
        self._pairs: list[tuple[str, Stage, ChangelogPair]] = []
        topics = admin.partition_counts()
        stored = version_inventory(admin, live).definition.stores
        per_key = {
            name for name in stored if window_of_form(stored[name].form).endswith(PER_KEY_TEXT)
        }
        for sub_topology in topology.sub_topologies:
            for stage in sub_topology.stages:
                node = stage.node
                store = stage.node.time.pending_store
                has_results = bool(node.children or may_send(node)) and node.name not in kept
                is_alike = node.time.is_per_key == (node.name in per_key)
                if store and has_results and is_alike and changelog_topic(live, store) in topics:
                    old = changelog_topic(live, store)
                    new = changelog_topic(self._app, store)
                    pair = ChangelogPair(admin, old, new, by_partition=node.window is not None)
                    self._pairs.append((sub_topology.topics[0], stage, pair))

    def close(self) -> None:
        for _, _, pair in self._pairs:
            pair.close()

    def read(self) -> None:
        """Read ahead, so that little is left while the live version waits."""
        for _, _, pair in self._pairs:
            pair.read()

    def differences(self) -> Iterator[str]:
        """One sentence for each step that differs. Both versions must have stopped."""
        self.read()
        for topic, stage, pair in self._pairs:
            lost, repeated = self._count(topic, stage, pair)
            if lost or repeated:
                kind = _kind_of(stage.node)
                yield (
                    f"the {kind} of {stage.node.name} differ: {lost:,} would never give their"
                    f" results, and {repeated:,} may give them twice"
                )

    def _count(self, topic: str, stage: Stage, pair: ChangelogPair) -> tuple[int, int]:
        """How many of a step's results would be lost, and how many repeated."""
        if stage.node.window is not None and stage.node.time.is_per_key:
            return _count_open_keys(stage.node.window, pair)
        rows = (
            row
            for row in pair.differences()
            if row.key != INPUTS_KEY and (row.old is None or row.new is None)
        )
        if not isinstance(window := stage.node.window, SessionWindow):
            in_old = Counter(row.new is None for row in rows)
            return in_old[True], in_old[False]
        positions = self._admin.positions(self._app)
        decode = session_serde(BYTES).decode
        # A session that is open in both with the same start is written once, wherever it ends.
        surplus = Counter[tuple[bytes, int]]()
        for row in rows:
            session = decode(row.key)
            position = positions.get((topic, row.partition))
            now_ms = position.time_of(stage.node.name) - (stage.delay_ms or 0) if position else -1
            if (session.end or 0) + window.wait_ms >= now_ms:
                surplus[session.key, session.start] += 1 if row.new is None else -1
        return (+surplus).total(), (-surplus).total()


def _count_open_keys(window: WindowKind, pair: ChangelogPair) -> tuple[int, int]:
    """How many keys have open windows only in the live version, and only in the next."""
    counts = Counter[tuple[bool, ...]]()
    for row in pair.differences():
        if row_in_changelog(row.key) == KEY_ROWS[:START_BYTES]:
            times = (stored and decode_key_time(stored) for stored in (row.old, row.new))
            counts[tuple(bool(time and has_open_windows(window, time)) for time in times)] += 1
    return counts[True, False], counts[False, True]


def _kind_of(step: Node) -> str:
    if step.window is None:
        return "timers"
    return "keys with open windows" if step.time.is_per_key else "open sessions"
