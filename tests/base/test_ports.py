import socket
import sys

import pytest

from flowlog.base.ports import LOOPBACK, free_port, free_ports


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
