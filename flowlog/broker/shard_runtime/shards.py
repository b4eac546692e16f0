"""`Shards`: the shards of one internal topic that this broker leads, and the task that drives them.

Shards are loaded and unloaded as partition leadership changes. One task serves the deadlines of all
of them: it sleeps until the earliest, and a write that brings an earlier one wakes it.

A *shard* is a coordinator's state for one partition of its internal topic.

`Coordinator`, the base class of all coordinators, routes each key to its shard.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Coroutine, Iterator
from typing import Any, Final, Protocol

import anyio
from anyio.abc import TaskGroup
from kio.schema.errors import ErrorCode

from flowlog.base.clock import Clock
from flowlog.broker.background_tasks import report_failure, retrying
from flowlog.errors import KafkaError

from .machine import CommitLog, Machine, partition_for
from .runtime import ShardRuntime, ShardState

logger = logging.getLogger(__name__)

FAILED_TIMER_PAUSE_S: Final = 1.0
PAUSED_MS: Final = 200
"""A timer this late indicates that the whole process was paused."""
READ_FIRST_S: Final = 0.2


class Lease(Protocol):
    """The interface that tells whether other brokers may have taken over this one's partitions."""

    @property
    def is_in_doubt(self) -> bool:
        """Whether others may lead by now, unless the voters are only electing a controller."""
        ...

    @property
    def is_cut_off(self) -> bool:
        """Whether clients must look for other brokers. All shards are loaded anew before this ends."""
        ...


class DeadlineTimer:
    """A timer that sleeps until the earliest deadline, and wakes for an earlier one."""

    def __init__(self, clock: Clock, next_deadline_ms: Callable[[], int | None]) -> None:
        """Args:
        next_deadline_ms: the earliest deadline now, on the monotonic clock; None: there is none.
        """
        self._clock = clock
        self._next_deadline_ms = next_deadline_ms
        self._wake = anyio.Event()
        self._sleeping_until_ms: int | None = None

    async def wait(self) -> int:
        """Return when something may be due; how many milliseconds late (negative: early)."""
        self._wake = anyio.Event()
        deadline_ms = self._sleeping_until_ms = self._next_deadline_ms()
        if deadline_ms is None:
            await self._wake.wait()
            return 0
        with anyio.move_on_after((deadline_ms - self._clock.monotonic_ms()) / 1000):
            await self._wake.wait()
        return self._clock.monotonic_ms() - deadline_ms

    def on_deadline(self, deadline_ms: int) -> None:
        """Wake the timer if this deadline is earlier than the one it is waiting for."""
        if self._sleeping_until_ms is None or deadline_ms < self._sleeping_until_ms:
            self._wake.set()


class Shards[M: Machine[Any]]:
    """The shards that this broker leads, by partition. `M` is the type of their state machines.

    Deadlines and delayed commits are handled only while `run` runs.
    """

    def __init__(
        self,
        topic: str,
        *,
        clock: Clock,
        new_machine: Callable[[], M],
        open_log: Callable[[int], CommitLog],
    ) -> None:
        self.lease: Lease | None = None
        """None on a standalone broker."""
        self._topic = topic
        self._clock = clock
        self._new_machine = new_machine
        self._open_log = open_log
        self._shards: dict[int, ShardRuntime[M]] = {}
        self._awaited: set[int] = set()
        """Partitions that `suspend` has closed, and that are still led here."""
        self._tasks: TaskGroup | None = None
        self._not_started: list[Callable[[], Coroutine[Any, Any, None]]] = []
        self._timer = DeadlineTimer(clock, self._next_deadline_ms)

    async def load(self, partition: int) -> None:
        """Begin to serve a partition: replay its log, then answer. Does nothing when it is served.

        A log that cannot be read leaves the partition unserved, with one line in our log.
        """
        self._awaited.discard(partition)
        present = self._shards.get(partition)
        if present is not None and present.state is not ShardState.CLOSED:
            return
        name = f"{self._topic}-{partition}"
        try:
            log = self._open_log(partition)
        except KafkaError as error:  # Its topic was deleted.
            logger.warning("%s cannot be loaded: %s", name, error)
            return
        shard: ShardRuntime[M] = ShardRuntime(
            name,
            self._new_machine(),
            log,
            self._clock,
            spawn=self._spawn,
            on_deadline=self._timer.on_deadline,
        )
        self._shards[partition] = shard
        try:
            await shard.load()
        except (ValueError, OSError, KafkaError) as error:
            logger.error("%s cannot be loaded: %s", name, error)
            shard.close()

    def unload(self, partition: int) -> None:
        """Stop serving a partition; parked requests fail with NOT_COORDINATOR."""
        self._awaited.discard(partition)
        shard = self._shards.pop(partition, None)
        if shard is not None:
            shard.close()

    def unload_all(self) -> None:
        for partition in (*self._shards, *self._awaited):
            self.unload(partition)

    def suspend(self) -> None:
        """Unload all shards, which `load` is going to bring back."""
        partitions = {*self._shards, *self._awaited}
        self.unload_all()
        self._awaited = partitions

    def get(self, partition: int) -> ShardRuntime[M]:
        """The shard that serves a partition.

        Raises:
            KafkaError: NOT_COORDINATOR or COORDINATOR_LOAD_IN_PROGRESS.
        """
        shard = self._shards.get(partition)
        if shard is None or self._is_cut_off:
            raise KafkaError(ErrorCode.not_coordinator)
        shard.check_active()
        return shard

    def all_active(self) -> list[ShardRuntime[M]]:
        """Every shard, for a listing that must not be short.

        Raises:
            KafkaError: COORDINATOR_NOT_AVAILABLE or COORDINATOR_LOAD_IN_PROGRESS.
        """
        if self._is_cut_off:
            raise KafkaError(ErrorCode.coordinator_not_available)
        if self._awaited:
            raise KafkaError(ErrorCode.coordinator_load_in_progress)
        shards = list(self)
        for shard in shards:
            shard.check_active()
        return shards

    def check_current(self) -> None:
        """Raise KafkaError COORDINATOR_LOAD_IN_PROGRESS if another broker may have newer state.

        A write needs no such check, because the followers do not take it from a deposed leader.
        """
        if self.lease is not None and self.lease.is_in_doubt:
            raise KafkaError(ErrorCode.coordinator_load_in_progress)

    @property
    def _is_cut_off(self) -> bool:
        return self.lease is not None and self.lease.is_cut_off

    async def wait_loaded(self, partition: int) -> None:
        """Return once the partition is served, or not being loaded; `get` tells which."""
        shard = self._shards.get(partition)
        if shard is not None:
            await shard.wait_loaded()

    def __iter__(self) -> Iterator[ShardRuntime[M]]:
        """Every shard that is loading or served."""
        return (
            shard for shard in tuple(self._shards.values()) if shard.state is not ShardState.CLOSED
        )

    async def run(self) -> None:
        """Serve deadlines and commits until cancelled."""
        async with anyio.create_task_group() as tasks:
            self._tasks = tasks
            while self._not_started:
                tasks.start_soon(retrying, self._not_started.pop())
            try:
                await retrying(self._serve_deadlines)
            finally:
                self._tasks = None

    def _next_deadline_ms(self) -> int | None:
        deadlines = (
            shard.machine.next_deadline_ms() for shard in self if shard.state is ShardState.ACTIVE
        )
        return min(
            (deadline_ms for deadline_ms in deadlines if deadline_ms is not None), default=None
        )

    async def _serve_deadlines(self) -> None:
        while True:
            if await self._timer.wait() > PAUSED_MS:
                # Members whose heartbeats wait in their sockets are alive: read those first.
                await anyio.sleep(READ_FIRST_S)
            now_ms = self._clock.monotonic_ms()
            has_failed = False
            for shard in self:
                deadline_ms = shard.machine.next_deadline_ms()
                if deadline_ms is not None and deadline_ms <= now_ms:
                    has_failed |= not self._on_timer(shard)
            if has_failed:
                await anyio.sleep(FAILED_TIMER_PAUSE_S)

    def _on_timer(self, shard: ShardRuntime[M]) -> bool:
        """Run the shard's timers; return False on a bug, so that other timers keep running."""
        try:
            shard.on_timer()
        except Exception as error:
            report_failure(f"a timer of {self._topic}", error)
            return False
        return True

    def _spawn(self, function: Callable[[], Coroutine[Any, Any, None]]) -> None:
        if self._tasks is None:
            self._not_started.append(function)
        else:
            self._tasks.start_soon(retrying, function)


class Coordinator[M: Machine[Any]]:
    """Base class of the group, transaction and share state coordinators; `M` is a shard's state machine.

    `run` is its background task; `load` and `unload` follow the leadership of the topic's partitions.
    """

    def __init__(
        self, shards: Shards[M], partition_count: Callable[[], int | None], default_count: int
    ) -> None:
        """Args:
        partition_count: how many partitions the topic has; None before it is made.
        default_count: how many it will be made with.
        """
        self._shards = shards
        self._partition_count = partition_count
        self._default_count = default_count

    async def run(self) -> None:
        """Serve timers and commits until cancelled."""
        await self._shards.run()

    async def load(self, partition: int) -> None:
        """Take over a partition of the topic; does nothing if it is ours already."""
        await self._shards.load(partition)

    def unload(self, partition: int) -> None:
        """Give up a partition: its parked requests fail with NOT_COORDINATOR."""
        self._shards.unload(partition)

    def depend_on(self, lease: Lease) -> None:
        """Serve only as far as the lease allows."""
        self._shards.lease = lease

    def suspend(self) -> None:
        """Give up all partitions until they are loaded again, which gives members new sessions."""
        self._shards.suspend()

    def shutdown(self) -> None:
        """Give up all partitions, so that no connection is kept open by a parked request."""
        self._shards.unload_all()

    @property
    def has_all_partitions(self) -> bool:
        """Whether every partition of the topic is loading or served here."""
        return len(list(self._shards)) == (self._partition_count() or 0)

    def partition_for(self, key: str) -> int:
        """The partition that holds a group, a transactional id, or a share partition's state."""
        return partition_for(key, self._partition_count() or self._default_count)

    def _shard(self, key: str) -> ShardRuntime[M]:
        """Raises `KafkaError` while the key is not served here."""
        return self._shards.get(self.partition_for(key))
