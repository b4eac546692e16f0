"""The table of each customer's paid orders and loyalty points."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from shop.app import app
from shop.orders import payments

if TYPE_CHECKING:
    from shop.models import Customer, Paid


@dataclass(frozen=True)
class Rewards:
    """The rules of the loyalty programme."""

    cents_per_point: int

    def points_for(self, cents: int) -> int:
        return cents // self.cents_per_point


REWARDS = Rewards(cents_per_point=100)


@app.table(payments, by="customer")
def customers(customer: Customer, payment: Paid) -> Customer:
    customer.orders += 1
    customer.points += REWARDS.points_for(payment.cents)
    return customer
