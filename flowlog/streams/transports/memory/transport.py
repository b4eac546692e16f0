"""Opens a worker's clients on the in-memory cluster of `app.test()` and the simulations."""

from __future__ import annotations

import threading

from flowlog.client.settings import ClientSettings
from flowlog.streams.ports import GroupTerms, Output, Work

from .admin import MemoryAdmin
from .cluster import MemoryCluster
from .machine import Machine, SteppedWork
from .output import MemoryOutput
from .readers import MemoryInput


class MemoryTransport:
    """The factory for a worker's clients on the in-memory cluster.

    Each start of a worker's process gets a new one.
    """

    def __init__(self, cluster: MemoryCluster, settings: ClientSettings | None = None) -> None:
        self.settings = settings or ClientSettings()
        self.clock = cluster.clock
        self.machine = Machine(cluster.clock)
        self._cluster = cluster

    def start(self, name: str, work: Work) -> SteppedWork:
        return self.machine.start(work)

    def open_admin(self, *, is_quick: bool = False) -> MemoryAdmin:
        return MemoryAdmin(self._cluster, self.machine, self.settings)

    def open_output(
        self, app: str, *, is_transactional: bool, stop: threading.Event, fixed_id: str = ""
    ) -> Output:
        name = (fixed_id or self._cluster.new_id("producer")) if is_transactional else ""
        return MemoryOutput(self._cluster, self.machine, name, app if is_transactional else "")

    def open_input(self, terms: GroupTerms, stop: threading.Event) -> MemoryInput:
        if terms.connector_id:
            self._cluster.group(terms.group).use_classic_protocol()
        return MemoryInput(self._cluster, self.machine, self.settings, terms, stop)
