"""The commands that serve the console. The browser tests use a worker's port."""

import signal
import subprocess
import sys
from unittest.mock import Mock

import httpx
import pytest

from flowlog.base.ports import free_port
from flowlog.cli.main import main
from flowlog.client.settings import ClientSettings
from flowlog.console.mount import MODE_VARIABLE
from flowlog.running.workers import open_console
from flowlog.streams.runtime.serving.http_server import HttpServer
from flowlog.testing.broker_process import BrokerProcess
from tests.console.api import Api, events
from tests.process import Process
from tests.waiting import stretched

pytestmark = pytest.mark.e2e


def client(url):
    return httpx.Client(base_url=url, trust_env=False, timeout=stretched(60))


@pytest.mark.parametrize(("mode", "status"), [("", 200), ("off", 404)])
def test_a_worker_serves_the_console_unless_it_is_off(monkeypatch, mode, status):
    monkeypatch.setenv(MODE_VARIABLE, mode)
    worker = Mock(is_stuck=lambda: False, connectors=Mock(endpoints=()))
    server = HttpServer(
        worker, Mock(), "127.0.0.1:0", ClientSettings(f"127.0.0.1:{free_port()}"), open_console
    )
    try:
        with client(f"http://{server.start()}") as http:
            assert http.get("/").status_code == status
            assert http.get("/healthz").json() == {"status": "ok"}
            assert http.get("/v1/nothing").status_code == 404
            assert http.get("/v1/partitions").status_code == 405
    finally:
        server.stop()


def test_the_command_fails_at_once_without_a_cluster(capsys):
    assert main(["console", "-b", f"127.0.0.1:{free_port()}", "--http", "127.0.0.1:0"]) == 3
    assert "CANNOT_CONNECT" in capsys.readouterr().err


@pytest.mark.thorough
def test_the_command_prints_its_address_and_ends_cleanly_with_a_feed_open(cluster, flowlog_topic):
    command = [sys.executable, "-m", "flowlog", "console", "--http", "127.0.0.1:0", "--read-only"]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with Process([*command, "-b", cluster.settings.bootstrap], **pipes) as process:
        try:
            with client(process.stdout.readline().removeprefix("console at ").strip()) as http:
                assert Api(http).get("status")["allows_changes"] is False
                with http.stream("GET", f"/api/v1/records/tail?topic={flowlog_topic()}") as feed:
                    news = events(feed)
                    next(news)
                    process.send_signal(signal.SIGTERM)
                    assert list(news) == []
            assert (process.wait(60), process.stderr.read()) == (0, "")
        finally:
            process.kill()


@pytest.mark.thorough
def test_a_broker_serves_the_console_beside_its_metrics(tmp_path):
    address = f"127.0.0.1:{free_port()}"
    with (
        BrokerProcess(tmp_path, arguments=["--http", address, "--console", "read-only"]) as broker,
        client(f"http://{address}") as http,
    ):
        status = Api(http).get_when(lambda status: status["is_connected"], "status")
        assert (status["bootstrap"], status["allows_changes"]) == (broker.bootstrap, False)
        assert "<title>flowlog</title>" in http.get("/").text
        assert "flowlog_broker_ready" in http.get("/metrics").text
