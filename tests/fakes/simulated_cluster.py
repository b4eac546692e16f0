"""Whole brokers in a `World`, with their handlers, tasks and coordinators.

Only sockets, threads, files, clocks and random numbers are replaced. That is done by patching
modules, so no other broker may run in this process meanwhile. The log cleaner is off.
"""

from __future__ import annotations

import asyncio
import contextvars
import os
import random
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from types import SimpleNamespace
from typing import Any, Final, cast
from unittest.mock import patch

import anyio.to_thread
from anyio._backends._asyncio import CancelScope

from flowlog.broker import background_tasks, connection, open_listeners, server
from flowlog.broker.cluster import active_controller, cluster
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.handlers.common import parked
from flowlog.broker.node import Node
from flowlog.broker.replication.partition import FetchWaiter
from flowlog.broker.storage import group_commit, reserve
from flowlog.broker.storage.files.file_system import read_file, replace_file
from tests.fakes.files import MemoryFiles
from tests.fakes.simulation import Process, World

PORT: Final = 9092
DATA: Final = "/data"

Backup = Mapping[str, bytes | None]
"""Files by path; None for a directory."""


class SimulatedBroker:
    """A machine: its disk, and the broker process on it."""

    def __init__(self, world: World, node_id: int, properties: Mapping[str, str]) -> None:
        self.node_id, self.host = node_id, f"broker{node_id}"
        self.files = MemoryFiles()
        self.process = Process(world, self.host)
        self.process.kill()
        self.is_ready = False
        self.exit_error: BaseException | None = None
        self._world = world
        own = {"node.id": str(node_id), "listeners": f"PLAINTEXT://{self.host}:{PORT}"}
        self.properties = {**properties, **own}
        """The settings of its next start."""
        self._server: server.BrokerServer | None = None
        self._stop_requested = asyncio.Event()

    @property
    def node(self) -> Node | None:
        """The broker's state, while it runs and has opened its disk."""
        return getattr(self._server, "_node", None) if self.process.is_alive else None

    def start(self, *, skew_ms: int = 0, rate: float = 1.0) -> None:
        assert not self.process.is_alive, f"{self.host} is running"
        self.process = Process(self._world, self.host, skew_ms=skew_ms, rate=rate)
        self.files = self.files.after_kill()
        self.files.now_ms = self.process.now_ms()
        self._server, self.exit_error, self._stop_requested = None, None, asyncio.Event()
        self.process.create_task(self._serve(BrokerConfig.from_properties(self.properties)))

    def request_stop(self) -> None:
        self._stop_requested.set()

    def kill(self) -> None:
        self.is_ready = False
        self.process.kill()

    def lose_power(self) -> None:
        self.kill()
        self.files = self.files.crash_clone(self._world.random)

    def lose_disk(self) -> None:
        self.kill()
        self.files = self.files.new_disk()

    def back_up(self, directory: str = DATA) -> Backup:
        """A copy of the data folder; the broker may be running."""
        files = self.files.after_kill()  # Without injected failures.
        backup: dict[str, bytes | None] = {directory: None}
        for entry in files.list_dir(directory):
            path = f"{directory}/{entry.name}"
            backup |= self.back_up(path) if entry.is_directory else {path: read_file(files, path)}
        return backup

    def restore(self, backup: Backup) -> None:
        """Kill the broker, and replace its data folder."""
        self.kill()
        self.files = self.files.after_kill()
        if self.files.exists(DATA):
            self.files.remove_dir(DATA)
        for path, content in backup.items():
            if content is None:
                self.files.make_dirs(path)
            else:
                replace_file(self.files, path, content)

    async def _serve(self, config: BrokerConfig) -> None:
        self._server = server.BrokerServer(config, clock=self.process, files=self.files)
        try:
            async with self._server:
                self.is_ready = True
                await self._stop_requested.wait()
        except Exception as error:
            self.exit_error = error
        self.kill()


@contextmanager
def simulated_cluster(
    world: World, properties: Mapping[str, str], *, count: int = 3, voter_count: int = 3
) -> Iterator[list[SimulatedBroker]]:
    """Brokers that are not started yet; the first ones vote. Closes the world at the end."""
    voters = ",".join(f"{node}@broker{node}:{PORT}" for node in range(1, voter_count + 1))
    fixed = {"controller.quorum.voters": voters, "log.dirs": DATA, "log.cleaner.enable": "false"}
    with ExitStack() as stack:
        for target, name, value in _replacements(world):
            stack.enter_context(patch.object(target, name, value))
        stack.callback(random.setstate, random.getstate())
        stack.callback(world.close)
        random.seed(world.random.random())
        yield [SimulatedBroker(world, n + 1, {**properties, **fixed}) for n in range(count)]


def _replacements(world: World) -> Iterator[tuple[object, str, object]]:
    numbered: dict[int, tuple[int, object]] = {}

    def repeatable_hash(item: object) -> int:
        return numbered.setdefault(id(item), (len(numbered), item))[0]

    for kept_in_sets in (CancelScope, connection.Connection, parked.Parked, FetchWaiter):
        yield kept_in_sets, "__hash__", repeatable_hash
    for module in (active_controller, cluster):
        yield module, "time", SimpleNamespace(monotonic=_now_s)
    yield background_tasks, "logger", SimpleNamespace(error=_fail_the_world)
    yield parked, "monotonic", _now_s
    yield connection, "perf_counter", _now_s
    yield os, "urandom", world.random.randbytes
    yield anyio.to_thread, "run_sync", _run_sync
    yield group_commit, "FlushThreads", _FlushThreads
    yield group_commit, "CLOSING_THREADS", 1
    yield reserve, "SIZE_BYTES", 1
    yield open_listeners, "Listener", _Listener


def _fail_the_world(*_: object, exc_info: Exception) -> None:
    """A real broker would try the task again, which could hide the bug."""
    asyncio.get_running_loop().call_exception_handler({"exception": exc_info})


def _now_s() -> float:
    return asyncio.get_running_loop().time()


async def _run_sync(function: Callable[..., Any], *arguments: Any, **_: Any) -> Any:
    with anyio.CancelScope(shield=True):
        return await asyncio.get_running_loop().run_in_executor(None, function, *arguments)


class _FlushThreads:
    def start(self, work: Callable[[], None], on_end: Callable[[Any], None]) -> None:
        running = asyncio.get_running_loop().run_in_executor(None, work)
        running.add_done_callback(lambda _: on_end(running.exception()))

    def close(self) -> None:
        pass


class _Listener:
    def __init__(self, make_protocol: Callable[[], Any], _quota: object, **_: object) -> None:
        self._make_protocol = make_protocol
        self._process = cast(Process, asyncio.get_running_loop())
        self.address = self._process.host, PORT
        self.on_made = self.on_lost = lambda _: None

    async def open(self, _host: str, _port: int, *, backlog: int) -> None:
        self._process.accept = self._make_protocol
        self._process.socket_context = contextvars.copy_context()

    def close(self) -> None:
        self._process.accept = None
