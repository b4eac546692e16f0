"""Runs the calls of a worker's `async def` steps on an event loop, in a thread of its own.

The loop also holds the app's resources, and waits for the plain functions that run in threads.

Each step has `concurrency` places, shared by the worker's tasks in turn. A call starts as soon as a
place is free and the earlier calls of its ordering key have ended. The task thread hands calls in and reads
`Call.is_done`; it never waits here, except before it gives up tasks.

While too many bytes of a task's results wait, the step is *throttled* in that task: it runs one call at
a time, the oldest first, so that the results can leave in the end.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import threading
import time
from collections import deque
from collections.abc import Callable, Coroutine, Hashable, Sequence
from contextvars import Context, copy_context
from dataclasses import dataclass, field
from heapq import heappop, heappush
from itertools import count
from math import inf
from typing import TYPE_CHECKING, Any, Final, NamedTuple
from weakref import WeakKeyDictionary

from flowlog.base.debugger import DEBUGGER
from flowlog.streams.errors import TableMovingError
from flowlog.streams.queries.in_step import STEP_THREAD
from flowlog.streams.runtime.results.crash_trail import TRAIL

from .call_rate import RateLimit
from .open_resources import OpenResources
from .step_threads import StepThreads

if TYPE_CHECKING:
    from flowlog.streams.ports import Clock
    from flowlog.streams.topology.graph.nodes import CallingNode
    from flowlog.streams.topology.topology import TaskId, Topology

AsyncFunction = Callable[..., Coroutine[Any, Any, Any]]

STOP_WAIT_S: Final = 5.0
"""How long cancelled calls may take to end when the pool closes; resources get as long again."""
_OPEN_CHECK_S: Final = 0.05
_MOMENT_S: Final = 0.0001


@dataclass(eq=False, slots=True)
class Caller:
    """One step in one task, as the owner of the calls that it hands to the pool."""

    step: CallingNode
    task: TaskId
    function: AsyncFunction
    has_rate: bool = False
    result_size: Callable[[Call], int] = lambda call: 0
    started_count: int = 0
    ended_count: int = 0
    running_count: int = 0
    ended_bytes: int = 0
    """The size of all results so far. The pool's thread writes it, and the three counts."""
    ended: deque[Call] = field(default_factory=deque)
    """Its calls with `reports_end` that have ended. The task thread takes them out."""
    released_bytes: int = 0
    """The part of `ended_bytes` that no longer waits. Written by the task thread."""
    result_bytes_max: float = inf
    is_throttled: bool = False
    """Whether the pool has passed over one of its calls, and has to be told when to `resume`."""

    @property
    def result_bytes(self) -> int:
        """The size of its results that wait."""
        return self.ended_bytes - self.released_bytes

    def release_all(self) -> None:
        """No result waits. This also covers those of the calls that were cancelled."""
        self.released_bytes = self.ended_bytes


@dataclass(eq=False, slots=True)
class Call:
    """One call of a step. Calls with the same `ordering_key` run one after the other, unless it is None."""

    caller: Caller
    ordering_key: Hashable | None
    arguments: tuple[Any, ...]
    members: Sequence[Call] = ()
    """For a batch, the calls that stand for its records. They get its results, and end with it."""
    batch: Call | None = None
    """For a member, the call that runs."""
    result: Any = None
    """What the function returned or raised."""
    started_s: float | None = None
    duration_s: float = 0.0
    result_bytes: int = 0
    is_done: bool = False
    is_cancelled: bool = False
    reports_end: bool = False
    message: Any = None
    """Set if the `CrashTrail` is to name the record, and `arguments` do not have it."""

    def start(self, now_s: float) -> None:
        """Its arguments do not change from now on."""
        self.started_s = now_s
        if self.members:
            self.arguments = tuple(member.arguments[0] for member in self.members)
            for member in self.members:
                member.started_s = now_s

    def end(self) -> None:
        """Let the task thread see the result."""
        members = self.members
        self.members = ()
        is_shared = self.result is None or isinstance(self.result, BaseException)
        for index, member in enumerate(members):
            member.result = self.result if is_shared else self.result[index]
            member.duration_s = self.duration_s
            member.end()
        if not (members or self.is_cancelled):
            self.result_bytes = self.caller.result_size(self)
            self.caller.ended_bytes += self.result_bytes
        self.is_done = True
        self.caller.ended_count += 1
        if self.reports_end:
            self.caller.ended.append(self)


class Pause(NamedTuple):
    """A pause of a step, one of whose attempts has raised `RetryLaterError`.

    The step starts no attempt before `until_s`.
    """

    until_s: float
    reason: str


@dataclass(slots=True)
class _Places:
    """One step's free concurrency slots, and its waiting calls.

    Only the pool's thread changes them.
    """

    free_count: int
    ready: dict[Caller, list[tuple[int, Call]]] = field(default_factory=dict)
    """For each task, a heap of the calls that only wait for a place, oldest first."""
    ordering_keys: dict[Hashable, deque[tuple[int, Call]]] = field(default_factory=dict)
    """The ordering keys in use, with the calls that wait behind the first."""

    def add(self, number: int, call: Call) -> None:
        if call.ordering_key in self.ordering_keys:
            self.ordering_keys[call.ordering_key].append((number, call))
            return
        if call.ordering_key is not None:
            self.ordering_keys[call.ordering_key] = deque()
        heappush(self.ready.setdefault(call.caller, []), (number, call))

    def take(self) -> Call | None:
        """The oldest ready call of the task whose turn it is; None if no call may start."""
        for caller in self.ready:
            if not caller.running_count or caller.result_bytes < caller.result_bytes_max:
                break
            caller.is_throttled = True
        else:
            return None
        calls = self.ready.pop(caller)
        _, call = heappop(calls)
        if calls:
            self.ready[caller] = calls
        caller.running_count += 1
        return call

    def leave(self, call: Call) -> None:
        """A call that was taken has ended, so the next of its ordering key is ready."""
        call.caller.running_count -= 1
        if call.ordering_key is None:
            return
        if behind := self.ordering_keys[call.ordering_key]:
            entry = behind.popleft()
            _, next_call = entry
            heappush(self.ready.setdefault(next_call.caller, []), entry)
        else:
            del self.ordering_keys[call.ordering_key]


class _DebuggedLoop(asyncio.SelectorEventLoop):
    """A loop whose timeouts do not run out while the user is at a breakpoint."""

    def time(self) -> float:
        return DEBUGGER.running_s()


class CallPool:
    """The pool that runs a worker's concurrent calls.

    Its thread starts with the first call or resource.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.changed_s = clock.monotonic_s()
        """When a call was last handed in, or ended."""
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: threading.Thread | None = None
        self._exit: BaseException | None = None
        """Why a resource failed, or what `sys.exit` raised in an asyncio task that a step started."""
        self._numbers = count()
        self._starting = threading.Lock()
        self._places: dict[CallingNode, _Places] = {}
        self._workers: set[asyncio.Task[None]] = set()
        self._running: dict[Call, asyncio.Task[Any]] = {}
        """In the order in which they started."""
        self._cancelled: set[asyncio.Task[Any]] = set()
        """The asyncio tasks whose call the pool has cancelled."""
        self._context = Context()
        """The context variables that each call starts with: the task thread's at its last `start`."""
        self._resumed_s = WeakKeyDictionary[asyncio.Task[Any], float]()
        """When each of the `_workers` last came out of a pause; infinite during one."""
        self.resources = OpenResources()
        self.is_test = False
        """Whether records come one at a time from a test, so that a batch must not wait for more."""
        self.share_of: Callable[[CallingNode], float] = lambda step: 1.0
        """The part of a step's `rate=` that this worker may use."""
        self.pauses: dict[CallingNode, Pause] = {}
        """Only the pool's thread changes them."""
        self.shared_batchers: dict[CallingNode, Any] = {}
        """See `Batcher.of`."""
        self._rates: dict[CallingNode, RateLimit] = {}
        self._threads: dict[CallingNode, StepThreads] = {}
        self._holder: asyncio.Task[Any] | None = None
        """The asyncio task that keeps the resources open, until `_is_closing` is set."""
        self._is_closing = asyncio.Event()

    def now_s(self) -> float:
        """The monotonic clock."""
        return self._clock.monotonic_s()

    # The task thread

    def open(self, topology: Topology, stop: threading.Event) -> None:
        """Open the app's resources. If `stop` is set meanwhile, no task may be made afterwards.

        Raises:
            ResourceError: one cannot be opened. `close` closes the others.
        """
        self.is_test = topology.time_rules.is_test
        self.resources = OpenResources(topology.resources)
        if not topology.resources:
            return
        opened = threading.Event()
        asyncio.run_coroutine_threadsafe(self._hold_resources(opened), self._started_loop())
        while not opened.wait(_OPEN_CHECK_S) and not stop.is_set():
            pass
        CallPool.check(self)

    def start(self, calls: Sequence[Call]) -> None:
        """Hand in calls, in the order of their records."""
        if calls:
            self.changed_s = self._clock.monotonic_s()
            self._context = copy_context()
            self._started_loop().call_soon_threadsafe(self._add, calls)

    def cancel(self, calls: Sequence[Call]) -> None:
        """Give up calls. One that is running keeps its ordering key until it has ended.

        A batch is given up with the last of its members.
        """
        for call in calls:
            call.is_cancelled = True
        batches = {call.batch for call in calls if call.batch is not None}
        if unwanted := [
            batch for batch in batches if all(member.is_cancelled for member in batch.members)
        ]:
            self.cancel(unwanted)
        if calls and self._loop is not None:
            self._loop.call_soon_threadsafe(self._cancel_running, calls)

    def replace_arguments(self, call: Call, arguments: tuple[Any, ...]) -> bool:
        """Give a call other arguments. Returns False if it has started already."""
        with self._starting:
            if call.started_s is None:
                call.arguments = arguments
            return call.started_s is None

    def resume(self, caller: Caller) -> None:
        """Start more of a throttled caller's calls, if enough of its results have left."""
        if caller.is_throttled and caller.result_bytes < caller.result_bytes_max:
            caller.is_throttled = False
            self._started_loop().call_soon_threadsafe(self._fill_places, self._places[caller.step])

    def let_calls_run(self) -> None:
        """Give the pool's thread a moment, in which quick calls end."""
        time.sleep(_MOMENT_S)

    def check(self) -> None:
        """Called before the task thread looks at calls. Raises what would have ended the loop."""
        if self._exit is not None:
            error = self._exit
            self._exit = None
            raise error

    def has_free_place(self, step: CallingNode) -> bool:
        """Whether a call with a free ordering key would start at once."""
        places = self._places.get(step)
        return places is None or places.free_count > 0

    def oldest(self) -> tuple[Call | None, float]:
        """The call that has been running longest, and its `running_s`. Any thread may ask."""
        return max(self.running_s().items(), key=lambda entry: entry[1], default=(None, 0.0))

    def running_s(self) -> dict[Call, float]:
        """For how long each call has run since its start or its last pause. Any thread may ask.

        The calls that sit out a pause are left out.
        """
        running = self._running.copy()
        now_s = self.now_s()
        durations_s = {}
        for call, worker in running.items():
            resumed_s = self._resumed_s.get(worker, -inf)
            if call.started_s is not None and resumed_s < inf:
                durations_s[call] = max(0.0, now_s - max(call.started_s, resumed_s))
        return durations_s

    def places_in_use(self) -> list[tuple[CallingNode, int]]:
        """How many calls of each step run, or wait for its `rate=`. Any thread may ask."""
        return [
            (step, step.concurrency - places.free_count)
            for step, places in self._places.copy().items()
        ]

    def close(self) -> None:
        """Cancel all calls, give them `STOP_WAIT_S` to end, close the resources, and stop the thread."""
        if self._loop is None or self._thread is None:
            return
        asyncio.run_coroutine_threadsafe(self._stop(), self._loop)
        self._thread.join(STOP_WAIT_S * (1 if self._holder is None else 3) + 1)
        if not self._thread.is_alive():  # Else a call blocks the thread, which is a daemon.
            self._loop.close()
        self._loop = self._thread = None

    def _started_loop(self) -> asyncio.AbstractEventLoop:
        if self._loop is None:
            self._loop = _DebuggedLoop() if DEBUGGER.has_terminal else asyncio.new_event_loop()
            self._thread = threading.Thread(
                target=self._serve, args=(self._loop,), name=STEP_THREAD, daemon=True
            )
            self._thread.start()
        return self._loop

    # The pool's thread

    def _serve(self, loop: asyncio.AbstractEventLoop) -> None:
        while True:
            try:
                loop.run_forever()
                if not self.resources.run_outside_loop():
                    return
            except (SystemExit, KeyboardInterrupt) as error:  # asyncio lets these end its loop.
                self._exit = error

    async def sleep(self, duration_s: float) -> None:
        """Pause for a backoff or a rate limit."""
        await asyncio.sleep(duration_s)

    def is_call_cancelled(self) -> bool:
        """Whether the pool has cancelled the call that asks.

        `Task.cancelling` does not tell: code within the step may have left it raised.
        """
        return asyncio.current_task() in self._cancelled

    def pause(self, step: CallingNode, duration_s: float, reason: str) -> None:
        """Start no attempt of the step for so long."""
        pause = Pause(self.now_s() + duration_s, reason)
        self.pauses[step] = max(pause, self.pauses.get(step, pause))

    async def wait_for_turn(self, step: CallingNode) -> None:
        """Return when the step is not paused, and its `rate=` allows another attempt."""
        if step not in self.pauses:
            await self._wait_for_rate(step)
        if step in self.pauses:  # It may have begun meanwhile.
            await self._sit_out_pauses(step)

    async def _sit_out_pauses(self, step: CallingNode) -> None:
        worker = asyncio.current_task()
        assert worker is not None
        self._resumed_s[worker] = inf
        try:
            while pause := self.pauses.get(step):
                await self.sleep(pause.until_s - self.now_s())
                if self.pauses.get(step) is pause:
                    del self.pauses[step]
                await self._wait_for_rate(step)
        finally:
            self._resumed_s[worker] = self.now_s()

    async def _wait_for_rate(self, step: CallingNode) -> None:
        if (rate_per_s := step.options.rate_per_s) is None:
            return
        if step not in self._rates:
            self._rates[step] = RateLimit(
                lambda: rate_per_s * self.share_of(step), self.now_s, self.sleep
            )
        await self._rates[step].wait()

    def threads_of(self, step: CallingNode) -> StepThreads:
        """The threads of a plain function."""
        if step not in self._threads:
            self._threads[step] = StepThreads(STEP_THREAD, step.concurrency)
        return self._threads[step]

    async def _hold_resources(self, opened: threading.Event) -> None:
        self._holder = asyncio.current_task()
        try:
            await self.resources.open()
            opened.set()
            await self._is_closing.wait()
        except BaseException as error:  # A task group in a resource cancels this when it fails.
            self._exit = await self.resources.close() or as_result(error)
            opened.set()
        else:
            await self.resources.close()

    def _add(self, calls: Sequence[Call]) -> None:
        for call in calls:
            caller = call.caller
            if (places := self._places.get(caller.step)) is None:
                places = self._places[caller.step] = _Places(caller.step.concurrency)
            places.add(next(self._numbers), call)
            if places.free_count:
                self._fill_places(places)

    def _fill_places(self, places: _Places) -> None:
        while places.free_count and (call := places.take()):
            places.free_count -= 1
            worker = asyncio.create_task(self._work(places, call), context=self._context.copy())
            self._workers.add(worker)
            worker.add_done_callback(self._workers.discard)

    async def _work(self, places: _Places, call: Call | None) -> None:
        """Hold one place while calls are ready. An asyncio task for each call would be slower."""
        worker = asyncio.current_task()
        assert worker is not None
        while call is not None:
            if not call.is_cancelled:
                for member in call.members or (call,):
                    member.caller.started_count += 1
                self._running[call] = worker
                try:
                    if call.caller.has_rate or self.pauses:
                        await self.wait_for_turn(call.caller.step)
                    with self._starting:
                        call.start(self._clock.monotonic_s())
                    function = call.caller.function
                    if call.message is not None:
                        step = call.caller.step.name
                        function = TRAIL.named_call(function, step, call.message, is_async=True)
                    call.result = await function(*call.arguments)
                except BaseException as error:  # The stage applies `on_error=` to it, or raises it.
                    call.result = as_result(error)
                del self._running[call]
                self.changed_s = self._clock.monotonic_s()
                if call.started_s is not None:
                    call.duration_s = self.changed_s - call.started_s
            places.leave(call)
            self._note_end(call)
            if worker.cancelling() or worker in self._cancelled or _has_changed(self._context):
                break  # The next call must inherit neither a cancellation nor a context variable.
            call = places.take()
        places.free_count += 1
        self._fill_places(places)

    def _note_end(self, call: Call) -> None:
        call.end()

    def _cancel_running(self, calls: Sequence[Call]) -> None:
        for call in calls:
            if call in self._running:
                self._cancel_worker(self._running[call])

    def _cancel_worker(self, worker: asyncio.Task[Any]) -> None:
        if worker not in self._cancelled:  # A second request would interrupt its cleanup.
            self._cancelled.add(worker)
            worker.add_done_callback(self._cancelled.discard)
            worker.cancel()

    async def _stop(self) -> None:
        """Cancel all calls and the asyncio tasks that steps have started, then stop the loop."""
        for places in self._places.values():
            places.ready.clear()
            for behind in places.ordering_keys.values():
                behind.clear()
        for worker in self._workers:
            self._cancel_worker(worker)
        if self._holder is not None:  # Resources may need their own asyncio tasks to close.
            await _cancel_all(set(self._workers))
            self._is_closing.set()
            await asyncio.wait([self._holder], timeout=STOP_WAIT_S)
        await _cancel_all(asyncio.all_tasks() - {asyncio.current_task()})
        for threads in self._threads.values():
            threads.close()
        asyncio.get_running_loop().stop()


async def _cancel_all(tasks: set[asyncio.Task[Any]]) -> None:
    for task in tasks:
        if not task.cancelling():  # A second request would interrupt its cleanup.
            task.cancel()
    if tasks:
        await asyncio.wait(tasks, timeout=STOP_WAIT_S)


def _has_changed(context: Context) -> bool:
    """Whether the running code has other context variables than these."""
    try:
        return copy_context() != context
    except Exception:  # It compares the values that are not the same objects.
        return True


def as_result(error: BaseException) -> BaseException:
    """Make a cancellation an ordinary failure, and unwrap a task group's `TableMovingError`."""
    if isinstance(error, asyncio.CancelledError):
        return concurrent.futures.CancelledError(*error.args).with_traceback(error.__traceback__)
    while isinstance(error, ExceptionGroup) and (moving := error.subgroup(TableMovingError)):
        error = moving.exceptions[0]
    return error
