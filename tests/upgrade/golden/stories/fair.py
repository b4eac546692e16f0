"""All kinds of window, aggregate, join and state that the other stories lack: `stored/fair.py`."""

import json

from tests.upgrade.golden.story import START_MS, ManySteps
from tests.upgrade.releases import RELEASES, SECOND, SIXTH, THIRD

STREAMS = "fair-guests", "fair-tickets", "fair-gates", "fair-crowds", "fair-riders"
TABLES = "fair-fares", "fair-stalls", "fair-rides"
BY_PARITY = "fair-crowd-repartition"
FIRST_START_S = 40
DAY_S = 86_400


class Fair(ManySteps):
    """Input is sent only while no worker runs, so that the order of its topics is definite."""

    name, oldest = "fair", SECOND
    prefix = "fair-out-"

    def __init__(self, site):
        super().__init__(site, FAIR_RELEASE=str(RELEASES.index(site.archive.first) + 1))
        self.inputs = [*STREAMS, *TABLES]
        if not self.archive.is_since(SIXTH):
            self.inputs = [name for name in self.inputs if "ride" not in name]

    def begin(self):
        self.client.create([*STREAMS, *TABLES, *self.outputs, "fair-leap-days"])
        whole = {"cleanup.policy": "compact", "min.compaction.lag.ms": str(2**62)}
        self.client.create(["fair-prizes"], 1, whole)
        self.send([("fair-prizes", "odd", "7", START_MS - 1000)])
        self.visit(0, 3, 9, 14, 22, 31, 36)
        with self.worker() as running:
            self.wait_until_read(running, self.inputs)
            running.stop()

    def interrupt(self):
        self.visit(42, 44, 55)
        has_partial_aggregates = self.archive.is_since(SIXTH)
        if has_partial_aggregates:
            self.send(("fair-crowds", "all", str(n), START_MS + 56_000) for n in range(200))
        with self.worker(held=[BY_PARITY] if has_partial_aggregates else None) as running:
            self.wait_until_read(running, self.inputs)
            running.stop()
        if has_partial_aggregates:
            assert any(not one.value() for one in self.client.unread("fair", [BY_PARITY]))
            assert any("zip" in commit for _, commit in self.client.commits("fair"))
        self.visit(57)

    def prepare(self):
        self.visit(59, 64, 95, DAY_S, 2 * DAY_S)

    def visit(self, *seconds):
        self.send(
            record
            for second in seconds
            for record in records_at(second)
            if record[0] in self.inputs
        )

    def check_stopped(self):
        super().check_stopped()
        if self.archive.is_since(THIRD):
            ticks = [json.loads(one.value()) for one in self.client.read("fair-leap-days")]
            assert len(ticks) == len(set(ticks))


def records_at(second):
    """Each has a time of its own. A key has gaps, a row is deleted at times, and some tickets get no match."""
    time_ms = START_MS + 1000 * second
    for place, key in enumerate("abc"):
        number = 1 + (7 * second + 5 * place) % 23
        for topic in *TABLES, *STREAMS:
            time_ms += 1
            if topic in TABLES:
                yield topic, key, str(number + len(topic)) if number % 5 else None, time_ms
            elif topic == "fair-riders" and second < FIRST_START_S:
                continue  # At its first start, an app reads its tables to their ends first.
            elif (number + len(topic)) % 4:
                yield topic, key, str(number), time_ms
