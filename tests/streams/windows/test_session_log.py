"""Sessions that are logged under their start, against the same sessions under their end."""

import random
from operator import add

import pytest

from flowlog.streams.operators.fold import Fold
from flowlog.streams.operators.windows.window_choice import make_window_table
from flowlog.streams.records import Tombstone
from flowlog.streams.serdes.serde import INT
from flowlog.streams.state.entry import pack_value
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.state.store import StorePosition
from flowlog.streams.windows.emit import ON_CLOSE, ON_UPDATE
from flowlog.streams.windows.keys import NEW_ROWS, span_store_key_of_changelog
from flowlog.streams.windows.kinds import SessionWindow
from flowlog.streams.windows.session_log import SessionLog, SessionRecords

WINDOW = SessionWindow(5, 4, 40)
FOLD = Fold("sum", lambda total, n: total + n if n else Tombstone, int, merge=add)


class Logged:
    """A table, its changelog, and the changelog in which each session has the key of its row."""

    def __init__(self, emit=ON_UPDATE):
        self.store, self.log, self.plain_log, self.now_ms = MemoryStore(), [], [], 0
        self.form = SessionLog(WINDOW.wait_ms, self.store)
        self.table = make_window_table(
            self.store, INT, FOLD, WINDOW, emit=emit, stream_time_ms=-1, on_failure=None
        )

    def commit(self, *records, is_named=True):
        for key, number, time_ms in records:
            self.now_ms = max(self.now_ms, time_ms)
            self.table.process([(key, number, time_ms, None, self.now_ms)])
            self.table.advance(self.now_ms)
        flushed = self.table.flush()
        self.plain_log += flushed.changelog
        if is_named:
            self.form.write(flushed, self.now_ms)
        self.log += flushed.changelog
        self.store.write(flushed.changes, StorePosition())
        self.table.written(self.now_ms)


def restore(store, records):
    rows = {
        span_store_key_of_changelog(key): value and pack_value(time_ms, value)
        for key, value, time_ms in records
    }
    SessionLog(WINDOW.wait_ms, store).read(rows)
    store.write(rows.items(), StorePosition())


def compacted(records):
    last = {key: at for at, (key, _, _) in enumerate(records)}
    return [record for at, record in enumerate(records) if last[record[0]] == at]


def latest(records):
    return {key: (value, time_ms) for key, value, time_ms in compacted(records) if value}


def test_extending_a_session_writes_no_delete_and_a_reader_still_gets_one():
    logged = Logged()
    for time_ms in range(1, 30, 3):
        logged.commit((b"k", 1, time_ms))
    assert len(logged.log) == 10
    assert len({key for key, _, _ in logged.log}) == 1
    for first in (0, 4):  # A feed may begin in the middle of a session.
        reader = SessionRecords()
        found = [row for record in logged.log[first:] for row in reader.of(0, record)]
        assert found == logged.plain_log[max(0, 2 * first - 1) :]


@pytest.mark.parametrize("emit", [ON_UPDATE, ON_CLOSE], ids=["update", "close"])
@pytest.mark.parametrize("seed", range(10))
def test_standbys_and_feeds_get_the_same_sessions_whatever_compaction_removes(emit, seed):
    pick, logged = random.Random(seed), Logged(emit)
    standby, reader, seen, read_count = MemoryStore(), SessionRecords(), [], 0
    for number in range(150):
        times = (max(0, logged.now_ms + pick.randint(-12, 5)) for _ in range(pick.randint(1, 4)))
        records = [(pick.choice([b"a", b"b"]), pick.randint(0, 15), ms) for ms in times]
        logged.commit(*records, is_named=number >= 20)  # A changelog may begin with plain records.
        if pick.random() < 0.3:
            missed, read_count = compacted(logged.log[read_count:]), len(logged.log)
            for part in missed[: (cut := pick.randint(0, len(missed)))], missed[cut:]:
                restore(standby, part)
            assert list(standby.scan(b"", None)) == list(logged.store.scan(b"", None))
            seen += (row for record in missed for row in reader.of(0, record))
            reader.forget_closed(2 * WINDOW.wait_ms)
            assert latest(seen) == latest(logged.plain_log)
    assert any(NEW_ROWS in key for key, _, _ in logged.log)
