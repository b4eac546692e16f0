"""Kept connections, to a server that answers with its client's port."""

import socket
import sys
from contextlib import ExitStack, contextmanager

import pytest
from starlette.responses import Response

from flowlog.config.sections import HttpSettings
from flowlog.web import kept_connections
from flowlog.web.client import open_request
from flowlog.web.kept_connections import KEPT_CONNECTIONS
from flowlog.web.server import WebServer
from tests.process import Process
from tests.servers.firewall import own_network, shorten_keepalives
from tests.waiting import stretched, wait_until


async def tell_port(scope, receive, send):
    await Response(str(scope["client"][1]))(scope, receive, send)


@contextmanager
def serving(port=0):
    server = WebServer(f"127.0.0.1:{port}", access=HttpSettings())
    server.start(tell_port)
    try:
        yield server
    finally:
        server.stop()


def request(url, timeout_s=60):
    timeout_s = stretched(timeout_s)
    return open_request(HttpSettings(), url, "GET", "/", timeout_s=timeout_s, keeps_connection=True)


def own_port(url):
    with request(url) as response:
        return int(response.read())


def test_requests_share_a_connection_without_delays_until_the_server_restarts():
    with serving() as server:
        wait_until(lambda: own_port(server.url) == own_port(server.url), what="a kept connection")
        for connection in list(server._server.server_state.connections):
            accepted = connection.transport.get_extra_info("socket")
            assert accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
    with serving(server.port):
        assert own_port(server.url)


def test_an_unread_answer_does_not_reach_the_next_request():
    with serving() as server:
        first = own_port(server.url)
        with request(server.url):
            pass
        assert own_port(server.url) != first


@pytest.mark.parametrize("closer", ["client", "server"])
def test_an_idle_connection_leaves_no_socket_and_no_thread(monkeypatch, closer):
    monkeypatch.setattr(kept_connections, "IDLE_S", 0 if closer == "client" else 10_000)
    KEPT_CONNECTIONS.close_idle()
    with serving() as server:
        server._server.config.timeout_keep_alive = 0 if closer == "server" else 10_000
        own_port(server.url)
        wait_until(lambda: not KEPT_CONNECTIONS._is_sweeping, what="the end of the thread")
        assert not KEPT_CONNECTIONS._idle
        assert own_port(server.url)


@pytest.mark.thorough
def test_a_firewall_that_forgets_all_connections_costs_one_timeout(monkeypatch):
    monkeypatch.setattr(kept_connections, "IDLE_S", 10_000)
    with own_network() as firewall, serving() as server:
        server._server.config.timeout_keep_alive = 10_000
        with ExitStack() as stack:
            ports = {int(stack.enter_context(request(server.url)).read()) for _ in range(3)}
        firewall.forget(server.port)
        with pytest.raises(TimeoutError), request(server.url, timeout_s=0.2):
            pass
        with request(server.url, timeout_s=10) as response:
            assert int(response.read()) not in ports
        KEPT_CONNECTIONS.close_idle()


@pytest.mark.thorough
def test_the_server_closes_the_connection_of_a_client_that_vanishes_within_a_request(monkeypatch):
    shorten_keepalives(monkeypatch)
    with (
        own_network() as firewall,
        serving() as server,
        socket.create_connection(("127.0.0.1", server.port)) as client,
    ):
        client.sendall(b"POST / HT")
        connections = server._server.server_state.connections
        wait_until(lambda: connections, what="accepted")
        firewall.forget(server.port)
        wait_until(lambda: not connections, what="closed", deadline_s=20)


FORKING = """
import os, sys
from flowlog.config.sections import HttpSettings
from flowlog.web.client import open_request

def own_port():
    request = HttpSettings(), sys.argv[1], "GET", "/"
    with open_request(*request, timeout_s=60, keeps_connection=True) as response:
        return response.read()

parents = own_port()
if not os.fork():
    os._exit(own_port() == parents)
assert os.wait()[1] == 0
assert own_port()
"""


def test_a_forked_child_opens_its_own_connection():
    with serving() as server, Process([sys.executable, "-c", FORKING, server.url]) as program:
        assert program.wait(stretched(60)) == 0
