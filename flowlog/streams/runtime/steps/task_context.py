"""Bundles what all tasks of a worker share, such as the topology, clock and memory budget."""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field

from flowlog.streams.operators.event_sourcing.sealed_events import Keyring
from flowlog.streams.progress.timing import Timing
from flowlog.streams.progress.writer_commits import WriterCommits
from flowlog.streams.runtime.calls.call_pool import CallPool
from flowlog.streams.runtime.restoring.global_tables import GlobalRows
from flowlog.streams.runtime.results.counters import Counters
from flowlog.streams.state.budget import StateMemory
from flowlog.streams.stored.erased_keys import ErasedKeys
from flowlog.streams.topology.topology import Topology

from .heartbeat import StepHeartbeat
from .rewrite import Rewrite


@dataclass(frozen=True, slots=True)
class TaskContext:
    """The things that a worker hands to each of its tasks.

    `wall_clock` gives ms since 1970. The partition counts are updated in place.
    """

    topology: Topology
    partition_counts: Mapping[str, int]
    topic_ids: Mapping[str, str]
    pool: CallPool
    global_rows: GlobalRows
    wall_clock: Callable[[], int]
    memory: StateMemory
    heartbeat: StepHeartbeat
    counters: Counters
    erased: ErasedKeys
    secrets: Callable[[str], Callable[[bytes, int], bytes]]
    """Returns the `Keyring.find` for a topic of secrets."""
    timing: Timing
    commits: Mapping[str, WriterCommits]
    """By repartition topic, and by each other input that the app itself writes."""
    idle_clock_ms: Callable[[float], float] | None = None
    """See `Idleness.clock_ms`."""
    has_transactions: bool = False
    """Without them, a worker that has lost its task could write old rows again over newer ones."""
    loaded_first: Collection[str] = ()
    """The topics of tables that a task reads to their end at each start, and not only at its first."""
    list_paths: Mapping[str, Collection[str]] = field(default_factory=dict)
    """By store; see `StepContext`."""
    is_live: bool = True
    """False while the app's version is being built beside the live one."""
    rewrites: dict[tuple[str, int], Rewrite] = field(default_factory=dict)
    """By store and partition. They outlast a rollback, which makes the tasks anew."""
    joined_newer_rows: set[str] = field(default_factory=set)
    """The steps that joined a row newer than their record; see `NewerRows`."""
    out_of_order: dict[str, str] = field(default_factory=dict)
    """By step, the warning that its records have come out of order; see `OrderWatch`."""

    def keyring(self, aggregate: str, topic: str) -> Keyring:
        """For the decider of an erasable aggregate."""
        keys = self.erased.by_store[aggregate]
        return Keyring(
            lambda key: keys[key].number if key in keys else 0, self.secrets(topic), os.urandom
        )
