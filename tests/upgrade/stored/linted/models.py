from dataclasses import dataclass
from typing import NewType

Customer = NewType("Customer", str)


@dataclass
class Order:
    customer: str
    cents: int
