"""The FastAPI example: its handlers without a broker, and the whole service with one."""

import asyncio
import json
import runpy
import socket
import threading
from pathlib import Path

import httpx
import pytest
import uvicorn

from tests.waiting import stretched

FOLDER = Path(__file__).parents[2] / "examples" / "live_analytics"
PAGE = "<b>/é</b>\n\ndata: 1"


@pytest.fixture
def service():
    return runpy.run_path(str(FOLDER / "service.py"))


def test_the_handlers_run_without_a_broker(service):
    async def requests():
        transport = httpx.ASGITransport(service["api"])
        async with httpx.AsyncClient(transport=transport, base_url="http://test") as client:
            for user in "ada", "bob":
                await client.post("/views?wait=true", json={"page": PAGE, "user": user})
            assert (await client.post("/views", json={"page": 7})).status_code == 422
            assert (await client.get("/totals", params={"page": PAGE})).json() == 2
            assert "innerHTML" not in (await client.get("/")).raise_for_status().text

    with service["app"].test(partitions=3):
        asyncio.run(requests())


@pytest.mark.thorough
def test_the_page_gets_all_counts_and_then_each_change(
    service, flowlog_broker, monkeypatch, tmp_path
):
    monkeypatch.setenv("FLOWLOG_BOOTSTRAP", flowlog_broker.bootstrap)
    monkeypatch.chdir(tmp_path)
    server = uvicorn.Server(uvicorn.Config(service["api"], log_config=None, ws="none"))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        thread = threading.Thread(target=server.run, args=([listener],), daemon=True)
        thread.start()
        try:
            with httpx.Client(base_url=url, timeout=stretched(60), trust_env=False) as client:
                client.post("/views?wait=true", json={"page": PAGE, "user": "ada"})
                assert client.get("/totals", params={"page": PAGE}).json() == 1
                with client.stream("GET", "/live") as live:
                    events = (json.loads(line[6:]) for line in live.iter_lines() if line)
                    assert next(events) == {"page": PAGE, "count": 1}
                    client.post("/views", json={"page": PAGE, "user": "bob"})
                    assert next(events) == {"page": PAGE, "count": 2}
        finally:
            server.should_exit = True
            thread.join(60)
    assert not thread.is_alive()
