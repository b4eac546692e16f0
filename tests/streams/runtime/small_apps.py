"""Apps and partitions for the tests of the worker's loop."""

from dataclasses import dataclass

import flowlog as fl

FIRST, SECOND, OTHER = ("in", 0), ("in", 1), ("other", 0)


def counting(**options):
    app = fl.App("app", **options)
    app.topic("in", value=int).count(name="seen")
    return app


def joining(**options):
    app = fl.App("app", **options)

    @app.join(app.topic("in", value=int), app.table("other", value=int), to="out")
    def add(left: int, right: int) -> int:
        return left + right

    return app


def rekeying(topic_count=1, **options):
    app = fl.App("app", **options)
    numbers = app.topic("in", value=int)
    if topic_count == 2:
        numbers = numbers.merge(app.topic("other", value=int))
    numbers.by(str, name="keyed").to_table(name="latest")
    return app


@dataclass
class Add:
    amount: int


@dataclass
class Added:
    amount: int


def summing(name="app", **options):
    """An app with an aggregate, and that aggregate."""
    app = fl.App(name, **options)
    sums = app.aggregate("sums", state=int)

    @sums.command
    def add(total: int, command: Add) -> Added:
        return Added(command.amount)

    @sums.event
    def added(total: int, event: Added) -> int:
        return total + event.amount

    return app, sums
