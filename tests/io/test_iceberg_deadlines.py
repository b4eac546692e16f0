"""The Iceberg sink's waits for a catalog that is silent."""

import socket
import threading
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from flowlog.base.background import in_background
from flowlog.io.iceberg_sink import deadlines
from flowlog.io.iceberg_sink.catalog import Connection
from tests.servers.firewall import own_network, shorten_keepalives
from tests.servers.postgres import PostgresServer
from tests.waiting import stretched

pytestmark = pytest.mark.thorough


class EmptyCatalog(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        status, body = 200, b'{"defaults": {}, "overrides": {}}'
        if "/tables/" in self.path:
            status, body = 404, b'{"error": {"message": "none", "type": "NoTable", "code": 404}}'
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


def expect_retry(work, text):
    """The work runs in a thread, so that a wait without a deadline fails the test."""
    with pytest.raises(ConnectionError, match=f"catalog lake: .*{text}"):
        in_background(work, "test").result(stretched(20))


def find(connection):
    with connection.mapped_errors():
        return connection.find("shop.rows")


@pytest.mark.parametrize("login", ["none", "credential", "auth"])
def test_a_rest_catalog_or_its_login_that_never_answers_is_retried(monkeypatch, login):
    monkeypatch.setattr(deadlines, "ANSWER_TIMEOUT_S", 0.2)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        port = silent.getsockname()[1]
        url = f"http://127.0.0.1:{port}"
        oauth2 = {"client_id": "app", "client_secret": "hidden", "token_url": url}
        more, text = {
            "none": ({}, f"port={port}"),
            "credential": ({"credential": "app:hidden", "oauth2-server-uri": url}, f"port={port}"),
            "auth": ({"type": "REST", "auth": {"type": "oauth2", "oauth2": oauth2}}, "no token"),
        }[login]
        expect_retry(lambda: Connection("lake", {"uri": url, **more}), text)


def test_a_rest_catalog_whose_host_goes_silent_is_noticed_before_the_timeout(monkeypatch):
    shorten_keepalives(monkeypatch)
    with own_network() as firewall, ThreadingHTTPServer(("127.0.0.1", 0), EmptyCatalog) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        properties = {"uri": f"http://127.0.0.1:{server.server_port}"}
        try:
            check_silence(firewall, server.server_port, properties, f"{server.server_port}")
        finally:
            server.shutdown()


@pytest.mark.servers
def test_a_catalog_in_postgres_whose_host_goes_silent_is_noticed(monkeypatch, tmp_path):
    shorten_keepalives(monkeypatch)
    with own_network() as firewall, PostgresServer() as server:
        uri = server.url.replace("postgresql:", "postgresql+psycopg:")
        check_silence(firewall, server.port, {"uri": uri, "warehouse": tmp_path.as_uri()}, "timed")


def check_silence(firewall, port, properties, text):
    with closing(Connection("lake", properties)) as connection:
        assert find(connection) is None
        firewall.forget(port)
        expect_retry(lambda: find(connection), text)
    with closing(Connection("lake", properties)) as connection:
        assert find(connection) is None


@pytest.mark.parametrize(
    ("uri", "added"),
    [
        ("sqlite:///catalog.db", ""),
        ("mysql+pymysql://user:a?b@host/lake", "?read_timeout=60&write_timeout=60"),
        ("mysql+pymysql://host/lake?read_timeout=5", "&write_timeout=60"),
    ],
)
def test_a_catalogs_uri_keeps_its_own_timeouts(uri, added):
    assert deadlines.with_timeouts(uri) == uri + added
