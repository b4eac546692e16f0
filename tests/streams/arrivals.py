"""Gives the same records to failing simulated workers: in order, shuffled, or as a backlog."""

import random
from contextlib import closing
from typing import Any, NamedTuple

from flowlog.testing.checking.results import results_of
from flowlog.testing.checking.runs import _TestedApp
from flowlog.testing.workers import WorkerSimulation

WAYS = "in order", "shuffled", "backlog"
BURSTS = 4


class Sent(NamedTuple):
    topic: str
    key: Any
    value: Any
    time_ms: int


def arranged(records, way, seed, grace_ms):
    """A backlog is shuffled too. Each record is less than the grace behind the latest before it."""
    pick = random.Random(seed)
    delay_ms = 0 if way == "in order" else grace_ms
    return sorted(records, key=lambda one: one.time_ms + pick.random() * delay_ms)


def play(app, records, *, is_backlog, partitions, seed):
    """Returns the app's results by topic or table, as pairs of key and value."""
    tested = _TestedApp(app, partitions, None)
    topics = {topic.name: topic for topic in tested.topology().external_topics}
    has_connectors = bool(tested.topology().connectors)
    with closing(WorkerSimulation(tested, seed, runs_connectors=has_connectors)) as simulation:
        if not is_backlog:
            simulation.start_workers(2)
            simulation.settle()
        size = len(records) if is_backlog else len(records) // BURSTS + 1
        for at in range(0, len(records), size):
            for name, key, value, time_ms in records[at : at + size]:
                topic = topics[name]
                encoded = None if value is None else topic.value_serde.encode(value)
                row = topic.key_serde_or_text.encode(key), encoded, time_ms, None, None
                simulation.write(name, row)
            simulation.start_workers(2)
            simulation.fail_next_commit()
            simulation.disturb(1, fault_count=1)
            simulation.settle(1)
        simulation.settle()
        found = {}
        for place, values in results_of(simulation, tested.topology()).items():
            key = None if place.key is None else place.key_serde.decode(place.key)
            rows = [(key, one.decoded) for one in values if one.encoded is not None]
            found.setdefault(place.title, []).extend(rows)
        return found
