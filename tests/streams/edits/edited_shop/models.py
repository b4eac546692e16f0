from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from functools import cached_property
from typing import Annotated, ClassVar, NamedTuple

import msgspec
from pydantic import AfterValidator, BaseModel, field_validator

import flowlog as fl

from .settings import VAT


class Tier(Enum):
    PLAIN = 2

    @property
    def points(self):
        return self.value * 3


class Priced:
    EXTRA = len("x")

    def net(self):
        return self.cents + self.EXTRA + 1

    def __hash__(self):
        return self.cents % 1000 + 1  # any order


@dataclass(eq=False)
class Order(Priced):
    customer: str
    cents: int
    quantity: int = 2  # any order
    ROUNDING: ClassVar[int] = 3
    LABEL = 4  # unrelated

    def __post_init__(self):
        self.cents += 1  # any order

    def net(self):
        return super().net() * self.quantity + 2

    @property
    def gross(self):
        return self.net() * VAT + self.ROUNDING + self.__extra() + 1

    def __extra(self):
        return 5

    @cached_property
    def weight(self):
        return self.quantity * 7

    @staticmethod
    def bonus():
        return 6

    @classmethod
    def free(cls):
        return cls("nobody", 8)

    def label(self):
        return self.customer * 2  # unrelated


def _rounded(stars):
    return stars + 2


class Review(BaseModel):
    stars: Annotated[int, AfterValidator(_rounded)]
    votes: int

    @field_validator("votes")
    @classmethod
    def _at_least(cls, votes):
        return max(votes, 10)


class Totals(msgspec.Struct):
    cents: int = 1

    def plus(self, order):
        return Totals(self.cents + order.gross + 2)

    def shown(self):
        return self.cents / 100  # unrelated


class Account(NamedTuple):
    balance: int = 5


@dataclass
class Pay:
    amount: int


@dataclass
class Paid:
    amount: int

    def with_interest(self):
        return self.amount * 2


@dataclass
class PaidInEuros:
    euros: int


NUMBER = fl.serde(int, encode=lambda number: b"%d" % number, decode=lambda text: int(text) * 2)
