"""The data that accidents happen to: made once by real clients, then copied for each accident.

`orders` and `payments` have several segments in each of two partitions, `payments` is written in
transactions of which every second is aborted, `prices` is compacted, and the group `billing` has
committed offsets. The backup is from the middle: `returns` was deleted and `refunds` made since.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final, NamedTuple

from tests.accidents.promises import COMPACTED, Partition, Promises
from tests.accidents.site import Site, Snapshot
from tests.waiting import wait_until

SEGMENT: Final = {"segment.bytes": "8192"}
TOPICS: Final = {
    "orders": (2, {**SEGMENT, "max.message.bytes": "500000"}),
    "payments": (2, SEGMENT),
    COMPACTED: (1, {**SEGMENT, "cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.01"}),
    "returns": (1, SEGMENT),
}
RECORDS: Final = 200


class RealData(NamedTuple):
    """What every site is a copy of."""

    now: Snapshot
    backup: Snapshot


def prepare(folder: Path) -> RealData:
    """Run a broker through a short life; return its data at the end and from the middle."""
    root = folder / "first"
    root.mkdir(parents=True)
    site = Site(root, Promises())
    site.properties["log.cleaner.backoff.ms"] = "100"
    try:
        site.start()
        for topic, (partitions, settings) in TOPICS.items():
            site.clients.make_topic(topic, partitions, settings)
        _write(site)
        site.stop()
        backup = site.snapshot(folder / "backup")
        site.start()
        site.clients.admin.delete_topics(["returns"])["returns"].result(30)
        del site.promises.records[Partition("returns", 0)], site.promises.settings["returns"]
        site.clients.make_topic("refunds", 1, SEGMENT)
        _write(site)
        wait_until(lambda: _is_compacted(site), what="compacted")
        site.stop()
        return RealData(site.snapshot(folder / "now"), backup)
    finally:
        site.remove()


def _write(site: Site) -> None:
    clients = site.clients
    for partition in list(site.promises.records):
        if partition.topic != "payments":
            error = clients.produce(partition, RECORDS)
            assert not error, error
    payments = [Partition("payments", 0), Partition("payments", 1)]
    error = clients.transact(payments, RECORDS // 10, rounds=10)
    if error == "NOT_COORDINATOR":  # so it is at times on a very busy machine: once more
        error = clients.transact(payments, RECORDS // 10, rounds=10)
    assert not error, error
    clients.commit([Partition("orders", 0), Partition("orders", 1)])


def _is_compacted(site: Site) -> bool:
    """Whether old values have left the files."""
    written = set(site.promises.records[Partition(COMPACTED, 0)].values())
    return len(written & site.values_on_disk()) < len(written) // 2
