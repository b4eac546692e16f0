"""How a store takes the records of its changelog."""

from __future__ import annotations

from threading import Event, Thread
from unittest.mock import Mock

import flowlog as fl
from flowlog.client.errors import TIMED_OUT, ClientError
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.client.settings import ClientSettings
from flowlog.streams.runtime.restoring.follower import StoreToRestore
from flowlog.streams.runtime.restoring.restorer import RestoreJob, Restorer, are_in_order
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.topology.topology import TaskId
from flowlog.streams.transports.kafka.transport import KafkaTransport


def test_keys_are_in_order_also_where_a_few_are_not() -> None:
    ascending = [b"%05d" % number for number in range(1000)]
    assert are_in_order([b"last", *ascending, None, b"first"])
    assert not are_in_order([b"%05d" % (number * 7919 % 1000) for number in range(1000)])
    assert are_in_order([])


def test_jobs_can_be_cancelled_while_a_changelog_is_unavailable() -> None:
    app, asked = fl.App("app"), Event()
    app.topic("lines", value=str).count(name="seen")
    [(_, node)] = app.topology().stores()

    def offset_ranges(parts: list[Partition]) -> dict[Partition, OffsetRange]:
        asked.set()
        if any(part.number == 0 for part in parts):
            raise ClientError("no leader", code=TIMED_OUT)
        return dict.fromkeys(parts, OffsetRange(0, 0))

    stuck, beside, behind = (
        RestoreJob(TaskId(0, n), -1, [StoreToRestore(node, MemoryStore(), Partition("log", n))])
        for n in range(3)
    )
    restorer = Restorer(KafkaTransport(ClientSettings()), Mock(offset_ranges=offset_ranges))
    restorer.submit([stuck, beside])
    restorer.submit([behind])
    assert asked.wait(30)
    for job in behind, stuck:
        cancelling = Thread(target=restorer.cancel, args=(job,), daemon=True)
        cancelling.start()
        cancelling.join(30)
        assert not cancelling.is_alive()
    restorer.close()
    assert (beside.finished.is_set(), beside.error) == (True, None)
