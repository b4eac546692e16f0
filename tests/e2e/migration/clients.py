"""The clients of a migration, and what they must have read in the end.

An idempotent producer writes numbers. A classic group copies them in transactions. Two groups of the
consumer protocol read the copies: one all the time, one only between the moves, from its committed offsets.
Two transactions stay open during each move; one is committed afterwards and one is aborted.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from typing import Any, Final

import confluent_kafka as ck
from confluent_kafka.admin import AdminClient, NewTopic

from tests.e2e.exactly_once.checker import broken_promises
from tests.e2e.exactly_once.copier import INPUT, OUTPUT, Copier, StartAgainError, transformed
from tests.e2e.exactly_once.reading import read_topic
from tests.e2e.exactly_once.rounds import DEADLINE_S, PARTITION_COUNT, Feeder
from tests.e2e.kill.history import History
from tests.e2e.kill.load import client_settings, running
from tests.e2e.kill.sharing import JobSharer
from tests.waiting import Deadline

from .nodes import MigratingCluster, say

HELD: Final = "held-open"
PAUSE_S: Final = 0.25
RECORDS_A_STEP: Final = 50

Values = dict[int, list[bytes]]


@dataclass
class Paced:
    """A worker with a pause after each step: the load is light."""

    work: Callable[[], object]
    end: Callable[[], object] = lambda: None

    def step(self) -> None:
        self.work()
        time.sleep(PAUSE_S)

    def finish(self) -> None:
        self.end()


class Clients:
    """Those that run all the time are given the addresses of the first nodes only."""

    def __init__(self, cluster: MigratingCluster) -> None:
        self._cluster = cluster
        self._history = History()
        admin = AdminClient(client_settings(cluster.bootstrap))
        topics = [NewTopic(name, PARTITION_COUNT) for name in (INPUT, OUTPUT, HELD)]
        for future in admin.create_topics(topics).values():
            future.result(DEADLINE_S)
        self._feeder = Feeder(cluster.bootstrap)
        self._copier: Copier | None = None
        self._read_live: Values = defaultdict(list)
        self._read_resumed: Values = defaultdict(list)
        self._held: list[bytes] = []

    @contextmanager
    def running(self, *, is_shared: bool) -> Iterator[None]:
        """The load; on leaving all that was written is copied and read."""
        reader = self._consumer("live")
        workers = [
            Paced(lambda: _read(reader, self._read_live), reader.close),
            Paced(self._copy, self._close_copier),
        ]
        if is_shared:
            sharer = JobSharer(self._cluster.bootstrap, self._history)
            workers.append(Paced(sharer.step, sharer.finish))
        with ExitStack() as stack:
            for worker in workers:
                stack.enter_context(running(worker, self._history))
            with running(Paced(lambda: self._feeder.feed(RECORDS_A_STEP)), self._history):
                yield
            self.catch_up(more=0)

    @contextmanager
    def open_transactions(self) -> Iterator[None]:
        """They begin on the nodes that serve now, and end on those that serve then."""
        settings = {**client_settings(self._cluster.bootstrap), "transaction.timeout.ms": 900_000}
        settings["topic.metadata.refresh.interval.ms"] = 1_000  # Idle clients must meet new nodes.
        producers = {n: ck.Producer({**settings, "transactional.id": n}) for n in ("kept", "gone")}

        def write() -> None:
            for name, producer in producers.items():
                producer.produce(HELD, f"{name} {len(self._held)}", partition=0)
                assert producer.flush(DEADLINE_S) == 0, "a transaction cannot write"
            self._held.append(b"kept %d" % len(self._held))

        for producer in producers.values():
            producer.init_transactions(DEADLINE_S)
            producer.begin_transaction()
        write()
        yield
        write()
        producers["kept"].commit_transaction(DEADLINE_S)
        producers["gone"].abort_transaction(DEADLINE_S)

    def catch_up(self, more: int = 2 * RECORDS_A_STEP) -> None:
        """Return once both groups have read what is written now, and `more` records."""
        wanted, deadline = self._feeder.count + more, Deadline(DEADLINE_S)
        with closing(self._consumer("resumed")) as reader:
            while min(counts := (_count(self._read_live), _count(self._read_resumed))) < wanted:
                deadline.check(f"{counts} of {wanted} read; {self._history.complaints}")
                _read(reader, self._read_resumed)
        say(f"{wanted} records are written, copied and read")

    def broken_promises(self) -> list[str]:
        """What was lost, duplicated or reordered, in the topics and for the groups."""
        fed, bootstrap = self._feeder.fed, self._cluster.bootstrap
        copies = {index: list(map(transformed, values)) for index, values in fed.items()}
        checks = {
            "the producer": (fed, read_topic(bootstrap, INPUT, PARTITION_COUNT)),
            "the copier": (copies, read_topic(bootstrap, OUTPUT, PARTITION_COUNT)),
            "the running group": (copies, self._read_live),
            "the resumed group": (copies, self._read_resumed),
            "the open transactions": ({0: self._held}, read_topic(bootstrap, HELD, 1)),
        }
        found = [
            f"{who}: {line}" for who, pair in checks.items() for line in broken_promises(*pair)
        ]
        return found + self._history.complaints

    def _consumer(self, group: str) -> Any:
        own = {"group.id": group, "group.protocol": "consumer", "auto.offset.reset": "earliest"}
        consumer = ck.Consumer({**client_settings(self._cluster.bootstrap), **own})
        consumer.subscribe([OUTPUT])
        return consumer

    def _copy(self) -> None:
        try:
            if self._copier is None:
                self._copier = Copier(self._cluster.bootstrap, "copier", in_transactions=True)
                self._copier.start()
            self._copier.step()
        except (StartAgainError, ck.KafkaException) as error:
            say(f"the copier restarts: {error}")
            self._close_copier()

    def _close_copier(self) -> None:
        if self._copier is not None:
            self._copier.close()
            self._copier = None


def _read(consumer: Any, values: Values) -> None:
    for message in consumer.consume(10_000, 0.1):
        if message.error() is None:
            values[message.partition()].append(message.value())


def _count(values: Values) -> int:
    return sum(len(values[index]) for index in range(PARTITION_COUNT))
