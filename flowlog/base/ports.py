"""Free loopback ports, for servers whose address must be known before they start."""

from __future__ import annotations

import socket
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

LOOPBACK: Final = "127.0.0.1"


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
    with socket.create_server((LOOPBACK, port)) as listener:
        port = int(listener.getsockname()[1])
        with socket.create_connection((LOOPBACK, port)):
            listener.accept()[0].close()  # The side that closes first goes into TIME_WAIT.
    return port


def is_loopback(host: str) -> bool:
    """Whether only this machine reaches the address, or the name `localhost`."""
    try:
        address = ip_address(host)
    except ValueError:
        return host == "localhost"
    return (getattr(address, "ipv4_mapped", None) or address).is_loopback
