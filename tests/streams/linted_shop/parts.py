from __future__ import annotations

from dataclasses import dataclass
from decimal import Decimal


@dataclass
class Line:
    item: str
    price: Decimal


class Prices:
    tax = 2
