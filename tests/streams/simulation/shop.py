"""An app with sources, sinks and a step that fails, on simulated workers; and what it must give."""

from collections import Counter
from contextlib import contextmanager

import flowlog as fl
from flowlog.streams.connectors.protocols import Chunk, SinkInfo, SourceInfo
from flowlog.streams.control.resources.letters import AppLetters
from flowlog.streams.topology.graph.names import types_topic
from flowlog.testing.workers import WorkerSimulation

USERS = "ada", "bob", "cy"


class Origin:
    """A source of the pairs in `rows`, which a test may extend."""

    def __init__(self, shop, rows, **info):
        self.info = SourceInfo(description="rows", key=str, value=int, **info)
        self.rows, self._shop = rows, shop

    def read(self, run):
        at = run.positions.get("at", 0)
        while True:
            rows = self.rows[at : at + 2]
            if not rows:
                yield Chunk()
                continue
            self._shop.simulation.use_outside()
            at += len(rows)
            is_whole = self.info.has_snapshot and at == len(self.rows)
            positions = {"at": at, **({"snapshot": True} if is_whole else {})}
            yield Chunk([fl.rec(value, key=key) for key, value in rows], positions)


class Target:
    """A sink that stores rows and offsets together."""

    info = SinkInfo(kind="list", description="rows", batch_records=3)

    def __init__(self, shop):
        self.rows, self._offsets, self._shop = [], {}, shop

    @contextmanager
    def open(self, run):
        yield self

    def stored_offsets(self):
        return dict(self._offsets)

    def write(self, batch):
        self._shop.simulation.use_outside()
        if self._offsets.get(batch.partition) != batch.stored_offset:
            raise RuntimeError("another worker has written")
        self.rows += [(row.key, row.value) for row in batch.rows]
        self._offsets[batch.partition] = batch.next_offset
        self._shop.simulation.use_outside()


class Shop:
    """Order n is of n cents. `failing` has the orders on which each version fails, as of now."""

    def __init__(self, seed, *, on_error=None, failing=()):
        self.failing = {1: set(failing), 2: set(failing), 3: set(failing)}
        self.orders = Origin(self, [])
        self.rates = Origin(self, [(user, 1) for user in USERS], has_snapshot=True)
        self.ledger, self.totals = Target(self), Target(self)
        self._on_error = on_error or fl.dlq()
        self.app = self.version(1)
        self.simulation = WorkerSimulation(self.app, seed, runs_connectors=True)
        self.simulation.cluster.trims = True

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.simulation.close()

    def version(self, number):
        app = fl.App("shop", version=number, partitions=2, on_error=self._on_error)
        orders, rates = app.source("orders", self.orders), app.source("rates", self.rates)

        @app.join(orders, app.table(rates))
        def rated(cents: int, rate: int) -> int:
            return cents * rate

        @app.stream(rated)
        def checked(cents: int) -> int:
            if cents in self.failing[number]:
                raise ValueError(f"order {cents}")
            return cents

        @app.table(checked, by=parity)
        def totals(total: int, cents: int) -> int:
            return total + cents

        checked.to(self.ledger, name="ledger")
        totals.to(self.totals, name="report")
        return app

    def sell(self, count, *, within_s=0):
        def add():
            cents = len(self.orders.rows) + 1
            self.orders.rows.append((USERS[cents % len(USERS)], cents))

        for _ in range(count):
            self.simulation.plan(self.simulation.random.uniform(0, within_s), add)

    def settle(self, workers=1):
        self.simulation.start_workers(workers)
        self.simulation.settle()

    def run(self, command, **options):
        return self.simulation.finish(self.simulation.command(command, **options))

    @property
    def letters(self):
        return AppLetters(self.simulation.admin, "shop", None)

    def open_letters(self, app):
        return [one for one in self.letters.read() if one.app == app and not one.is_settled]

    def own_topics(self):
        """The versions that have any. All versions share the topic of the types."""
        topics = set(self.simulation.cluster.topics) - {types_topic("shop")}
        names = (one for one in topics if one.endswith(("log", "tion")))
        return {name.partition("-")[0] for name in names}

    def check_totals(self, app, *, without=()):
        """The table equals the batch answer, which it returns."""
        expected = Counter()
        for _, cents in self.orders.rows:
            expected[parity(cents)] += 0 if cents in without else cents
        rows = self.simulation.cluster.read(f"{app}-totals-changelog")
        found = {x.key().decode(): int(x.value()) for x in rows if x.key() in (b"odd", b"even")}
        assert found == +expected, "\n".join(self.simulation.events)
        return found

    def check_ledger(self, *, without=()):
        expected = [row for row in self.orders.rows if row[1] not in without]
        assert sorted(self.ledger.rows) == sorted(expected), "\n".join(self.simulation.events)


def parity(cents: int) -> str:
    return "odd" if cents % 2 else "even"
