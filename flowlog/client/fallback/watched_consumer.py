"""A consumer that ends the process if librdkafka deadlocks, so that a supervisor restarts it.

librdkafka's threads can deadlock when brokers die one after the other. Polls then return nothing, and
other calls never return. Such a consumer cannot be closed either.

confluent-kafka holds the GIL in some of these calls, so the worker cannot replace the consumer.
`SIGALRM` is no way out: it belongs to the app, and does not end a container's first process.
"""

from __future__ import annotations

import logging
import os
import threading
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from flowlog.client.polling import TopicPart
from flowlog.errors import FlowlogError

from .exit_timer import ExitTimer

log: Final = logging.getLogger("flowlog.client")

PATIENCE_S: Final = 120.0
PROBE_S: Final = 5.0
TICK_S: Final = 1.0
EXIT_CODE: Final = 1
_STUCK: Final = FlowlogError(
    "a call into the Kafka client does not return, so it has probably deadlocked",
    code="CLIENT_STUCK",
)
_LAST_WORDS: Final = f"error[{_STUCK.code}]: {_STUCK}. The process exits; start it again"


@dataclass(slots=True)
class _Call:
    """A call in progress. Its time is counted in ticks, so a pause of the process is not counted."""

    left_s: float


class WatchedConsumer:
    """A wrapper of confluent-kafka's Consumer that ends the process if a call never returns.

    It has the Consumer's methods. One thread uses it.

    A thread of its own watches the calls. Those that do not wait for a broker hold the GIL, which
    stops that thread too, so they also run under an `ExitTimer`.
    """

    def __init__(self, consumer: Any, *, group_wait_s: float = 0.0) -> None:
        """`group_wait_s`: how long a commit, or leaving the group, may wait for the coordinator."""
        self._consumer = consumer
        self._group_wait_s = group_wait_s
        self._call: _Call | None = None
        self._next_probe_s = time.monotonic() + PROBE_S
        self._timer = ExitTimer(PATIENCE_S, _LAST_WORDS, EXIT_CODE)
        self._closed = threading.Event()
        self._thread = threading.Thread(target=self._watch, name="flowlog-client", daemon=True)
        self._thread.start()

    def __getattr__(self, name: str) -> Callable[..., Any]:
        """The methods that do not wait for a broker."""
        return partial(self._run_local, getattr(self._consumer, name))

    def poll(self, timeout_s: float) -> Any:
        self._maybe_probe()
        return self._run(PATIENCE_S, self._consumer.poll, timeout_s)

    def consume(self, limit: int, timeout_s: float) -> Any:
        self._maybe_probe()
        return self._run(PATIENCE_S, self._consumer.consume, limit, timeout_s)

    def committed(self, partitions: list[Any], *, timeout: float) -> Any:
        return self._run(PATIENCE_S, self._consumer.committed, partitions, timeout=timeout)

    def commit(self, **options: Any) -> Any:
        return self._run(PATIENCE_S + self._group_wait_s, self._consumer.commit, **options)

    def seen_ends(self, parts: Collection[TopicPart]) -> dict[TopicPart, int]:
        """The high watermarks that it has cached. A failed fetch leaves none."""
        ends: dict[TopicPart, int] = self._run_local(_seen_ends, self._consumer, parts)
        return ends

    @contextmanager
    def in_callback(self) -> Iterator[None]:
        """The time in a rebalance callback is the worker's, and does not count for the poll."""
        outer = self._call
        self._call = None
        try:
            yield
        finally:
            self._call = outer

    def close(self) -> None:
        """Close the consumer, and stop watching. A rebalance callback may hang in it with the GIL."""
        limit_s = PATIENCE_S + self._group_wait_s
        try:
            with closing(ExitTimer(limit_s, _LAST_WORDS, EXIT_CODE)) as timer, timer:
                self._run(limit_s, self._consumer.close)
        finally:
            self._closed.set()
            self._thread.join()
            self._timer.close()

    def _maybe_probe(self) -> None:
        if time.monotonic() >= self._next_probe_s:
            self._next_probe_s = time.monotonic() + PROBE_S
            self._run_local(self._consumer.assignment)  # librdkafka's main thread has to answer.

    def _run_local(self, method: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        with self._timer:
            return self._run(PATIENCE_S, method, *arguments, **options)

    def _run(
        self, limit_s: float, method: Callable[..., Any], *arguments: Any, **options: Any
    ) -> Any:
        outer = self._call
        self._call = _Call(limit_s)
        try:
            return method(*arguments, **options)
        finally:
            self._call = outer

    def _watch(self) -> None:
        while not self._closed.wait(TICK_S):
            if (call := self._call) is not None:
                call.left_s -= TICK_S
                if call.left_s < 0:
                    log.critical(_LAST_WORDS)
                    os._exit(EXIT_CODE)


def _seen_ends(consumer: Any, parts: Collection[TopicPart]) -> dict[TopicPart, int]:
    from confluent_kafka import TopicPartition

    ends = {}
    for part in parts:
        with suppress(Exception):  # the partition is being revoked
            _, end = consumer.get_watermark_offsets(TopicPartition(*part), cached=True)
            if end >= 0:
                ends[part] = end
    return ends
