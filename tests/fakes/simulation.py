"""Processes and a network in one thread, in virtual time, from one seed.

Each `Process` is an asyncio event loop with its own clock. `World` runs their callbacks in the order
of time, so a process can be paused or killed between any two of them. Connections behave like TCP:
bytes arrive in order, however late, or the connection is reset.
"""

from __future__ import annotations

import asyncio
import contextvars
import heapq
import itertools
import random
from collections import deque
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final

START_MS: Final = 1_800_000_000_000
STEP_S: Final = 1e-5
"""Each callback takes this long, so that a busy loop cannot stop the clock."""
RETRANSMIT_S: Final = 0.2
RESET: Final = None
EOF: Final = b""


class World:
    """The scheduler and the network."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.now_s = 0.0
        self.step_count = 0
        self.hosts: dict[str, Process] = {}
        self.cuts: set[tuple[str, str]] = set()
        """Sender and receiver of the links that deliver nothing."""
        self.delay_max_s = 0.002
        self.sync_max_s = 0.002
        self.processes: list[Process] = []
        self.errors: list[BaseException] = []
        self._numbers = itertools.count()
        self._events: list[tuple[float, int, Callable[[], object]]] = []

    def after(self, delay_s: float, action: Callable[[], object]) -> None:
        heapq.heappush(self._events, (self.now_s + delay_s, next(self._numbers), action))

    def run(self, duration_s: float, *, until: Callable[[], object] = bool) -> None:
        """Run for so long, or until the condition holds. Raises the first error of any process."""
        end_s = self.now_s + duration_s
        while self._events and self._events[0][0] <= end_s:
            at_s, _, action = heapq.heappop(self._events)
            self.now_s = max(self.now_s, at_s)
            action()
            if self.errors:
                raise self.errors[0]
            if until():
                return
        self.now_s = max(self.now_s, end_s)

    def transmit(self, sender: str, receiver: str, deliver: Callable[[], object]) -> None:
        """Call `deliver` after a delay, once the link is up."""
        if (sender, receiver) in self.cuts:
            self.after(RETRANSMIT_S, partial(self.transmit, sender, receiver, deliver))
        else:
            self.after(self.delay_max_s * self.random.random() ** 4, deliver)

    def close(self) -> None:
        for process in self.processes:
            process.kill()
        for process in self.processes:
            process.close()


class Process(asyncio.BaseEventLoop):
    """An event loop and a `Clock` on one host. It replaces that host's earlier process."""

    def __init__(self, world: World, host: str, *, skew_ms: int = 0, rate: float = 1.0) -> None:
        super().__init__()
        self.world, self.host, self.skew_ms = world, host, skew_ms
        self.is_alive = True
        self.paused_until_s = 0.0
        self.accept: Callable[[], asyncio.BaseProtocol] | None = None
        """Set while the process listens."""
        self.socket_context = contextvars.Context()
        self.after_step: Callable[[], object] = bool
        self.sockets: list[Socket] = []
        self._rate = rate
        self._runnable: deque[asyncio.Handle] = deque()
        self._tasks: dict[asyncio.Task[Any], None] = {}
        world.hosts[host] = self
        world.processes.append(self)
        self.ip_address = f"192.0.2.{list(world.hosts).index(host) + 1}"
        """As its peers see it. Brokers pass that on to the controller."""

    def kill(self) -> None:
        """No more of its code runs until `close`."""
        self.is_alive, self.accept = False, None
        for socket in list(self.sockets):
            socket.abort()

    def close(self) -> None:
        """Cancel its tasks, which would otherwise be finalized inside another simulation."""
        self.after_step = bool
        while self._tasks:
            self._run_ready()
            for task in self._tasks:
                if getattr(task.get_coro(), "cr_suspended", True):  # Let the others start first.
                    task.cancel()
        super().close()

    def time(self) -> float:
        return self.world.now_s * self._rate

    def monotonic_ms(self) -> int:
        return int(self.time() * 1000)

    def now_ms(self) -> int:
        return START_MS + self.skew_ms + self.monotonic_ms()

    def call_soon(self, callback: Any, *args: Any, context: Any = None) -> asyncio.Handle:  # type: ignore[override]  # simpler than asyncio's signature
        handle = asyncio.Handle(callback, args, self, context)
        self._enqueue(handle)
        return handle

    def call_at(self, when: float, callback: Any, *args: Any, context: Any = None) -> Any:  # type: ignore[override]  # simpler than asyncio's signature
        timer = asyncio.TimerHandle(when, callback, args, self, context)
        self.world.after(when / self._rate - self.world.now_s, partial(self._enqueue, timer))
        return timer

    def create_task(self, coro: Coroutine[Any, Any, Any], **options: Any) -> asyncio.Task[Any]:  # type: ignore[override]  # simpler than asyncio's signature
        task = _Task.__new__(_Task)
        task.number = self.world.step_count + len(self._tasks)
        _Task.__init__(task, coro, loop=self, **options)
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)
        return task

    def run_in_executor(self, executor: Any, func: Any, *args: Any) -> asyncio.Future[Any]:  # type: ignore[override]  # simpler than asyncio's signature
        """Do a thread's work in one step, a little later."""
        future = self.create_future()

        def work() -> None:
            try:
                finish = partial(future.set_result, func(*args))
            except Exception as error:
                finish = partial(future.set_exception, error)
            if not future.done():
                finish()

        self.call_later(self.world.sync_max_s * self.world.random.random(), work)
        return future

    async def create_connection(self, factory: Any, host: str, port: int) -> Any:  # type: ignore[override]  # simpler than asyncio's signature
        world, answered = self.world, asyncio.Event()
        world.transmit(self.host, host, partial(world.transmit, host, self.host, answered.set))
        await answered.wait()
        server = world.hosts.get(host)
        if server is None or server.accept is None:
            raise ConnectionRefusedError(host)
        near, far = Socket(self), Socket(server)
        near.peer, far.peer = far, near
        server.call_soon(far.open, server.accept, context=server.socket_context)
        return near, near.open(factory)

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if self.is_alive:
            self.world.errors.append(context.get("exception") or AssertionError(context))

    def _enqueue(self, handle: asyncio.Handle) -> None:
        if not handle.cancelled():
            if not self._runnable:
                self.world.after(0, self._take_turn)
            self._runnable.append(handle)

    def _take_turn(self) -> None:
        if self.world.now_s < self.paused_until_s:
            self.world.after(self.paused_until_s - self.world.now_s + STEP_S, self._take_turn)
        elif self.is_alive:
            self._run_ready()
            if self._runnable:
                self.world.after(0, self._take_turn)

    def _run_ready(self) -> None:
        asyncio._set_running_loop(self)
        try:
            for _ in range(len(self._runnable)):
                self.world.step_count += 1
                self.world.now_s += STEP_S
                if not self._runnable[0].cancelled():
                    self._runnable[0]._run()
                self._runnable.popleft()  # Only now, so that `_enqueue` adds no second turn.
            self.after_step()
        finally:
            asyncio._set_running_loop(None)


class _Task(asyncio.Task[Any]):
    """Sets of tasks have the same order in every run."""

    number: int

    def __hash__(self) -> int:
        return self.number


class Socket(asyncio.Transport):
    """One end of a connection. Its buffers have no limit."""

    peer: Socket

    def __init__(self, process: Process) -> None:
        super().__init__()
        self._process = process
        self._protocol: Any = None
        self._is_closed = False
        self._in_flight: deque[bytes | None] = deque()
        process.sockets.append(self)

    def open(self, factory: Callable[[], asyncio.BaseProtocol]) -> Any:
        if not self._is_closed:
            self._protocol = factory()
            self._protocol.connection_made(self)
        return self._protocol

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        ends = {"sockname": self._process.host, "peername": self.peer._process.ip_address}
        return (ends[name], 9092) if name in ends else default

    def is_closing(self) -> bool:
        return self._is_closed

    def write(self, data: Any) -> None:
        if data and not self._is_closed:
            self._send(bytes(data))

    def close(self) -> None:
        self._end(EOF)

    def abort(self) -> None:
        """Bytes in flight may still arrive, or be dropped."""
        if self._process.world.random.random() < 0.5:
            self._in_flight = deque(RESET for _ in self._in_flight)
        self._end(RESET)

    def _end(self, last: bytes | None) -> None:
        if not self._is_closed:
            self._is_closed = True
            self._process.sockets.remove(self)
            self._send(last)
            if self._protocol is not None:
                self._call_soon(self._protocol.connection_lost, None)

    def _send(self, data: bytes | None) -> None:
        self._in_flight.append(data)
        self._process.world.transmit(self._process.host, self.peer._process.host, self._deliver)

    def _deliver(self) -> None:
        self.peer._call_soon(self.peer._receive, self._in_flight.popleft())

    def _call_soon(self, callback: Callable[[Any], None], argument: object) -> None:
        self._process.call_soon(callback, argument, context=self._process.socket_context)

    def _receive(self, data: bytes | None) -> None:
        protocol = self._protocol
        if self._is_closed:
            return
        if not data:
            if data is RESET or not protocol.eof_received():
                self.close()
        elif isinstance(protocol, asyncio.BufferedProtocol):
            buffer = memoryview(protocol.get_buffer(-1))
            size = min(len(buffer), len(data))
            buffer[:size] = data[:size]
            protocol.buffer_updated(size)
            if size < len(data):
                self._receive(data[size:])
        else:
            protocol.data_received(data)
