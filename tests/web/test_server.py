"""The guard and `/metrics`, through a real port."""

import httpx
import pytest
from prometheus_client import CollectorRegistry, Counter
from starlette.applications import Starlette
from starlette.responses import Response
from starlette.routing import Route

from flowlog.config.sections import HttpSettings
from flowlog.web.gate import any_login
from flowlog.web.metrics import metrics_route
from flowlog.web.server import WebServer
from tests.waiting import stretched


@pytest.fixture(scope="module")
def client():
    registry = CollectorRegistry()
    Counter("orders", "Orders taken.", registry=registry).inc(3)
    change = Route("/change", lambda _: Response(), methods=["GET", "POST"])
    server = WebServer("127.0.0.1:0", access=HttpSettings(allow_hosts="proxy.example,localhost,*"))
    server.start(Starlette(routes=[metrics_route(registry, any_login), change]))
    with httpx.Client(base_url=server.url, trust_env=False, timeout=stretched(60)) as client:
        yield client
    server.stop()


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({}, 200),
        ({"origin": "http://localhost:1", "host": "localhost:1"}, 200),
        ({"origin": "http://localhost:2", "host": "localhost:1"}, 403),
        ({"origin": "https://proxy.example"}, 200),
        ({"origin": "https://other.example"}, 403),
        ({"origin": "null"}, 403),
        ({"origin": "https://any.example", "sec-fetch-site": "same-origin"}, 200),
        ({"sec-fetch-site": "same-site"}, 403),
        ({"sec-fetch-site": "cross-site"}, 403),
    ],
)
def test_only_own_pages_and_other_programs_change_things(client, headers, status):
    assert client.post("/change", headers=headers).status_code == status
    assert client.get("/change", headers=headers).status_code == 200


@pytest.mark.parametrize("encoding", ["gzip", "identity"])
@pytest.mark.parametrize("kind", ["text/plain", "application/openmetrics-text"])
def test_metrics_come_in_the_format_that_was_asked_for(client, kind, encoding):
    headers = {"accept": f"{kind}; version=1.0.0", "accept-encoding": encoding}
    answer = client.get("/metrics", headers=headers)
    assert answer.headers["content-type"].startswith(kind)
    assert answer.headers.get("content-encoding", "identity") == encoding
    assert "orders_total 3.0" in answer.text
