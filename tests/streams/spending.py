"""An app whose state has had three types. Each migration changes the unit, so a second run would show."""

from dataclasses import astuple, dataclass

import flowlog as fl


@dataclass
class Euros:
    euros: int = 0


@dataclass
class Cents:
    cents: int = 0


@dataclass
class Mills:
    mills: int = 0


PER_EURO = {Euros: 1, Cents: 100, Mills: 1_000}


def to_cents(old: Euros) -> Cents:
    return Cents(old.euros * 100)


def to_mills(old: Cents) -> Mills:
    return Mills(old.cents * 10)


def amount(state) -> int:
    return astuple(state)[0]


def spending(kind, *migrations, processing="exactly_once", prefix="", **options):
    app = fl.App(prefix + "shop", partitions=2, processing=processing)

    @app.table(app.topic(prefix + "orders", key=str, value=int), **options)
    def spent(state: kind, euros: int) -> kind:
        return kind(amount(state) + euros * PER_EURO.get(kind, 1))

    if "window" in options:
        spent.merge(lambda one, other: kind(amount(one) + amount(other)))
    for migration in migrations:
        spent.migrate(migration)
    return app, spent
