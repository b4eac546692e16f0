"""A bounded read gives exactly the committed records of its ranges, or says which it cannot give."""

import random

import pytest

from flowlog.client.bounded import BoundedReader
from flowlog.client.errors import ClientError
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.streams.transports.memory.admin import MemoryAdmin
from flowlog.streams.transports.memory.cluster import MemoryCluster
from flowlog.streams.transports.memory.log import Transaction
from flowlog.streams.transports.memory.readers import MemoryReader

ROW = None, b"", 1, None, None


def random_cluster(pick):
    cluster = MemoryCluster()
    cluster.create_topic("t", 2)
    for _ in range(20):
        transaction = pick.choice((None, Transaction(0)))
        for _ in range(pick.randint(1, 4)):
            cluster.write("t", ROW, pick.randrange(2), transaction)
        if transaction:
            cluster.end_transaction(transaction, is_aborted=pick.random() < 0.4)
    return cluster


@pytest.mark.parametrize("seed", range(100))
def test_each_record_is_read_once_or_reported_despite_errors_and_retention(seed, monkeypatch):
    pick, poll = random.Random(seed), MemoryReader.poll
    cluster = random_cluster(pick)
    logs = {Partition("t", n): cluster.log("t", n) for n in range(2)}
    ranges = {
        p: OffsetRange(*sorted(pick.choices(range(x.end_offset + 1), k=2))) for p, x in logs.items()
    }
    stored = {p: [one.offset() for one in log.read()[0]] for p, log in logs.items()}

    def faulty_poll(reader, timeout_s, *, limit):
        log = pick.choice(list(logs.values()))
        log.start_offset = min(log.end_offset, log.start_offset + pick.choice((0, 0, 0, 9)))
        polled = poll(reader, timeout_s, limit=pick.randint(1, 4))
        if pick.random() < 0.2:
            raise ClientError("the response is lost", code="TIMED_OUT")
        return polled

    def note_loss(part, offsets):
        assert offsets.end <= logs[part].start_offset
        found[part] += [at for at in stored[part] if offsets.start <= at < offsets.end]

    monkeypatch.setattr(MemoryReader, "poll", faulty_poll)
    found = {part: [] for part in logs}
    for message in BoundedReader(MemoryAdmin(cluster), ranges, on_deleted=note_loss):
        found[Partition("t", message.partition())].append(message.offset())
    assert found == {
        p: [at for at in stored[p] if x.start <= at < x.end] for p, x in ranges.items()
    }


def test_a_timeout_names_the_open_transaction_and_slow_progress_is_none():
    cluster = MemoryCluster()
    cluster.create_topic("t", 1)
    for transaction in None, None, None, Transaction(0):
        cluster.write("t", ROW, 0, transaction)
    reader = BoundedReader(MemoryAdmin(cluster), {Partition("t", 0): OffsetRange(0, 4)})
    for _ in range(3):
        cluster.clock.advance(3_600)
        assert reader.poll(limit=1).batches
    with pytest.raises(ClientError, match="t-0 at offset 3: a transaction is open"):
        list(reader)
