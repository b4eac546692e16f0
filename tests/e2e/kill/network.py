"""A network of its own for the brokers of a cluster, whose links can be cut and slowed down.

Each broker runs in a network namespace on one bridge; clients stay outside. For root on Linux.
In a `Network` the sender of a lost packet gets an error at once, and in a `RoutedNetwork` it gets none.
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
from pathlib import Path
from selectors import EVENT_READ, DefaultSelector
from typing import Final

SLOW: Final = ("tbf", "rate", "3mbit", "burst", "32kbit", "latency", "400ms")
DELAY_S: Final = 0.1
"""Of a slow link, in each direction."""
ETH_P_ALL, SOL_PACKET, PACKET_VNET_HDR, PACKET_IGNORE_OUTGOING, SO_RCVBUFFORCE = 3, 263, 15, 23, 33
OWN_LOOPBACK: Final = ("unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh")
"""A command prefix. No other program can then take the port of a dead broker."""
ROUTER, CLIENTS = 253, 254
"""The nodes of the router, and of the programs outside."""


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

    @contextmanager
    def entered(self, node: int) -> Iterator[None]:
        """The sockets and processes that this thread makes within the block are those of the node."""
        with (
            open("/proc/thread-self/ns/net") as outside,
            open(f"/run/netns/{self._name}-{node}") as inside,
        ):
            _enter(inside.fileno())
            try:
                yield
            finally:
                _enter(outside.fileno())

    def open(self) -> None:
        bridge = self._name
        # Without an address of its own, a bridge changes it when a link leaves.
        _run("ip", "link", "add", bridge, "address", "02:00:00:00:00:01", "type", "bridge")
        _run("ip", "address", "add", f"{self.address(CLIENTS)}/24", "dev", bridge)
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


class RoutedNetwork(Network):
    """All packets pass a router, also those of the clients, so that they can be lost in silence."""

    def __init__(self, nodes: Sequence[int]) -> None:
        super().__init__([*nodes, ROUTER])

    def open(self) -> None:
        super().open()
        with self.entered(ROUTER):
            _set_ipv4("ip_forward", 1)
            for link in "all", "link0":
                _set_ipv4(f"conf/{link}/send_redirects", 0)  # They would lead around the router.
                _set_ipv4(f"conf/{link}/rp_filter", 0)  # It would cut the other direction too.
        route = "ip", "route", "replace", f"{self._subnet}.0/24", "via", self.address(ROUTER)
        _run(*route, "dev", self._name, "onlink")
        for node in set(self._nodes) - {ROUTER}:
            self._inside(node, *route, "dev", "link0", "onlink")

    def add_address(self, node: int, other: int) -> None:
        """The node also answers at the address of `other`, which has no namespace."""
        self._inside(node, "ip", "address", "add", self.address(other), "dev", "link0")

    def cut(self, sender: int, receiver: int) -> None:
        self._drop(f"from {self.address(sender)} to {self.address(receiver)}")

    def separate(self, one: int, other: int) -> None:
        """Cut both directions."""
        self.cut(one, other)
        self.cut(other, one)

    def isolate(self, *nodes: int) -> None:
        """Nothing reaches these nodes, and nothing leaves them."""
        self._drop(*(f"{side} {self.address(node)}" for node in nodes for side in ("from", "to")))

    def forget_connections(self, node: int) -> int:
        """Drop the packets of the node's open connections, but not of new ones. Returns their number."""
        command = [*self.prefix(node), "ss", "-Htn4", "state", "established"]
        lines = subprocess.check_output(command, text=True).splitlines()
        connections = [[end.split(":") for end in line.split()[2:4]] for line in lines]
        self._drop(
            *(
                f"from {source[0]} to {target[0]} ipproto 6 sport {source[1]} dport {target[1]}"
                for ends in connections
                for source, target in (ends, ends[::-1])
            )
        )
        return len(connections)

    def _drop(self, *selectors: str) -> None:
        def change_rules(verb: str) -> None:
            rules = "".join(f"rule {verb} {selector} blackhole\n" for selector in selectors)
            command = [*self.prefix(ROUTER), "ip", "-batch", "-"]
            subprocess.run(command, input=rules, text=True, check=True)

        change_rules("add")
        self._repairs.callback(change_rules, "del")


def _enter(namespace_descriptor: int) -> None:
    os.setns(namespace_descriptor, os.CLONE_NEWNET)


def _set_ipv4(name: str, value: int) -> None:
    Path("/proc/sys/net/ipv4", name).write_text(str(value))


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
