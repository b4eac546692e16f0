from __future__ import annotations

import flowlog as fl
import pytest

from shop.main import customers, hourly_sales, orders
from shop.models import Customer, Pay, Place


def buy(driver: fl.TestDriver, order_id: str, cents: int) -> None:
    driver.execute(orders, order_id, Place("ada", "tea", cents))
    driver.execute(orders, order_id, Pay())


def test_only_paid_orders_earn_points(driver: fl.TestDriver) -> None:
    buy(driver, "1", 1200)
    driver.execute(orders, "2", Place("ada", "tea", 500))
    assert driver.table(customers)["ada"] == Customer(orders=1, points=12)


def test_an_order_is_paid_once(driver: fl.TestDriver) -> None:
    buy(driver, "1", 1200)
    with pytest.raises(fl.Reject, match="the order is paid"):
        driver.execute(orders, "1", Pay())


def test_sales_are_summed_by_the_hour(driver: fl.TestDriver) -> None:
    buy(driver, "1", 100)
    buy(driver, "2", 200)
    driver.advance("1h")
    buy(driver, "3", 400)
    assert [window.value for window in driver.windows(hourly_sales, "tea")] == [300, 400]
