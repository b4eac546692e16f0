"""A network of its own for the brokers of a cluster, whose links can be cut and slowed down.

Each broker runs in a network namespace on one bridge; clients stay outside. For root on Linux.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Sequence
from typing import Final

SLOW: Final = ("tbf", "rate", "3mbit", "burst", "32kbit", "latency", "400ms")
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
        self._cuts: list[tuple[int, int]] = []
        self._slow: list[int] = []

    def address(self, node: int) -> str:
        return f"{self._subnet}.{node}"

    def prefix(self, node: int) -> list[str]:
        """The start of a command that is to run where the broker is."""
        return ["ip", "netns", "exec", f"{self._name}-{node}"]

    def open(self) -> None:
        bridge = self._name
        _run("ip", "link", "add", bridge, "type", "bridge")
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
        for node in self._nodes:
            # A namespace takes its links along only later, and the next network needs their names.
            _run("ip", "link", "del", f"{self._name}v{node}", check=False)
            _run("ip", "netns", "del", f"{self._name}-{node}", check=False)
        _run("ip", "link", "del", self._name, check=False)

    def cut(self, sender: int, receiver: int) -> None:
        """Nothing that `sender` says reaches `receiver`; the other way is open."""
        self._inside(sender, "ip", "route", "add", "blackhole", self.address(receiver))
        self._cuts.append((sender, receiver))

    def slow_down(self, node: int) -> None:
        """What the broker says comes late, and little of it at a time."""
        self._inside(node, "tc", "qdisc", "add", "dev", "link0", "root", *SLOW)
        self._slow.append(node)

    def heal(self) -> None:
        """Every link is as good as new."""
        for sender, receiver in self._cuts:
            self._inside(sender, "ip", "route", "del", "blackhole", self.address(receiver))
        for node in self._slow:
            self._inside(node, "tc", "qdisc", "del", "dev", "link0", "root")
        self._cuts, self._slow = [], []

    def _inside(self, node: int, *command: str) -> None:
        _run(*self.prefix(node), *command)


def _run(*command: str, check: bool = True) -> None:
    subprocess.run(command, check=check, stderr=None if check else subprocess.DEVNULL)
