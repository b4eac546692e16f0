"""Each account's history gives its stored state: without an index, by an old one and by a new one.

The indexes are on a disk that outlives every operation, also a restore of the cluster.
"""

from collections import defaultdict

import msgspec

from flowlog.streams.queries.event_history import EventHistory
from flowlog.streams.runtime.restoring.event_indexer import EventIndexer
from flowlog.streams.state.memory import MemoryStore
from tests.streams.life import records
from tests.streams.life.model import BrokenRuleError


class HistoryCheck:
    def __init__(self, simulation):
        self._simulation, self._stores = simulation, defaultdict(MemoryStore)
        self._old_index_of = lambda part: None

    def check(self, rows):
        admin, tables = self._simulation.admin, self._simulation.tables
        node, tasks = tables.placed("accounts").node, list(tables._host.running().values())
        indexer = EventIndexer(admin, lambda *name: self._stores[name], lambda: tasks)
        history = EventHistory(node, admin, lambda: admin.partition_counts()[node.events.topic])
        empty = {"version": 0, "state": {"paid": [], "received": []}}
        for index_of in lambda part: None, self._old_index_of, indexer.updated_index_of:
            tables.event_index_of = index_of
            for user in sorted({*records.USERS, *rows}):
                version, state = history.state_at(user.encode(), tables)
                found = {
                    "version": version,
                    "state": msgspec.json.decode(node.state_serde.encode(state)),
                }
                if found != rows.get(user, empty):
                    raise BrokenRuleError(1, "a history differs from its state", (user, found))
        self._old_index_of = indexer.index_of
