"""Each store of a task, and each standby that answers queries, has the rows of its changelog."""

from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.stored.changelog import Restoring
from tests.streams.life.model import BrokenRuleError


def check_copies(simulation):
    """At rest. A standby may say that it is behind."""
    for session in simulation.sessions():
        topology = session.topology
        for task in session.tasks.running.values():
            for node in task.sub_topology.stores:
                log = simulation.cluster.log(topology.changelog_of(node), task.partition)
                _compare("a store", task.stores[node.name], node, log)
        for _, node in topology.stores():
            for log in simulation.cluster.topics.get(topology.changelog_of(node), ()):
                store, lag = session.standbys.standby_of(node.name, log.partition) or (None, 0)
                if store is not None and not lag:
                    _compare("a standby", store, node, log)


def _compare(what, store, node, log):
    restored = MemoryStore()
    Restoring(node, restored, -1).apply(log.read()[0])
    found, wanted = (dict(one.scan(b"", None)) for one in (store, restored))
    if found != wanted:
        detail = f"{log.topic}-{log.partition}: {sorted(found.items() ^ wanted.items())[:4]}"
        raise BrokenRuleError(2, f"{what} differs from its changelog", detail)
