"""A network of its own for the brokers of a cluster, whose links can be cut and slowed down.

Each broker runs in a network namespace on one bridge; clients stay outside. For root on Linux.
"""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import threading
import time
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from selectors import EVENT_READ, DefaultSelector
from typing import Final

SLOW: Final = ("tbf", "rate", "3mbit", "burst", "32kbit", "latency", "400ms")
DELAY_S: Final = 0.1
"""Of a slow link, in each direction."""
ETH_P_ALL, SOL_PACKET, PACKET_VNET_HDR, PACKET_IGNORE_OUTGOING, SO_RCVBUFFORCE = 3, 263, 15, 23, 33
OWN_LOOPBACK: Final = ("unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh")
"""A command prefix. No other program can then take the port of a dead broker."""


def has_namespaces() -> bool:
    """Whether we may create networks and mounts. Root in a container often may not."""
    if not shutil.which("unshare"):
        return False
    command = ["unshare", "--net", "--mount", "ip", "link", "add", "probe", "type", "bridge"]
    return subprocess.run(command, check=False, capture_output=True).returncode == 0


class Network:
    """`open`, then `prefix` and `address` of each broker; `close` takes everything away again."""

    def __init__(self, nodes: Sequence[int]) -> None:
        self._nodes = nodes
        self._name = f"fl{os.getpid() % 10**7}"
        self._subnet = f"10.{os.getpid() // 250 % 250}.{os.getpid() % 250}"
        self._repairs = ExitStack()

    def address(self, node: int) -> str:
        return f"{self._subnet}.{node}"

    def prefix(self, node: int) -> list[str]:
        """The start of a command that is to run where the broker is."""
        return ["ip", "netns", "exec", f"{self._name}-{node}"]

    def open(self) -> None:
        bridge = self._name
        # Without an address of its own, a bridge changes it when a link leaves.
        _run("ip", "link", "add", bridge, "address", "02:00:00:00:00:01", "type", "bridge")
        _run("ip", "address", "add", f"{self._subnet}.254/24", "dev", bridge)
        _run("ip", "link", "set", bridge, "up")
        for node in self._nodes:
            space, outer = f"{self._name}-{node}", f"{self._name}v{node}"
            _run("ip", "netns", "add", space)
            _run(
                *("ip", "link", "add", outer, "type", "veth"),
                *("peer", "name", "link0", "netns", space),
            )
            _run("ip", "link", "set", outer, "master", bridge, "up")
            self._inside(node, "ip", "link", "set", "lo", "up")
            self._inside(node, "ip", "address", "add", f"{self.address(node)}/24", "dev", "link0")
            self._inside(node, "ip", "link", "set", "link0", "up")

    def close(self) -> None:
        self.heal()
        for node in self._nodes:
            # A namespace takes its links along only later, and the next network needs their names.
            _run("ip", "link", "del", f"{self._name}v{node}", check=False)
            _run("ip", "netns", "del", f"{self._name}-{node}", check=False)
        _run("ip", "link", "del", self._name, check=False)

    def cut(self, sender: int, receiver: int) -> None:
        """Nothing that `sender` says reaches `receiver`; the other way is open."""
        route = "blackhole", self.address(receiver)
        self._inside(sender, "ip", "route", "add", *route)
        self._repairs.callback(self._inside, sender, "ip", "route", "del", *route)

    def slow_down(self, node: int) -> None:
        """Limit the broker's sending rate, and put a relay between its link and the bridge."""
        self._inside(node, "tc", "qdisc", "add", "dev", "link0", "root", *SLOW)
        self._repairs.callback(self._inside, node, "tc", "qdisc", "del", "dev", "link0", "root")
        outer, port, inner = (f"{self._name}{letter}{node}" for letter in "vpi")
        _run("ip", "link", "add", port, "type", "veth", "peer", "name", inner)
        self._repairs.callback(_run, "ip", "link", "del", port)
        _run("ip", "link", "set", port, "master", self._name, "up")
        _run("ip", "link", "set", inner, "arp", "off", "up")
        _run("ip", "link", "set", outer, "nomaster", "arp", "off")
        self._repairs.callback(_run, "ip", "link", "set", outer, "master", self._name)
        self._repairs.enter_context(_relay(outer, inner))

    def heal(self) -> None:
        """Every link is as good as new."""
        self._repairs.close()

    def _inside(self, node: int, *command: str) -> None:
        _run(*self.prefix(node), *command)


@contextmanager
def _relay(one: str, other: str) -> Iterator[None]:
    """Pass frames between two links, `DELAY_S` late. Not every kernel has netem."""
    stop = threading.Event()

    def run() -> None:
        queue = deque[tuple[float, socket.socket, bytes]]()
        while not stop.is_set():
            wait_s = max(0, queue[0][0] - time.monotonic()) if queue else DELAY_S
            for key, _ in readable.select(wait_s):
                source, target = key.data
                queue.append((time.monotonic() + DELAY_S, target, source.recv(2**17)))
            while queue and queue[0][0] <= time.monotonic():
                _, target, frame = queue.popleft()
                with suppress(OSError):  # A network may drop frames.
                    target.send(frame)

    with (
        _packet_socket(one) as first,
        _packet_socket(other) as second,
        DefaultSelector() as readable,
    ):
        readable.register(first, EVENT_READ, (first, second))
        readable.register(second, EVENT_READ, (second, first))
        thread = threading.Thread(target=run)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()


def _packet_socket(link: str) -> socket.socket:
    """Reads what arrives on a link. The virtio header keeps unfinished checksums and large frames."""
    sock = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
    sock.setsockopt(SOL_PACKET, PACKET_VNET_HDR, 1)
    sock.setsockopt(SOL_PACKET, PACKET_IGNORE_OUTGOING, 1)
    sock.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 2**23)
    sock.bind((link, ETH_P_ALL))
    return sock


def _run(*command: str, check: bool = True) -> None:
    subprocess.run(command, check=check, stderr=None if check else subprocess.DEVNULL)
