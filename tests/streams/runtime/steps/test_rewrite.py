"""A task writes its rows again, a restore starts there, and feeds show no change for it."""

import logging
import re
import shutil
from uuid import uuid4

import pytest

import flowlog as fl
from flowlog.client.cluster import Cluster
from flowlog.client.offsets import Partition
from flowlog.client.records import ReceivedRecord
from flowlog.client.settings import ClientSettings
from flowlog.streams.connection.following import Batch
from flowlog.streams.connection.sources import TableChanges
from flowlog.streams.control.resources.changelog_reading import changelog_messages
from flowlog.streams.runtime import committer
from flowlog.streams.runtime.restoring import restorer, start_search
from flowlog.streams.runtime.steps import rewrite
from flowlog.streams.state.entry import pack_value
from flowlog.streams.state.layout import Expiry, row_per_key
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.state.store import StorePosition
from flowlog.streams.stored.restore_start import START_HEADER, start_in
from flowlog.streams.transports.kafka.admin import KafkaAdmin

LATER_MS = rewrite.PAUSE_MS


@pytest.fixture
def eager(monkeypatch):
    for name, value in {"SLACK_BYTES": 3_000, "PAUSE_MS": 0, "STEP_ROWS": 2}.items():
        monkeypatch.setattr(rewrite, name, value)
    monkeypatch.setattr(start_search, "OFFSETS_MIN", 1)
    monkeypatch.setattr(committer, "STORE_FLUSH_S", 0)


def rewrite_of(row_count, value=b"1"):
    store = MemoryStore()
    rows = [(b"%06d" % number, pack_value(5, value)) for number in range(row_count)]
    store.write(rows, StorePosition(70, changelog_id="id"))
    return rewrite.Rewrite(store, row_per_key(Expiry.NEVER), 3, 0, 0)


def deletes(size_bytes):
    return [(bytes(size_bytes // 4), None, 0)] * 4


def test_a_start_is_named_only_after_the_commit_of_the_last_rows():
    one = rewrite_of(600)
    assert not one.step(deletes(9_000_000), LATER_MS - 1)
    steps = [(len(one.step([(b"000001", b"2", 6)], LATER_MS)), one.headers) for _ in range(5)]
    assert [count for count, _ in steps] == [0, 0, 500, 99, 0]
    assert [bool(headers) for _, headers in steps] == [False] * 4 + [True]

    class Last:
        headers, offset = staticmethod(lambda: one.headers), staticmethod(lambda: 900)

    assert one.headers[0][0] == START_HEADER
    assert [start_in(Last, *of) for of in [("id", 3), ("copy", 3), ("id", 4)]] == [70, 0, 0]


def test_rows_that_were_rolled_back_move_no_start():
    one = rewrite_of(5)
    one.step(deletes(9_000_000), LATER_MS)
    assert one.step(deletes(4), LATER_MS)
    one.cancel()
    assert (one.step(deletes(4), LATER_MS), one.headers) == ([], None)


@pytest.mark.parametrize(
    ("value_bytes", "changes"),
    [
        pytest.param(10, deletes(7_000_000), id="a short changelog"),
        pytest.param(100_000, deletes(9_000_000), id="mostly live rows"),
        pytest.param(10_000, [(b"k", bytes(20_000_000), 0)], id="what compaction removes"),
        pytest.param(600_000, deletes(40_000_000), id="rows near the limit"),
    ],
)
def test_nothing_is_written_again_for(value_bytes, changes):
    one = rewrite_of(10, bytes(value_bytes))
    one.step(changes, LATER_MS)
    assert not any(one.step(deletes(4), LATER_MS) for _ in range(20))


@pytest.mark.thorough
def test_restores_start_late_and_feeds_show_each_change_once(eager, each_broker, tmp_path, caplog):
    app = fl.App(f"app{uuid4().hex[:8]}", partitions=1)
    numbers = app.topic(f"{app.name}-numbers", key=str, value=int)
    latest = numbers.to_table(name="latest")
    part = Partition(app.topology().changelog_of(latest._as_node()), 0)
    sent = [("old", 7), ("gone", 1), *(("busy", number) for number in range(24))]

    def running(folder):
        return app.running(each_broker.bootstrap, state_dir=str(tmp_path / folder), http=None)

    with running("first") as client, client.changes(latest) as feed:
        for key, value in sent:
            client.send(numbers, value, key=key)
            assert next(feed) == (key, value)
    stale = shutil.copytree(tmp_path / "first", tmp_path / "stale")
    with running("first") as client, client.changes(latest) as feed:
        for key, value in [("gone", None), *sent[2:]]:
            client.send(numbers, fl.Tombstone if value is None else value, key=key)
            assert next(feed) == (key, value)

    admin = KafkaAdmin(Cluster(ClientSettings(each_broker.bootstrap)))
    ranges = admin.offset_ranges([part])
    messages = list(changelog_messages(admin, ranges))
    assert sum(one.key() == b"old" for one in messages) > 2
    for folder in "empty", stale:
        caplog.clear()
        with caplog.at_level(logging.INFO, restorer.log.name), running(folder) as client:
            assert [client.get(latest, key) for key in ("old", "gone", "busy")] == [7, None, 23]
        assert int(re.search(r"restored (\d+) records", caplog.text)[1]) < len(messages) / 2

    with app.connect(each_broker.bootstrap) as client:
        slow = TableChanges(client._connection, latest._as_node(), snapshot=False, after={part: 0})
        slow.start(client._connection)
        slow.take(Batch([], {part: 0}))
        compacted = sorted({one.key(): one for one in messages}.values(), key=lambda x: x.offset())
        chunk = slow.take(Batch(list(map(ReceivedRecord.of, compacted)), {part: ranges[part].end}))
        assert dict(map(slow.decode, chunk.items)) == {"old": 7, "gone": None, "busy": 23}
