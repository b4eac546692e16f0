"""The example against its unreliable service, on loopback."""

import threading

import pytest

from .test_small_examples import load


@pytest.fixture
def service(monkeypatch):
    with load("enrich_orders/risk_service").RiskService(0) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        monkeypatch.setenv("RISK_URL", f"http://127.0.0.1:{server.server_port}")
        yield server
        server.shutdown()
        thread.join()


def test_orders_are_scored_and_each_reminder_is_mailed_once(service):
    shop = load("enrich_orders/enrich")
    with shop.app.test(partitions=2) as t:
        t.send(shop.orders, shop.Order("ada", 200), key="o1")
        t.send(shop.orders, shop.Order("bob", 100), key="o2")
        t.send(shop.orders, shop.Order("eve", -1), key="o3")
        assert {one.key: one.value.risk for one in t.read("scored-orders")} == {
            "o1": 0.2,
            "o2": 0.1,
        }
        assert [one.key for one in t.read_raw("enrich-orders-dlq")] == [b"o3"]
        assert sorted(service.requests.values()) == [1, 3, 3]
        t.send(shop.payments, shop.Payment(50), key="o1")
        t.send(shop.payments, shop.Payment(100), key="o2")
        for _ in range(5):
            t.advance("25h")
    assert list(service.mails.values()) == [{"customer": "ada", "due": 150}] * 3
