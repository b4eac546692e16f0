"""The systems around the shop: the origin of its source, the targets of its sinks, and a service."""

from contextlib import nullcontext

import flowlog as fl
from flowlog.streams.connectors.protocols import Chunk, SinkInfo, SourceInfo
from tests.streams.life.program import SINKS
from tests.streams.life.records import ARCHIVED, Order, time_of, user_of


class Outside:
    """`calls`: the orders for which the service was called. At `use`, a fault may strike a worker."""

    def __init__(self, use):
        self.origin, self.calls = OrderFeed(use), []
        self.archive = OrderFeed(use, ARCHIVED)
        self.targets = {sink: Database(use) for sink in SINKS}


class OrderFeed:
    """It ends after `numbers`, if those are given."""

    info = SourceInfo(description="orders", key=str, value=Order)

    def __init__(self, use, numbers=()):
        self.numbers, self._use, self._ends = list(numbers), use, bool(numbers)

    def read(self, run):
        at = run.positions.get("at", 0)
        while not self._ends or at < len(self.numbers):
            if numbers := self.numbers[at : at + 3]:
                self._use()
                at += len(numbers)
            orders = [fl.rec(Order(n), key=user_of(n), timestamp=time_of(n)) for n in numbers]
            yield Chunk(orders, {"at": at} if numbers else {})


class Database:
    """Like the SQL sink, it stores rows and offsets together, and the offsets under the run's id."""

    info = SinkInfo(kind="list", description="rows", batch_records=5)

    def __init__(self, use):
        self.rows, self.offsets, self.checksums, self.use = [], {}, {}, use

    def open(self, run):
        return nullcontext(DatabaseWriter(self, run))

    def dump(self):
        return list(self.rows), dict(self.offsets), dict(self.checksums)

    def restore(self, dump):
        self.rows, self.offsets, self.checksums = (one.copy() for one in dump)


class DatabaseWriter:
    def __init__(self, database, run):
        self._database, self._run = database, run

    def stored_offsets(self):
        return self._own(self._database.offsets)

    def stored_checksums(self):
        return self._own(self._database.checksums)

    def _own(self, stored):
        return {n: value for (id, n), value in stored.items() if id == self._run.id}

    def may_start_over(self):
        return True

    def start_over(self, offsets):
        self._database.restore(([], {(self._run.id, n): at for n, at in offsets.items()}, {}))

    def write(self, batch):
        database, place = self._database, (self._run.id, batch.partition)
        use = (lambda: None) if self._run.is_resync else database.use
        use()
        if database.offsets.get(place) != batch.stored_offset:
            raise RuntimeError("another worker has written")
        for key, value, *_ in batch.rows:
            database.rows.append(
                ((key.key, key.start) if isinstance(key, fl.Windowed) else key, value)
            )
        database.offsets[place] = batch.next_offset
        database.checksums[place] = batch.checksum
        use()
