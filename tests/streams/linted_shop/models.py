from __future__ import annotations

import datetime as dt
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from typing import NamedTuple, TypedDict
from uuid import UUID

import msgspec
import pydantic

from .parts import Line


@dataclass
class Order:
    customer: str
    at: datetime
    lines: list[Line]


class Spent(msgspec.Struct):
    total: Decimal | None = None


class OldSpent(NamedTuple):
    day: dt.date


class Customer(pydantic.BaseModel):
    id: UUID
    last: Line | None = None


class Position(TypedDict):
    day: dt.date


@dataclass
class Pay:
    amount: Decimal


@dataclass
class Paid:
    amount: Decimal


@dataclass
class OldPaid:
    line: Line
