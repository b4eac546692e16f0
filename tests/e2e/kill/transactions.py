"""Transactions as part of the load, with the faults that happen between a client and its brokers.

Produce requests are replayed on new connections. Produce and EndTxn arrive late, in the next transaction.
A producer is replaced in the middle of a transaction, and continues. In the end a reader of committed
records must see the committed transactions, complete and once, and nothing else.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable
from contextlib import closing
from functools import partial
from typing import Final

import confluent_kafka as ck
from kio.schema.errors import ErrorCode

from tests.conformance.connection import ClosedError
from tests.e2e.exactly_once.checker import broken_promises
from tests.e2e.exactly_once.reading import read_topic
from tests.e2e.kill.history import History
from tests.e2e.kill.load import PARTITION_COUNT, client_settings, create_topic
from tests.e2e.waiting import ask_committed
from tests.e2e.zombies.raw_producer import NOT_YET, RawProducer
from tests.waiting import Deadline

DEADLINE_S: Final = 90.0
TIMEOUT_MS: Final = 300_000
"""Longer than any fault, so that no transaction may be aborted for its age."""
RETRIABLE: Final = NOT_YET | {
    ErrorCode.kafka_storage_error,
    ErrorCode.network_exception,
    ErrorCode.not_enough_replicas,
    ErrorCode.not_enough_replicas_after_append,
    ErrorCode.not_leader_or_follower,
    ErrorCode.request_timed_out,
    ErrorCode.unknown_topic_or_partition,
}


def final_answer(request: Callable[[], ErrorCode]) -> ErrorCode:
    """Retry a request as a client would."""
    deadline = Deadline(DEADLINE_S)
    while True:
        try:
            error = request()
        except ClosedError:
            error = ErrorCode.network_exception
        if error not in RETRIABLE:
            return error
        deadline.check(f"{request}: still {error.name}")
        time.sleep(0.1)


def succeed(request: Callable[[], ErrorCode]) -> None:
    error = final_answer(request)
    assert error is ErrorCode.none, f"{request}: {error.name}"


class Transactor:
    """Transactions over some partitions and a group's offset; a tenth is aborted."""

    def __init__(self, bootstrap: str, history: History, *, version: int, delays: bool) -> None:
        """`delays`: send late requests. Only transaction version 2 is safe from them (KIP-890)."""
        self._bootstrap, self._history, self._delays = bootstrap, history, delays
        self._name = f"transactions-v{version}"
        self._random = random.Random(version)
        self._committed: dict[int, list[bytes]] = {p: [] for p in range(PARTITION_COUNT)}
        self._offset = ck.OFFSET_INVALID
        self._number = 0
        self._late: list[Callable[[], ErrorCode]] = []
        create_topic(bootstrap, self._name)
        self._producer = RawProducer(bootstrap, self._name, version, timeout_ms=TIMEOUT_MS)
        succeed(self._producer.initialize)

    def step(self) -> None:
        """The second one begins while the markers of the first are under way."""
        self._transact()
        self._transact()

    def _transact(self) -> None:
        rng, producer, name = self._random, self._producer, self._name
        self._number += 1
        value = b"%d" % self._number
        partitions = rng.sample(range(PARTITION_COUNT), rng.randint(1, PARTITION_COUNT))
        for partition in partitions:
            self._write(partition, value)
            self._deliver_late_requests()
        has_offset = rng.random() < 0.3
        if has_offset:
            succeed(partial(producer.commit_offset, name, name, self._number))
        if rng.random() < 0.05:
            self._fence(partitions[0])
            return
        is_commit = rng.random() >= 0.1
        if self._delays and rng.random() < 0.2:
            old = producer.snapshot()
            self._late = [
                partial(old.end, commit=is_commit),
                partial(old.write, name, partitions[0], b"late"),
            ]
        succeed(partial(producer.end, commit=is_commit))
        self._history.counts["transactions"] += 1
        if is_commit:
            self._offset = self._number if has_offset else self._offset
            for partition in partitions:
                self._committed[partition].append(value)

    def _write(self, partition: int, value: bytes) -> None:
        before = self._producer.snapshot()
        succeed(partial(self._producer.add_and_write, self._name, partition, value))
        if self._random.random() < 0.25:
            before.close()
            succeed(partial(before.write, self._name, partition, value))
            self._history.counts["replayed requests"] += 1

    def _deliver_late_requests(self) -> None:
        while self._late:
            final_answer(self._late.pop())
            self._history.counts["delayed requests"] += 1

    def _fence(self, partition: int) -> None:
        zombie = self._producer.snapshot()
        succeed(self._producer.initialize)
        write = partial(zombie.write, self._name, partition, b"zombie")
        for request in (write, partial(zombie.end, commit=True)):
            if final_answer(request) is ErrorCode.none:
                self._history.complaints.append(f"not fenced: {request}")
        self._history.counts["fenced producers"] += 1

    def finish(self) -> None:
        with closing(self._producer):
            succeed(self._producer.initialize)  # Succeeds once the last markers are written.
        found = read_topic(self._bootstrap, self._name, PARTITION_COUNT)
        broken = broken_promises(self._committed, found)
        settings = {**client_settings(self._bootstrap), "group.id": self._name}
        with closing(ck.Consumer(settings)) as consumer:
            [position] = ask_committed(consumer, [ck.TopicPartition(self._name, 0)])
        if position.offset != self._offset:
            broken.append(f"the group is at {position.offset}, not at {self._offset}")
        self._history.complaints += [f"{self._name}: {line}" for line in broken]


TRANSACTORS: Final = (
    partial(Transactor, version=1, delays=False),
    partial(Transactor, version=2, delays=True),
)
