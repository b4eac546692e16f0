"""The classes that the app stores and sends. Give each field that you add later a default."""

from __future__ import annotations

from dataclasses import dataclass

# Commands ask for a change, and may be rejected.


@dataclass(frozen=True)
class Place:
    customer: str
    product: str
    cents: int


@dataclass(frozen=True)
class Pay:
    pass


Command = Place | Pay

# Events say what has happened, and are kept for ever.


@dataclass(frozen=True)
class Placed:
    customer: str
    product: str
    cents: int


@dataclass(frozen=True)
class Paid:
    customer: str
    product: str
    cents: int


Event = Placed | Paid

# States are computed from the events. A new key starts with the defaults.


@dataclass(frozen=True)
class Order:
    status: str = "new"
    customer: str = ""
    product: str = ""
    cents: int = 0


@dataclass
class Customer:
    orders: int = 0
    points: int = 0
