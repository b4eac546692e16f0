"""Free loopback ports, for servers whose address must be known before they start.

It also tells whether a port is taken, where `bind` does not.
"""

from __future__ import annotations

import errno
import os
import socket
import sys
from contextlib import suppress
from ipaddress import ip_address
from typing import Any, Final

LOOPBACK: Final = "127.0.0.1"
BINDS_BESIDE_LISTENERS: Final = sys.platform != "linux"
_PROBE_TIMEOUT_S: Final = 0.5


def free_port(preferred: int = 0) -> int:
    """Reserve the preferred port if it is free, else any free one."""
    with suppress(OSError, OverflowError):
        return _reserve(preferred)
    return _reserve(0)


def free_ports(count: int) -> list[int]:
    """Reserve `count` different ports."""
    ports: set[int] = set()
    while len(ports) < count:
        ports.add(free_port())
    return sorted(ports)


def free_range(count: int) -> int:
    """Reserve `count` consecutive ports; return the first."""
    while True:
        first = free_port()
        others = range(first + 1, first + count)
        if all(_is_unreserved(port) and free_port(port) == port for port in others):
            return first


def _is_unreserved(port: int) -> bool:
    """Unlike a server, a socket without SO_REUSEADDR cannot take a port that another process has reserved."""
    with suppress(OSError, OverflowError), socket.socket() as probe:
        probe.bind((LOOPBACK, port))
        return True
    return False


def _reserve(port: int) -> int:
    """Leave a closed connection in TIME_WAIT on the port.

    For about a minute the kernel then picks it neither for an outgoing connection nor for port 0.
    A server that sets SO_REUSEADDR can still listen on it.
    """
    refuse_taken(socket.AF_INET, (LOOPBACK, port))
    with socket.create_server((LOOPBACK, port)) as listener:
        port = int(listener.getsockname()[1])
        with socket.create_connection((LOOPBACK, port)):
            listener.accept()[0].close()  # The side that closes first goes into TIME_WAIT.
    return port


def refuse_taken(family: int, address: tuple[Any, ...]) -> None:
    """Raise EADDRINUSE if a server accepts connections at an address. Call it before `bind`.

    With SO_REUSEADDR, macOS and the BSDs refuse only a second socket with the very same address. So a
    server on 127.0.0.1 would take the local clients of one that listens on all addresses. Without
    that option, the connections in TIME_WAIT would prevent a restart.
    """
    host, port, *rest = address
    if not (BINDS_BESIDE_LISTENERS and port):
        return
    if host in ("", "0.0.0.0", "::"):
        host = "::1" if family == socket.AF_INET6 else LOOPBACK
    with socket.socket(family) as probe:
        probe.settimeout(_PROBE_TIMEOUT_S)
        if probe.connect_ex((host, port, *rest)) == 0:
            raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))


def is_loopback(host: str) -> bool:
    """Whether only this machine reaches the address, or the name `localhost`."""
    try:
        address = ip_address(host)
    except ValueError:
        return host == "localhost"
    return (getattr(address, "ipv4_mapped", None) or address).is_loopback
