"""Warns of steps that the app lacks because nothing has imported their module.

A worker would read on without them, and they would never get those records.
"""

from __future__ import annotations

from flowlog.streams.control.logs.type_log import published_steps
from flowlog.streams.control.resources.findings import ChangeFinding
from flowlog.streams.control.resources.inventory import Inventory
from flowlog.streams.ports import Admin
from flowlog.streams.topology.topology import Topology, step_names


def unimported_steps(admin: Admin, topology: Topology, live: Inventory) -> list[ChangeFinding]:
    """A warning for each module that seems forgotten. One start without a leftover ends its warning."""
    if not topology.unimported:
        return []
    recorded = published_steps(admin, live.app)
    is_first_start = recorded is None and not live.positions
    removed = set(live.tables if recorded is None else recorded).difference(step_names(topology))
    return [
        ChangeFinding("", module.message, hint=module.hint)
        for module in topology.unimported
        if module.is_missed == "always"
        or (module.is_missed == "at the first start" and is_first_start)
        or removed.intersection(module.names)
    ]
