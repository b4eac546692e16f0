"""Kill, start, ask, and again; then read everything back."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from typing import Any

import confluent_kafka as ck
from confluent_kafka.admin import AdminClient, NewTopic

from flowlog.errors import FlowlogError
from tests.e2e.kill.brokers import KillableBroker, KillableCluster
from tests.e2e.kill.checker import broken_promises
from tests.e2e.kill.history import CommitRead, History, Outcome, TopicFacts
from tests.e2e.kill.load import (
    GROUP,
    PARTITION_COUNT,
    TOPIC,
    NewWorker,
    NumberProducer,
    NumberReader,
    Pace,
    client_settings,
    running,
)
from tests.e2e.kill.sharing import JobSharer
from tests.e2e.kill.side_topics import SideTopics, UncertainError, topic_facts, topic_id
from tests.waiting import Deadline, stretched, wait_until

_DEADLINE_S = 60.0
LIGHT_PAUSE_S = 0.5
"""Between the steps of a light load. The producer's is shorter, because it measures waits."""


def kill_again_and_again(
    broker: KillableBroker,
    *,
    rounds: int,
    seed: int,
    acks: str = "all",
    is_shared: bool = False,
    is_light: bool = False,
    workers: Sequence[NewWorker] = (),
    history: History | None = None,
    say: Callable[[str], None] = print,
) -> list[str]:
    """Run `rounds` rounds on a started broker; return the promises it broke.

    `is_shared`: a share group takes part. `is_light`: the load is throttled.
    `workers`: more clients. `history`: an empty one, for a caller that wants its counts.

    Raises:
        TimeoutError: it does not serve any more after a kill.
    """
    history = history or History()
    pause_s = LIGHT_PAUSE_S if is_light else 0
    pace = Pace(seed)
    _create_main_topic(broker.bootstrap, history)
    with ExitStack() as load:
        others = [*workers, *[JobSharer] * is_shared, NumberReader, partial(SideTopics, seed=seed)]
        for new_worker in others:
            load.enter_context(running(new_worker(broker.bootstrap, history), history, pause_s))
        producer = NumberProducer(broker.bootstrap, history, acks, is_light=is_light)
        load.enter_context(running(producer, history, pause_s / 4))
        for number in range(1, rounds + 1):
            _wait_for_progress(history)
            if is_light:  # Such runs have the time: the group must recover, too.
                _wait_for_reader(history)
            time.sleep(pace.life_s())  # The load runs on: this is how long, not what for.
            history.waits_s.append(0)
            _kill_and_start(broker, pace)
            _read_commits(broker.bootstrap, history)
            history.counts["rounds"] += 1
            say(f"round {number}: {_acknowledged(history)} records acknowledged")
            if history.complaints and acks == "all":
                break
        _wait_for_progress(history)
    broker.kill()  # Once more without load: what was flushed last must be there too.
    broker.start()
    outcome = _read_everything(broker.bootstrap, history)
    history.counts["records"] = _acknowledged(history)
    say(_in_words(history))
    return broken_promises(history, outcome)


def _in_words(history: History) -> str:
    counts = ", ".join(f"{count} {what}" for what, count in history.counts.most_common())
    return (
        f"{counts}, {len(history.seen)} records seen by a reader meanwhile, "
        f"{len(history.commits)} commits, {len(history.topics)} topics kept, "
        f"{len(history.deleted_topics)} deleted"
    )


def _kill_and_start(broker: KillableBroker, pace: Pace) -> None:
    broker.kill()
    if pace.dies_while_starting() and not isinstance(broker, KillableCluster):
        death = threading.Timer(pace.start_s(), broker.kill)
        death.start()
        with suppress(FlowlogError):  # It may die before it serves: that is the point.
            broker.start()
        death.join()
        broker.kill()
    broker.start()


def _create_main_topic(bootstrap: str, history: History) -> None:
    admin = AdminClient(client_settings(bootstrap))
    configs = {"segment.bytes": str(2**20)}  # Small, so that segments roll under the load.
    admin.create_topics([NewTopic(TOPIC, PARTITION_COUNT, config=configs)])[TOPIC].result(30)
    name = _until_answered(lambda: topic_id(admin, TOPIC))
    history.topics[TOPIC] = TopicFacts(name, PARTITION_COUNT)


def _acknowledged(history: History) -> int:
    return sum(len(numbers) for numbers in history.acknowledged.values())


def _wait_for_progress(history: History) -> None:
    """Wait until records are acknowledged again: the load has found the broker."""
    before = _acknowledged(history)
    wait_until(
        lambda: _acknowledged(history) != before,
        what="a record acknowledged",
        deadline_s=_DEADLINE_S,
        step=lambda: time.sleep(0.02),
    )


def _wait_for_reader(history: History) -> None:
    before = len(history.seen)
    wait_until(lambda: len(history.seen) > before, what="reading", deadline_s=_DEADLINE_S)


def _until_answered(ask: Callable[[], Any]) -> Any:
    deadline = Deadline(_DEADLINE_S)
    while True:
        try:
            return ask()
        except (ck.KafkaException, UncertainError) as error:
            deadline.check(f"no answer: {error}")


def _read_commits(bootstrap: str, history: History) -> None:
    # Before asking, note what had been acknowledged by then: the reader goes on meanwhile.
    known = len(history.commits)
    committed = _committed(bootstrap)
    events = [CommitRead(partition, offset) for partition, offset in committed.items()]
    history.commits[known:known] = events


def _committed(bootstrap: str) -> dict[int, int | None]:
    settings = {**client_settings(bootstrap), "group.id": GROUP}
    consumer = ck.Consumer(settings)
    try:
        wanted = [ck.TopicPartition(TOPIC, p) for p in range(PARTITION_COUNT)]
        found = _until_answered(lambda: consumer.committed(wanted, timeout=stretched(10)))
    finally:
        consumer.close()
    return {p.partition: p.offset if p.offset >= 0 else None for p in found}


def _read_everything(bootstrap: str, history: History) -> Outcome:
    admin = AdminClient(client_settings(bootstrap))
    committed = _committed(bootstrap)
    history.commits.extend(CommitRead(p, offset) for p, offset in committed.items())
    listed = _until_answered(lambda: admin.list_topics(timeout=stretched(10))).topics
    topics = {
        name: _until_answered(partial(topic_facts, admin, name, len(topic.partitions)))
        for name, topic in listed.items()
        if not name.startswith("__")
    }
    return Outcome(
        {p: read_log(bootstrap, TOPIC, p) for p in range(PARTITION_COUNT)}, committed, topics
    )


def read_log(bootstrap: str, topic: str, partition: int) -> list[tuple[int, int]]:
    consumer = ck.Consumer({**client_settings(bootstrap), "group.id": "auditor"})
    target = ck.TopicPartition(topic, partition, 0)
    try:
        _, end = _until_answered(
            lambda: consumer.get_watermark_offsets(target, timeout=stretched(10))
        )
        consumer.assign([target])
        return _read_up_to(consumer, end)
    finally:
        consumer.close()


def _read_up_to(consumer: Any, end: int) -> list[tuple[int, int]]:
    found: list[tuple[int, int]] = []
    deadline = Deadline(_DEADLINE_S)
    while (found[-1][0] + 1 if found else 0) < end:
        deadline.check(f"read {len(found)} records, up to {found[-1:]}, of {end}")
        for message in consumer.consume(10_000, 0.1):
            if message.error() is None:
                number = int(message.value().split(b" ", 1)[0])
                found.append((message.offset(), number))
    return found
