"""Topics for the loads: made, awaited, counted, deleted."""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager
from uuid import uuid4

from confluent_kafka import KafkaError, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic, OffsetSpec

from benchmarks.secure import client_settings
from benchmarks.servers import Server

_WAIT_S = 30.0


@contextmanager
def fresh_topic(
    server: Server, partitions: int = 1, config: dict[str, str] | None = None
) -> Iterator[str]:
    """A topic that can be produced to; deleted afterwards."""
    topic = f"bench-{uuid4().hex[:8]}"
    create_topics(server, [topic], partitions, config)
    wait_led(server, [topic])
    try:
        yield topic
    finally:
        delete_topics(server, [topic])


def create_topics(
    server: Server, topics: Sequence[str], partitions: int, config: dict[str, str] | None = None
) -> None:
    """Make them all with one request."""
    admin = _admin(server)  # Kept until the answer is there: a freed handle answers no more.
    new = [NewTopic(topic, partitions, -1, config=config or {}) for topic in topics]
    _wait_for(admin.create_topics(new).values(), KafkaError.TOPIC_ALREADY_EXISTS)


def delete_topics(server: Server, topics: Sequence[str]) -> None:
    admin = _admin(server)
    _wait_for(admin.delete_topics(list(topics)).values(), KafkaError.UNKNOWN_TOPIC_OR_PART)


def _wait_for(futures: Iterable[Future[None]], already_done: int) -> None:
    """On a busy disk Apache Kafka forwards a request twice, and the second one gets that error."""
    for future in futures:
        try:
            future.result(_WAIT_S)
        except KafkaException as error:
            if error.args[0].code() != already_done:
                raise


def wait_led(server: Server, topics: Sequence[str]) -> None:
    """Return when every partition has a leader: Apache Kafka answers before that is so."""
    deadline = time.monotonic() + _WAIT_S
    while time.monotonic() < deadline:
        try:
            end_offsets(server, topics)
        except KafkaException:
            time.sleep(0.05)
            continue
        return
    raise TimeoutError(f"{len(topics)} topics were not led within {_WAIT_S} s")


def leader_ports(server: Server, topic: str) -> list[int]:
    """Where requests for each partition have to go."""
    found = _admin(server).list_topics(topic, timeout=_WAIT_S)
    partitions = found.topics[topic].partitions
    return [found.brokers[partitions[index].leader].port for index in sorted(partitions)]


def end_offsets(server: Server, topics: Sequence[str]) -> int:
    """The sum of the topics' end offsets."""
    admin = _admin(server)
    found = admin.list_topics(timeout=_WAIT_S).topics
    wanted = {
        TopicPartition(topic, partition): OffsetSpec.latest()
        for topic in topics
        for partition in (found[topic].partitions if topic in found else [0])
    }
    return sum(future.result(_WAIT_S).offset for future in admin.list_offsets(wanted).values())


def expect_records(server: Server, topics: Sequence[str], wanted: int) -> None:
    """Raise RuntimeError unless the topics hold so many records. With acks=1 followers may lag."""
    deadline = time.monotonic() + _WAIT_S
    while (found := end_offsets(server, topics)) < wanted and time.monotonic() < deadline:
        time.sleep(0.05)  # There is nothing to wait on but the end offsets.
    if found != wanted:
        raise RuntimeError(f"{wanted} records were produced, {found} are there")


def _admin(server: Server) -> AdminClient:
    return AdminClient({**client_settings(server.port), "log_level": 0})
