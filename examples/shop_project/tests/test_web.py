from __future__ import annotations

from typing import TYPE_CHECKING

import django
import flowlog as fl
import pytest
from django.test import Client

from shop.web import connection

if TYPE_CHECKING:
    from collections.abc import Iterator

TEA = {"customer": "ada", "product": "tea", "cents": 1200}


@pytest.fixture
def web(driver: fl.TestDriver, monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    """Django's test client. Within `app.test()`, the views connect to the topics in memory."""
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "shop.web.settings")
    django.setup()
    yield Client(headers={"Host": "localhost"})
    connection.disconnect()


def post(web: Client, url: str, body: object, key: str) -> int:
    return web.post(url, body, "application/json", headers={"Idempotency-Key": key}).status_code


def test_a_repeated_payment_counts_once(web: Client) -> None:
    assert post(web, "/orders/1/place", TEA, key="a") == 200
    assert post(web, "/orders/1/pay", {}, key="b") == 200
    assert post(web, "/orders/1/pay", {}, key="b") == 200
    assert web.get("/orders/1").json() == {**TEA, "status": "paid"}
    assert web.get("/customers/ada").json() == {"orders": 1, "points": 12}
    assert [hour["cents"] for hour in web.get("/products/tea/sales").json()["hours"]] == [1200]


def test_mistakes_of_the_caller_have_their_statuses(web: Client) -> None:
    assert post(web, "/orders/1/place", TEA, key="") == 400
    assert post(web, "/orders/1/place", {**TEA, "cents": "many"}, key="a") == 400
    assert post(web, "/orders/1/pay", {}, key="b") == 409
    assert web.get("/orders/1").status_code == 404
    assert web.get("/customers/ada").status_code == 404


def test_a_command_without_an_outcome_may_be_sent_again(
    web: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    def time_out(*args: object, **options: object) -> None:
        raise fl.OutcomeUnknown("no worker runs")

    monkeypatch.setattr(fl.Client, "execute", time_out)
    assert post(web, "/orders/1/place", TEA, key="a") == 503
