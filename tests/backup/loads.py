"""Writers whose records show whether a cut is consistent. Each writes 0, 1, 2 ... to its topic."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from typing import Any

from confluent_kafka import Consumer, Producer, TopicPartition
from kio.schema.errors import ErrorCode

from flowlog.base.clock import SystemClock
from flowlog.client.settings import Address, ClientSettings, parse_bootstrap
from flowlog.client.wire_client import WireClient
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from flowlog.wire import messages
from tests.backup.site import committed, read
from tests.waiting import wait_until

PARTITIONS = 3
Load = Callable[[str], Iterator[None]]
"""Takes the bootstrap address, and yields after each step."""


def chain(bootstrap: str) -> Iterator[None]:
    """No transactions: each record is sent to the next partition once the last is acknowledged."""
    settings = {"enable.idempotence": True, "linger.ms": 0}
    producer = Producer({"bootstrap.servers": bootstrap, **settings})
    for number in range(10**9):
        producer.produce("chain", str(number), partition=number % PARTITIONS)
        assert producer.flush(60) == 0
        yield


def first_version(bootstrap: str) -> Iterator[None]:
    """librdkafka's transactions: to all partitions, with an offset. Every fifth is aborted."""
    settings = {"transactional.id": "first", "linger.ms": 0, "retry.backoff.ms": 5}
    producer = Producer({"bootstrap.servers": bootstrap, **settings})
    with closing(Consumer({"bootstrap.servers": bootstrap, "group.id": "first"})) as consumer:
        group = consumer.consumer_group_metadata()
    producer.init_transactions(60)
    for number in range(10**9):
        producer.begin_transaction()
        for index in range(PARTITIONS):
            producer.produce("first", str(number), partition=index)
        offsets = [TopicPartition("chain", 0, 0, str(number))]
        producer.send_offsets_to_transaction(offsets, group, 60)
        producer.flush(60)
        (producer.abort_transaction if number % 5 == 4 else producer.commit_transaction)(60)
        yield


def second_version(bootstrap: str) -> Iterator[None]:
    """Transactions of KIP-890, in which each has an epoch of its own."""
    addresses = parse_bootstrap(bootstrap)
    with closing(WireClient(ClientSettings(bootstrap))) as client:

        def call(key: int, version: int, request: Any, row: Any = lambda it: it) -> Any:
            """Ask one broker after the other, until one accepts."""
            accepted = []

            def accepts(address: Address) -> bool:
                accepted[:] = [row(client.call(address, request, (version, version)))]
                return accepted[0].error_code == ErrorCode.none

            wait_until(lambda: any(map(accepts, addresses)), what=f"request {key} served")
            return accepted[0]

        find = messages.find_coordinator.FindCoordinatorRequest(key="second", key_type=1)
        call(10, 3, find)
        me = {"transactional_id": "second"}
        init = messages.init_producer_id.InitProducerIdRequest
        given = call(22, 5, init(**me, transaction_timeout_ms=60_000))
        for number in range(10**9):
            ids = {"producer_id": given.producer_id, "producer_epoch": given.producer_epoch}
            record = Record(None, b"%d" % number, timestamp_ms=SystemClock().now_ms())
            batch = build_batch([record], **ids, base_sequence=0, is_transactional=True)
            for index in range(PARTITIONS):
                m = messages.produce
                rows = (m.PartitionProduceData(index=index, records=batch),)
                topics = (m.TopicProduceData(name="second", partition_data=rows),)
                request = m.ProduceRequest(**me, acks=-1, timeout_ms=30_000, topic_data=topics)
                call(0, 12, request, lambda it: it.responses[0].partition_responses[0])
            end = messages.end_txn.EndTxnRequest(**me, **ids, committed=number % 5 != 4)
            given = call(26, 5, end)
            yield


@contextmanager
def running(bootstrap: str, *loads: Load) -> Iterator[Callable[[], None]]:
    """Run the loads; the function waits until each has made some more steps."""
    stopped, steps = threading.Event(), dict.fromkeys(loads, 0)

    def run(load: Load) -> None:
        with closing(load(bootstrap)) as stepping:
            while not stopped.is_set():
                next(stepping)
                steps[load] += 1

    def wait_for_steps() -> None:
        before = dict(steps)

        def have_stepped() -> bool:
            for future in futures:
                if future.done():
                    future.result()
            return all(steps[load] > before[load] + 1 for load in loads)

        wait_until(have_stepped, what="at work", deadline_s=120)

    with ThreadPoolExecutor(len(loads)) as threads:
        futures = [threads.submit(run, load) for load in loads]
        try:
            yield wait_for_steps
        finally:
            stopped.set()
    for future in futures:
        future.result()


def check_chain(bootstrap: str) -> None:
    numbers = sorted(int(row.value) for row in read(bootstrap, "chain"))
    assert numbers, "nothing was written"
    assert numbers == list(range(len(numbers))), "a record is there without an earlier one"


def check_transactions(bootstrap: str, topic: str) -> None:
    rows = read(bootstrap, topic)
    last = max(int(row.value) for row in rows)
    expected = [number for number in range(last + 1) if number % 5 != 4]
    for index in range(PARTITIONS):
        found = [int(row.value) for row in rows if row.partition == index]
        assert found == expected, f"a transaction is half there in {topic}-{index}"
    if topic == "first":
        assert committed(bootstrap, "first", "chain")[1] == str(last)
