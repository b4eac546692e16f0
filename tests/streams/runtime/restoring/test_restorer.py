"""How a store takes the records of its changelog."""

from __future__ import annotations

import time
from threading import Event, Thread
from unittest.mock import Mock

import pytest

import flowlog as fl
from flowlog.client.errors import TIMED_OUT, ClientError
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.client.settings import ClientSettings
from flowlog.streams.runtime.restoring.restorer import (
    RestoreJob,
    Restorer,
    StoreToRestore,
    _Running,
    are_in_order,
)
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.state.store import StorePosition
from flowlog.streams.stored.changelog import STALE_AFTER_MS
from flowlog.streams.topology.topology import TaskId
from flowlog.streams.transports.kafka.transport import KafkaTransport


def test_keys_are_in_order_also_where_a_few_are_not() -> None:
    ascending = [b"%05d" % number for number in range(1000)]
    assert are_in_order([b"last", *ascending, None, b"first"])
    assert not are_in_order([b"%05d" % (number * 7919 % 1000) for number in range(1000)])
    assert are_in_order([])


@pytest.mark.parametrize(
    ("age_ms", "end_offset", "start_offset"),
    [
        pytest.param(STALE_AFTER_MS - 60_000, 20, 10, id="recent"),
        pytest.param(STALE_AFTER_MS + 1, 20, 0, id="may have missed deletes"),
        pytest.param(STALE_AFTER_MS + 1, 11, 10, id="old, but lacks only a marker"),
        pytest.param(0, 9, 0, id="ahead of its changelog"),
    ],
)
def test_a_store_starts_over_if_its_changelog_cannot_update_it(
    age_ms: int, end_offset: int, start_offset: int
) -> None:
    app, store = fl.App("app"), MemoryStore()
    app.topic("lines", value=str).count(name="seen")
    [(_, node)] = app.topology().stores()
    now_ms = time.time_ns() // 1_000_000
    store.write(
        [(b"ada", b"row")], StorePosition(10, changelog_id="id", current_ms=now_ms - age_ms)
    )
    item = StoreToRestore(node, store, Partition("changelog", 0))
    running = _Running(
        RestoreJob(TaskId(0, 0), -1, [item]), item, OffsetRange(0, end_offset), now_ms
    )
    assert (running.start_offset, store.get(b"ada") is not None) == (start_offset, start_offset > 0)
    running.finish()
    assert (store.position().changelog_id, store.position().current_ms >= now_ms) == ("id", True)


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
