"""Periodic broker tasks: retention, checkpoints, flushes, closing idle connections."""

from __future__ import annotations

import gc
import logging
from collections.abc import Awaitable, Callable, Set
from functools import partial
from typing import Final

import anyio
from anyio import to_thread
from anyio.lowlevel import checkpoint

from flowlog.base.clock import Clock
from flowlog.base.logs import RARELY
from flowlog.broker.background_tasks import attempt, retrying
from flowlog.broker.connection import Connection
from flowlog.broker.node import Node
from flowlog.broker.request_memory import RequestMemory
from flowlog.broker.storage.files.environment import DISK_ERRORS
from flowlog.broker.storage.partition_log import PartitionLog
from flowlog.broker.storage.recovery_point import NextPoint
from flowlog.errors import KafkaError

logger = logging.getLogger(__name__)

HOUR_MS: Final = 3600 * 1000
FLUSH_CHECK_MS: Final = 1000
POINT_INTERVAL_MS: Final = 10_000
NOTE_INTERVAL_MS: Final = 1000
FILES_CHECKED_AT_ONCE: Final = 200
MEMORY_CHECK_MS: Final = 1000
DELETED_LOGS_MAX: Final = 200

Duty = Callable[[], Awaitable[None]]


class Housekeeping:
    """The scheduler of the broker's periodic tasks, which runs each at its own interval.

    A task that fails is logged and retried.

    A log that is damaged or being deleted does not hold up the other logs.
    """

    def __init__(
        self,
        node: Node,
        connections: Set[Connection],
        request_memory: RequestMemory,
        clock: Clock,
    ) -> None:
        self._node = node
        self._connections = connections
        self._request_memory = request_memory
        self._clock = clock
        self._unchecked: list[PartitionLog] = []
        self._deleted_count = 0
        self._is_ahead: bool | None = None
        """Whether the clock jumped ahead and is not trusted yet; None before the first check."""

    async def run(self) -> None:
        """Run until cancelled."""
        await attempt(self._expiry_ms)
        await attempt(self._keep_reserve)
        config = self._node.config
        duties: list[tuple[int, Duty]] = [
            (config.integer("log.retention.check.interval.ms"), self._apply_retention),
            (config.integer("log.flush.offset.checkpoint.interval.ms"), self._checkpoint),
            (NOTE_INTERVAL_MS, self._note_written),
            (NOTE_INTERVAL_MS, self._check_files),
            (FLUSH_CHECK_MS, self._flush_by_time),
            (FLUSH_CHECK_MS, self._flush_sealed),
            (POINT_INTERVAL_MS, self.move_recovery_points),
            (FLUSH_CHECK_MS, self._check_stalled_flushes),
            (MEMORY_CHECK_MS, self._free_request_memory),
            (MEMORY_CHECK_MS, self._free_deleted_logs),
            (MEMORY_CHECK_MS, self._notice_disconnects),
        ]
        if (idle_ms := config.integer("connections.max.idle.ms")) > 0:
            duties.append((max(idle_ms // 10, 100), self._close_idle))
        async with anyio.create_task_group() as tasks:
            for interval_ms, duty in duties:
                tasks.start_soon(retrying, self._every, interval_ms, duty)

    async def _every(self, interval_ms: int, duty: Duty) -> None:
        last_logged = ""
        while True:
            await anyio.sleep(interval_ms / 1000)
            try:
                await duty()
                last_logged = ""
            except (OSError, KafkaError) as error:
                if str(error) != last_logged:  # A full disk stays full for a while.
                    logger.error("%s: %s", getattr(duty, "__name__", "housekeeping"), error)
                last_logged = str(error)

    async def _expiry_ms(self) -> int:
        """The time used for expiry; logs once when it departs from the wall clock."""
        now_ms = self._clock.now_ms()
        expiry_ms = self._node.expiry.at(now_ms=now_ms, monotonic_ms=self._clock.monotonic_ms())
        was_ahead = self._is_ahead
        self._is_ahead = expiry_ms != now_ms
        if self._is_ahead and not was_ahead:
            logger.log(
                logging.INFO if was_ahead is None else logging.WARNING,  # Downtime is normal.
                "clock.ahead: the clock jumped ahead by %.1f hours, or the broker was down that"
                " long. Deletion by age is paused for an hour. If the clock is wrong, correct it"
                " before then",
                (now_ms - expiry_ms) / HOUR_MS,
            )
            note = partial(
                self._node.directory.note_clock_ahead, trusted_time_ms=expiry_ms, now_ms=now_ms
            )
            await to_thread.run_sync(note)
        return expiry_ms

    async def _apply_retention(self) -> None:
        now_ms = await self._expiry_ms()
        holds = self._node.holds
        held = await holds.look_up(
            led.log
            for led in self._node.partitions
            if led.log.config.is_deleted_by_retention and holds.stops_retention(led.topic)
        )
        for partition in self._node.partitions.local_replicas():
            try:
                held_from = held.for_retention(partition)
                partition.log.apply_retention(now_ms, partition.high_watermark, held_from=held_from)
            except KafkaError as error:
                logger.error("%s", error)
            partition.log.expire_producers(now_ms)
            await checkpoint()  # requests go first

    async def _checkpoint(self) -> None:
        self._node.partitions.note_high_watermarks()
        await self._node.directory.write_checkpoints()
        await self._keep_reserve()

    async def _keep_reserve(self) -> None:
        try:
            await to_thread.run_sync(self._node.reserve.keep)
        except OSError as error:
            logger.warning("storage.reserve: %s", error)

    async def _note_written(self) -> None:
        self._node.directory.note_written()

    async def _check_files(self) -> None:
        """Check for replaced segment files, a bounded number of logs per call."""
        if not self._unchecked:
            self._unchecked = [log for log in self._node.directory.all() if log.has_files]
        for _ in range(min(len(self._unchecked), FILES_CHECKED_AT_ONCE)):
            self._unchecked.pop().stop_writes_if_replaced()
            await checkpoint()  # requests go first

    async def _flush_by_time(self) -> None:
        for led in self._node.partitions:
            led.start_flush()  # Nobody waits for some of a coordinator's records.
        now_ms = self._clock.now_ms()
        for partition in self._node.partitions.local_replicas():
            if partition.log.flusher.take_turn(now_ms):
                try:
                    await self._node.group_commit.flush(partition.log)
                except KafkaError as error:
                    logger.debug("%s", error)  # Deleted meanwhile: there is nothing to flush.

    async def _flush_sealed(self) -> None:
        """Flush sealed segments and checkpoint the recovery points, so that crash recovery can skip
        them.

        One log after the other: a segment may be a gigabyte, and clients need the disk too.
        """
        was_flushed = False
        for partition in self._node.partitions.local_replicas():
            if partition.log.flusher.has_sealed:
                try:
                    await self._node.group_commit.flush_sealed(partition.log)
                    was_flushed = True
                except KafkaError as error:
                    logger.debug("%s", error)  # Deleted meanwhile: there is nothing to flush.
        if was_flushed:
            await self._checkpoint()

    async def move_recovery_points(self) -> None:
        """Flush the logs that have many new batches, so that crash recovery can skip those too."""
        logs = [replica.log for replica in self._node.partitions.local_replicas()]
        points: dict[PartitionLog, NextPoint | None] = {}
        try:
            for log in logs:
                if log.point_file.is_due(log):
                    points[log] = await self._write_point(log)
            if any(points.values()):
                await self._checkpoint()
            for log, point in points.items():
                if point is not None and not log.is_closed:
                    log.point_file.publish(log, point)
                    await checkpoint()  # requests go first
        finally:
            for log in points:
                log.point_file.tidy()

    async def _write_point(self, log: PartitionLog) -> NextPoint | None:
        """Flush a log and write its next recovery point; None if it gets none.

        A failure costs only time at the next start. A failed flush is reported by the flusher.
        """
        try:
            if (taken := log.point_file.take(log)) is None:
                return None
            await self._node.group_commit.flush(log)
            await to_thread.run_sync(log.point_file.write, taken[1])
        except (*DISK_ERRORS, KafkaError) as error:
            logger.debug("%s gets no new recovery point: %s", log.name, error)
            return None
        return taken[0]

    async def _check_stalled_flushes(self) -> None:
        """Log them. If the metadata is out of date because of one, send clients to other brokers."""
        for log, waited_s in self._node.group_commit.stalled().items():
            logger.warning(
                "storage.slow: a sync of %s has been running for %d s. Check the disk of %s",
                log.name,
                waited_s,
                log.directory,
                extra=RARELY,
            )
        if self._node.quorum is not None and self._node.quorum.is_left_behind:
            logger.warning(
                "storage.slow: this broker cannot store the cluster's metadata. It gives up its"
                " partitions and clients until the disk responds",
                extra=RARELY,
            )
            for connection in tuple(self._connections):
                connection.abort()

    async def _free_request_memory(self) -> None:
        if self._request_memory.has_waiting:
            now_ms = self._clock.monotonic_ms()
            for connection in tuple(self._connections):
                connection.close_if_slow_to_send(now_ms)

    async def _free_deleted_logs(self) -> None:
        """Run the garbage collector once many logs have been deleted.

        A log and its reader form a reference cycle, and the collector rarely runs by itself.
        """
        deleted_count = self._node.directory.deleted_count
        if deleted_count - self._deleted_count > DELETED_LOGS_MAX:
            self._deleted_count = deleted_count
            self._unchecked.clear()
            gc.collect()

    async def _notice_disconnects(self) -> None:
        for connection in tuple(self._connections):
            connection.end_wait_if_closed()

    async def _close_idle(self) -> None:
        idle_ms = self._node.config.integer("connections.max.idle.ms")
        now_ms = self._clock.monotonic_ms()
        for connection in tuple(self._connections):
            if connection.was_active:
                connection.was_active = False
                connection.last_active_ms = now_ms
            elif connection.is_idle and connection.last_active_ms < now_ms - idle_ms:
                connection.close_idle()
