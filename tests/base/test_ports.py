import asyncio
import errno
import socket
import sys

import pytest

from flowlog.base import ports
from flowlog.base.ports import LOOPBACK, free_port, free_ports
from flowlog.broker.listener import Listener
from flowlog.errors import ConfigError
from flowlog.web.server import claimed_address


def test_a_preferred_port_is_used_unless_a_server_listens_on_it() -> None:
    port = free_port()
    assert free_port(port) == port
    with socket.create_server((LOOPBACK, port)):
        assert free_port(port) != port


@pytest.mark.skipif(sys.platform != "linux", reason="how the kernel picks ports")
def test_the_kernel_gives_a_reserved_port_to_nobody_else() -> None:
    reserved = set(free_ports(50))
    for _ in range(3000):
        with socket.create_server((LOOPBACK, 0)) as other:
            assert other.getsockname()[1] not in reserved


class BsdSocket(socket.socket):
    """With SO_REUSEADDR it binds beside a listener, as it does on macOS beside one on all addresses."""

    def setsockopt(self, level, option, value):
        super().setsockopt(level, option, value)
        if (level, option) == (socket.SOL_SOCKET, socket.SO_REUSEADDR):
            super().setsockopt(level, socket.SO_REUSEPORT, value)


@pytest.fixture
def kafka(monkeypatch):
    """Another program's listener, on a system that binds as macOS does."""
    monkeypatch.setattr(socket, "socket", BsdSocket)
    monkeypatch.setattr(ports, "BINDS_BESIDE_LISTENERS", True)
    with socket.create_server((LOOPBACK, 0)) as listener:
        port = listener.getsockname()[1]
        socket.create_server((LOOPBACK, port)).close()  # The kernel has no objection.
        yield listener, port


def open_as_broker(port):
    async def open_and_close():
        listener = Listener(None, None, connections_max=1, is_for_nodes=False, throttle_ms=None)
        await listener.open(LOOPBACK, port)
        listener.close()

    asyncio.run(open_and_close())


def test_on_macos_the_port_of_another_server_counts_as_taken(kafka):
    _, port = kafka
    assert free_port(port) != port
    with pytest.raises(OSError, match="in use") as refused:
        open_as_broker(port)
    assert refused.value.errno == errno.EADDRINUSE
    with pytest.raises(ConfigError, match="in use"), claimed_address(f"{LOOPBACK}:{port}"):
        pass


def test_on_macos_a_port_is_free_right_after_a_stop_and_when_it_is_reserved(kafka):
    listener, port = kafka
    with socket.create_connection((LOOPBACK, port)):
        listener.accept()[0].close()  # The server's side goes into TIME_WAIT.
    listener.close()
    open_as_broker(port)
    assert free_port(port) == port
    open_as_broker(port)
    with claimed_address(f"{LOOPBACK}:{port}") as address:
        assert address == f"{LOOPBACK}:{port}"
