"""A table's feed that reads on after a repartition, when the changelog is compacted already."""

import pytest

import flowlog as fl
from flowlog.client.offsets import Partition
from flowlog.client.records import ReceivedRecord
from flowlog.errors import FlowlogError
from flowlog.streams.connection.following import Batch
from flowlog.streams.connection.sources import TableChanges

KEYS = "abcdefgh"


def compacted(t, start):
    """One poll of these partitions. A feed learns of new partitions only after it."""
    batch = Batch()
    for part, offset in start.items():
        messages, batch.offsets[part] = t._worker.logs(part.topic)[part.number].read(offset)
        latest = sorted({one.key(): one for one in messages}.values(), key=lambda x: x.offset())
        batch.records += map(ReceivedRecord.of, latest)
    return batch


def test_moved_rows_end_an_earlier_feed_and_are_no_deletes_for_a_later_one():
    app = fl.App("shop")
    latest = app.topic("numbers", key=str, value=int).to_table(name="latest")

    def feed(count, *, snapshot):
        source = TableChanges(t._connection, latest._as_node(), snapshot=snapshot)
        source.start(t._connection)
        parts = [Partition(source.topic, number) for number in range(count)]
        return source, t._connection.offsets(parts, "earliest" if snapshot else "now")

    with app.test(partitions=2) as t:
        for key in KEYS:
            t.send("numbers", 1, key=key)
        stalled, start = feed(2, snapshot=False)
        t.deploy(app, partitions=4)
        with pytest.raises(FlowlogError, match="have moved"):
            stalled.take(compacted(t, start))

        later, start = feed(4, snapshot=True)
        chunk = later.take(compacted(t, start))
        assert dict(map(later.decode, chunk.items)) == dict.fromkeys(KEYS, 1)
        t.send("numbers", None, key="a")
        chunk = later.take(compacted(t, chunk.offsets))
        assert list(map(later.decode, chunk.items)) == [("a", None)]
