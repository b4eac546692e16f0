"""A small app whose version n multiplies its totals by n, and the commands that switch versions."""

from collections import Counter

import flowlog as fl
from flowlog.streams.control.commands.rebuild.rebuild import Rebuild
from flowlog.streams.control.logs.app_logs import VersionLog
from flowlog.streams.control.resources.letters import AppLetters
from flowlog.testing.workers import Faults, WorkerSimulation
from tests.streams.simulation import commands

START_MS = 1_700_000_100_000


def customer(cents: int) -> str:
    return f"c{cents % 3}"


class Till:
    """Order n is of n cents, at second n. `more` adds steps to a version, given its orders."""

    def __init__(self, seed=0, more=lambda app, orders: None, **options):
        self.options = options
        self.failing = {1: set(), 2: set(), 3: set()}
        self.sold, self.calls, self._more = [], [], more
        faults = Faults(slows_workers=bool(seed))
        self.simulation = WorkerSimulation(
            self.version(1), seed, faults=faults, runs_connectors=True
        )
        self.admin = self.simulation.admin
        self.simulation.start_workers(1)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.simulation.close()

    def version(self, number):
        app = fl.App("till", version=number, partitions=1, on_error=fl.dlq(), **self.options)
        orders = app.topic("orders", value=int)

        @app.stream(orders)
        def checked(cents: int) -> int:
            if cents in self.failing[number]:
                raise ValueError(cents)
            return cents

        @app.stream(checked, to="receipts")
        async def notify(cents: int) -> int:
            self.calls.append(cents)
            return cents

        @app.table(checked)
        def spent(total: int, cents: int) -> int:
            return total + number * cents

        spent.to("spent")
        checked.by(customer, name="who").count(name="visits").to("visits")
        self._more(app, orders)
        return app

    def sell(self, *orders):
        self.order(*orders)
        self.simulation.settle(0.5)

    def order(self, *orders):
        self.sold += orders
        for cents in orders:
            row = customer(cents).encode(), b"%d" % cents, START_MS + 1_000 * cents, None, None
            self.simulation.write("orders", row)

    def plan(self, version, **options):
        return Rebuild(self.admin, self.version(version).topology(), None, print, **options).plan()

    def switch(self, version, *, dies_after=None, **options):
        simulation = self.simulation
        command = commands.rebuild(simulation, self.version(version), **options)
        simulation.finish(simulation.command(command, dies_after=dies_after))
        simulation.settle(0.5)

    def replay(self):
        letters = AppLetters(self.admin, "till", None)
        outcomes = letters.replay([one for one in letters.read() if not one.is_settled], 5)
        self.simulation.settle(0.5)
        return [one.state for one in outcomes]

    @property
    def versions(self):
        return VersionLog(self.admin, "till").refresh()

    def values(self, topic):
        return sorted(int(one.value()) for one in self.simulation.cluster.read(topic))

    def rows(self, topic):
        latest = {one.key(): one.value() for one in self.simulation.cluster.read(topic)}
        return {key: int(value) for key, value in latest.items() if value is not None}

    def check(self, version):
        """The outputs have each order once, and the totals of this version."""
        spent = Counter()
        for cents in self.sold:
            spent[customer(cents).encode()] += version * cents
        assert self.rows("spent") == spent
        assert self.rows("visits") == Counter(customer(cents).encode() for cents in self.sold)
        assert self.values("receipts") == sorted(self.sold)
