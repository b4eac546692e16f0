"""A worker in a thread of the test, of any app."""

from __future__ import annotations

import json
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from types import TracebackType
from typing import Any, Self
from urllib.error import HTTPError, URLError
from urllib.request import ProxyHandler, Request, build_opener
from uuid import uuid4

from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition

import flowlog as fl
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.streams.runtime.worker import Worker
from flowlog.web.port_keys import without_fingerprint
from tests.http_login import login_headers
from tests.waiting import wait_until


class RunningWorker:
    """Runs until the block ends; `error` is what it ended with by itself."""

    def __init__(
        self,
        app: fl.App,
        bootstrap: str,
        state_dir: Path,
        *,
        http: str = "127.0.0.1:0",
        standbys: bool = False,
        transport: str | None = None,
        **client_config: str,
    ) -> None:
        self.error: BaseException | None = None
        self._headers = login_headers(client_config)
        self._stop = threading.Event()
        self.worker = Worker(
            app,
            bootstrap=bootstrap,
            state_dir=state_dir,
            http=http,
            client_config=client_config,
            standbys=standbys,
            transport=transport,
        )
        self.thread = threading.Thread(target=self._run)

    def __enter__(self) -> Self:
        self.thread.start()
        self.wait_until(self.is_ready, "ready")
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.stop()

    def stop(self) -> None:
        self._stop.set()
        self.thread.join()

    def _run(self) -> None:
        try:
            self.worker.run(self._stop)
        except BaseException as error:
            self.error = error

    def is_ready(self) -> bool:
        try:
            return self.worker.unready_reason() is None and self.worker.own_address != ""
        except AttributeError:  # still connecting
            return False

    def wait_until(self, reached: Callable[[], bool], what: str) -> None:
        """Wait for it while the worker runs."""

        def is_reached() -> bool:
            if self.error is not None:
                raise self.error
            try:
                return reached()
            except URLError, ConnectionError:  # It restarts, or its error comes next.
                return False

        wait_until(is_reached, what=what)

    def before_poll(self, action: Callable[[Any], None]) -> None:
        """Have the task thread call this with its `GroupInput`, which no other thread may use."""
        reader, is_done = self.worker._session.context.input, threading.Event()

        def poll(*arguments: Any, **options: Any) -> Any:
            del reader.poll
            action(reader)
            is_done.set()
            return reader.poll(*arguments, **options)

        reader.poll = poll
        self.wait_until(is_done.is_set, "polled")

    def ask(self, path: str) -> Any:
        """What its HTTP server answers; the status if that is not 200."""
        opener = build_opener(ProxyHandler({}))
        try:
            url = f"http://{without_fingerprint(self.worker.own_address)}{path}"
            with opener.open(Request(url, headers=self._headers), timeout=20) as answer:
                return json.loads(answer.read())
        except HTTPError as error:
            with error:
                return error.code

    def table(self, name: str) -> dict[str, Any]:
        """The entries of the partitions that it has."""
        answer = self.ask(f"/v1/tables/{name}?limit=10000&local=true")
        return {} if answer == 503 else {row["key"]: row["value"] for row in answer["entries"]}


@contextmanager
def producing(bootstrap: str, partitioner: str = "murmur2_random") -> Iterator[Producer]:
    """A producer that by default places keys as the workers do; all is acknowledged at the end.

    It is closed then: a traceback may keep it alive, and it would log the end of its broker.
    """
    producer = Producer(
        {
            "bootstrap.servers": bootstrap,
            "partitioner": partitioner,
            "linger.ms": 5,
            "queue.buffering.max.messages": 1_000_000,
        }
    )
    try:
        yield producer
        assert producer.flush(60) == 0
    finally:
        producer.purge()
        if hasattr(producer, "close"):  # The oldest confluent-kafka that we allow may lack it.
            producer.close()


@contextmanager
def counting_committed(bootstrap: str, topic: str, partitions: int) -> Iterator[Callable[[], int]]:
    """A function to poll: how many records were committed so far. It reads each of them once."""
    consumer = Consumer(
        {
            "bootstrap.servers": bootstrap,
            "group.id": uuid4().hex,
            "fetch.wait.max.ms": 100,
        }
    )
    count = 0

    def so_far() -> int:
        nonlocal count
        while messages := consumer.consume(10_000, 0):
            count += sum(message.error() is None for message in messages)
        return count

    with closing(consumer):
        consumer.assign([TopicPartition(topic, n, OFFSET_BEGINNING) for n in range(partitions)])
        yield so_far


def read_committed(bootstrap: str, topic: str, *, isolation: str = "read_committed") -> list[Any]:
    """All committed records of a topic; with `read_uncommitted`, the others too."""
    left = set(Cluster(ClientSettings(bootstrap=bootstrap)).partitions_of(topic))
    consumer = Consumer(
        {
            "bootstrap.servers": bootstrap,
            "group.id": uuid4().hex,
            "enable.partition.eof": True,
            "isolation.level": isolation,
            "fetch.wait.max.ms": 10,  # Only an empty fetch reports the end, also of a busy topic.
        }
    )
    consumer.assign([TopicPartition(topic, number, OFFSET_BEGINNING) for number in left])
    found = []
    try:
        while left:
            for message in consumer.consume(10_000, 0.1):
                if message.error() is None:
                    found.append(message)
                else:
                    assert message.error().name() == "_PARTITION_EOF", message.error()
                    left.discard(message.partition())
    finally:
        consumer.close()
    return found
