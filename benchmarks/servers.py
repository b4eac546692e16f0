"""The brokers under measurement: started, watched through /proc, stopped."""

from __future__ import annotations

import compileall
import os
import re
import subprocess
import tempfile
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Protocol

import flowlog
from flowlog.testing.broker_process import BrokerProcess
from flowlog.testing.cluster_process import ClusterProcess

_TICKS_PER_S = os.sysconf("SC_CLK_TCK") if hasattr(os, "sysconf") else 100


# As in KafkaServer's script: a group waits for nobody, and fewer partitions to load at a start.
KAFKA_PORT = 21_092  # Its script may add to it, and a random port can be near 65535.
_PROPERTIES = {"group.initial.rebalance.delay.ms": "0", "offsets.topic.num.partitions": "8"}


class Server(Protocol):
    """A broker that can be started twice: the second start finds data."""

    name: str

    @property
    def port(self) -> int: ...

    @property
    def pids(self) -> Sequence[int]:
        """Of all its processes: a cluster has several."""

    def start(self) -> float:
        """Start and return how many seconds passed until it answered."""

    def stop(self) -> None: ...

    def discard(self) -> None:
        """Stop and delete all data."""


class FlowlogServer:
    """`flowlog broker` in a process of its own, data in a temporary folder."""

    def __init__(
        self,
        name: str = "flowlog",
        *,
        module: str = "flowlog",
        processes: int = 1,
        arguments: Sequence[str] = (),
        properties: Mapping[str, str] | None = None,
    ) -> None:
        """`module`: what to run in place of `python -m flowlog`."""
        self.name = name
        self._folder = tempfile.TemporaryDirectory(prefix="flowlog-bench-")
        _compile_as_installers_do()
        self._processes = processes
        more = ("--processes", str(processes)) if processes > 1 else ()
        self._broker = BrokerProcess(
            self.data_dir,
            {**_PROPERTIES, **(properties or {})},
            module=module,
            arguments=(*more, *arguments),
        )

    @property
    def data_dir(self) -> Path:
        return Path(self._folder.name) / "data"  # Further processes have theirs beside it.

    @property
    def port(self) -> int:
        return self._broker.port

    @property
    def pid(self) -> int:
        return self._broker.pid

    @property
    def pids(self) -> Sequence[int]:
        if self._processes == 1:
            return [self.pid]
        running = (int(path.name) for path in Path("/proc").glob("[0-9]*"))
        return [self.pid, *(pid for pid in running if _stat(pid)[1:2] == [str(self.pid)])]

    def start(self) -> float:
        before = time.perf_counter()
        self._broker.start()
        return time.perf_counter() - before

    def stop(self) -> None:
        self._broker.stop()

    def discard(self) -> None:
        self._broker.stop()
        self._folder.cleanup()


class BaselineServer(FlowlogServer):
    """The broker of another checkout, for a comparison of before and after."""

    def __init__(self, checkout: Path) -> None:
        super().__init__("baseline")
        compileall.compile_dir(str(checkout / "flowlog"), quiet=1)
        self._broker = BrokerProcess(
            self.data_dir, _PROPERTIES, prefix=("env", "-C", str(checkout))
        )


class FlowlogCluster:
    """Several brokers with copies of everything on three of them."""

    def __init__(
        self,
        count: int,
        name: str = "flowlog",
        *,
        module: str = "flowlog",
        properties: Mapping[str, str] | None = None,
    ) -> None:
        self.name = name
        self._folder = tempfile.TemporaryDirectory(prefix="flowlog-bench-")
        _compile_as_installers_do()
        self._cluster = ClusterProcess(
            Path(self._folder.name),
            {**_PROPERTIES, **(properties or {})},
            count=count,
            module=module,
        )

    @property
    def port(self) -> int:
        return self._cluster.brokers[1].port

    @property
    def pids(self) -> Sequence[int]:
        return [broker.pid for broker in self._cluster.brokers.values()]

    def start(self) -> float:
        before = time.perf_counter()
        self._cluster.start()
        return time.perf_counter() - before

    def stop(self) -> None:
        self._cluster.stop()

    def discard(self) -> None:
        self._cluster.kill()
        self._folder.cleanup()


def _compile_as_installers_do() -> None:
    """A start from a working tree shall not be slower than an installed one."""
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    compileall.compile_dir(str(Path(flowlog.__file__).parent), quiet=1)


class KafkaServer:
    """An Apache Kafka behind a start script that knows `start`, `stop` and `wipe` by PORT."""

    name = "Apache Kafka"

    def __init__(
        self,
        script: Path,
        port: int,
        profile: str = "stock",
        *,
        nodes: int = 1,
        properties: Mapping[str, str] | None = None,
    ) -> None:
        self._script = script
        self.port = port
        wanted = {"PORT": str(port), "PROFILE": profile, "NODES": str(nodes)}
        if properties:  # Commas separate the settings; Java reads the escaped ones back.
            lines = (f"{name}={text}".replace(",", r"\u002c") for name, text in properties.items())
            wanted["EXTRA_PROPS"] = ",".join(lines)
        self._environment = {**os.environ, **wanted}
        self.pids: Sequence[int] = []

    @property
    def pid(self) -> int:
        return self.pids[0]

    def start(self) -> float:
        before = time.perf_counter()
        said = self._run("start")
        self.pids = [int(pid) for pid in re.findall(r"\(pid (\d+)", said)]
        if not self.pids:
            raise RuntimeError(f"no process id in what the script said: {said!r}")
        return time.perf_counter() - before

    def stop(self) -> None:
        self._run("stop")

    def discard(self) -> None:
        self._run("wipe")

    def _run(self, command: str) -> str:
        done = subprocess.run(
            [str(self._script), command],
            check=True,
            env=self._environment,
            stdout=subprocess.PIPE,
            text=True,
        )
        return done.stdout


def resident_mb(*pids: int) -> float | None:
    """Resident memory of processes in MB (10^6 bytes); None where there is no /proc."""
    found = [mb for pid in pids if (mb := _status_mb(pid, "VmRSS")) is not None]
    return sum(found) if found else None


def peak_resident_mb(pid: int) -> float | None:
    """The most resident memory that a process ever had, in MB; None where there is no /proc."""
    return _status_mb(pid, "VmHWM")


def _status_mb(pid: int, field: str) -> float | None:
    try:
        status = Path(f"/proc/{pid}/status").read_text()
    except OSError:
        return None
    found = re.search(rf"^{field}:\s+(\d+) kB", status, re.MULTILINE)
    return int(found[1]) * 1024 / 1e6 if found else None


def cpu_seconds(*pids: int) -> float:
    """User and system time that processes have used, of all their threads; 0 without /proc."""
    return sum(map(_cpu_seconds, pids))


def thread_cpu_seconds(*threads: int) -> float:
    """The same for single threads, by their ids."""
    return sum(_cpu_seconds(f"{thread}/task/{thread}") for thread in threads)


def _cpu_seconds(pid: int | str) -> float:
    return sum(map(int, _stat(pid)[11:13])) / _TICKS_PER_S


def _stat(pid: int | str) -> list[str]:
    """The fields of /proc/PID/stat from the state on; none if there is no such file."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except OSError:
        return []
