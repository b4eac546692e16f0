"""`Firewall`: a loopback network of a test's own, in which connections can be made to go silent."""

import ctypes
import os
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest

from flowlog.base import keepalive
from tests.e2e.kill.network import has_namespaces

CLONE_NEWNET = 0x4000_0000
ESTABLISHED = "01"
_SETUP = """
ip link set lo up
ip link add out type veth peer name nowhere
ip link set out arp off up
ip link set nowhere up
echo 1 > /proc/sys/net/ipv4/conf/out/route_localnet
ip route add default dev out table 7
ip rule add priority 100 table local
ip rule del priority 0
"""
"""Table 7 sends packets to a link that ignores them. So the sender sees no error."""


class Firewall:
    """It drops the packets of chosen ports, without resets."""

    def __init__(self):
        self._ports = set()

    def drop(self, port):
        """Drop all that goes to this port, or comes from it. No later connection gets the port."""
        if port not in self._ports:
            self._ports.add(port)
            _run(f"""
                echo {",".join(map(str, self._ports))} > /proc/sys/net/ipv4/ip_local_reserved_ports
                ip rule add priority 1 sport {port} table 7
                ip rule add priority 1 dport {port} table 7""")

    def forget(self, server_port):
        """Drop the packets of the connections that the server has now. New ones work."""
        ports = self.client_ports(server_port)
        assert ports, "the server has no connections"
        for port in ports:
            self.drop(port)

    def client_ports(self, server_port):
        return [local for local, remote, _ in _connections() if remote == server_port]

    def has_full_window(self, server_port):
        """Whether a client or the server waits until the other reads."""
        return any(server_port in ports and timer == 4 for *ports, timer in _connections())


@contextmanager
def own_network():
    """Move this thread into a new network, with the threads and programs that it then starts."""
    if not has_namespaces():
        pytest.skip("needs root on Linux")
    libc = ctypes.CDLL(None, use_errno=True)
    with open("/proc/thread-self/ns/net") as home:
        assert libc.unshare(CLONE_NEWNET) == 0, os.strerror(ctypes.get_errno())
        try:
            _run(_SETUP)
            yield Firewall()
        finally:
            assert libc.setns(home.fileno(), CLONE_NEWNET) == 0


def shorten_keepalives(monkeypatch):
    """A silent host is then noticed after four seconds."""
    monkeypatch.setattr(keepalive, "IDLE_S", 1)
    monkeypatch.setattr(keepalive, "INTERVAL_S", 1)
    monkeypatch.setattr(keepalive, "CHECK_S", 0.1)


def _connections():
    """The local port, the remote port and the kind of timer of each connection; see proc(5)."""
    for line in Path("/proc/thread-self/net/tcp").read_text().splitlines()[1:]:
        _, local, remote, state, _, timer, *_ = line.split()
        if state == ESTABLISHED:
            yield int(local[-4:], 16), int(remote[-4:], 16), int(timer[:2], 16)


def _run(script):
    subprocess.run(["sh", "-ec", script], check=True)
