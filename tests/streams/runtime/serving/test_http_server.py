"""Where a worker answers."""

from __future__ import annotations

import socket
from contextlib import ExitStack
from typing import Any

import pytest

from flowlog.base.ports import free_port
from flowlog.client.settings import ClientSettings
from flowlog.config.sections import HttpSettings
from flowlog.errors import ConfigError
from flowlog.streams.runtime.serving.http_server import HttpServer
from flowlog.web.server import claimed_address, listen


def test_the_next_free_port_is_taken_only_where_that_was_asked_for() -> None:
    with ExitStack() as stack:
        first = stack.enter_context(listen("127.0.0.1:0"))
        port = first.getsockname()[1]
        with pytest.raises(
            ConfigError, match=f"127.0.0.1:{port}: address already in use"
        ) as refused:
            listen(f"127.0.0.1:{port}")
        assert refused.value.hint == f"--http 127.0.0.1:{port}+ takes the next free port"
        others = [stack.enter_context(listen(f"127.0.0.1:{port}+")) for _ in range(3)]
        ports = [one.getsockname()[1] for one in others]
        assert port < ports[0] < ports[1] < ports[2]


def test_a_port_that_is_bound_and_not_listened_at_is_found_free_by_nobody_else() -> None:
    """Two workers that start together: whoever listens first has it."""
    with socket.socket() as other:
        other.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        other.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{other.getsockname()[1]}"
        with listen(address), pytest.raises(OSError, match="in use"):
            other.listen()


def test_a_claimed_port_is_left_to_the_server_that_names_it_until_the_claim_ends() -> None:
    port = free_port()
    search = f"127.0.0.1:{port}+"
    with claimed_address(search) as address:
        assert address == f"127.0.0.1:{port}"
        with claimed_address(search) as other_address, listen(search) as other_server:
            assert other_address != address
            assert other_server.getsockname()[1] > port
        with listen(address) as own_server:
            assert own_server.getsockname()[1] == port
    with listen(search) as later_server:
        assert later_server.getsockname()[1] == port


def test_the_kernel_keeps_a_port_that_was_claimed_as_port_0() -> None:
    with claimed_address("127.0.0.1:0") as address:
        port = int(address.rpartition(":")[2])
        with socket.socket() as other_program, pytest.raises(OSError, match="in use"):
            other_program.bind(("127.0.0.1", port))
        with listen(address) as own_server:
            assert own_server.getsockname()[1] == port


def test_a_named_port_can_be_claimed_although_another_program_uses_its_number_for_udp() -> None:
    port = free_port()
    with socket.socket(type=socket.SOCK_DGRAM) as other_program:
        other_program.bind(("127.0.0.1", port))
        with claimed_address(f"127.0.0.1:{port}") as address:
            assert address == f"127.0.0.1:{port}"


def test_a_worker_at_all_addresses_tells_one_that_others_reach() -> None:
    nobody: Any = None
    settings = ClientSettings("127.0.0.1:9092", http=HttpSettings(insecure=True))
    server = HttpServer(nobody, nobody, "0.0.0.0:0", settings)
    server.stop()
    host, _, port = server.url.removeprefix("http://").rpartition(":")
    assert (host, port != "0") == ("127.0.0.1", True)


@pytest.mark.parametrize("text", ["6066", "host", "host:", "host:x", "host:70000", "host:+"])
def test_what_is_no_address_is_refused(text: str) -> None:
    with pytest.raises(ConfigError, match="is not HOST:PORT"):
        listen(text)
