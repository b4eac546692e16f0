"""The whole app. Name this module to each command, as in `flowlog worker shop.main:app`.

A step exists only once its module is imported, so every such module is listed here.
"""

from __future__ import annotations

from shop.app import app
from shop.loyalty import customers
from shop.orders import orders
from shop.sales import hourly_sales

__all__ = ["app", "customers", "hourly_sales", "orders"]
