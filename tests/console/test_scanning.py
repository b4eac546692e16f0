"""Pages of a scan, over logs with gaps and timestamps in any order."""

from functools import partial
from random import Random
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flowlog.base.clock import SystemClock
from flowlog.client.bounded import BoundedReader
from flowlog.client.errors import ClientError
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.client.polling import Polled
from flowlog.console.scanning import Scan

END = 60


def random_log(rng):
    """Full or nearly empty, with few matches or all."""
    kept, matching = rng.choice([0.05, 0.5, 1]), rng.choice([0.05, 0.5, 1])
    offsets = [offset for offset in range(END + 5) if rng.random() < kept]
    return {offset: (rng.randrange(50), rng.random() < matching) for offset in offsets}


logs = st.lists(st.integers().map(Random).map(random_log), min_size=1, max_size=3)
"""For each partition, by offset: the record's timestamp, and whether it matches."""


class Reader:
    """Gives a few records of each partition in a poll, as a consumer does."""

    def __init__(self, logs):
        self.logs, self.positions = logs, {}

    def assign(self, offsets):
        self.positions = dict(offsets)

    def unassign(self, part):
        del self.positions[part]

    def poll(self, _timeout_s, *, limit):
        polled = Polled()
        for part, position in self.positions.items():
            log = self.logs[part[1]]
            offsets = sorted(offset for offset in log if offset >= position)
            for offset in offsets[:3]:
                self.positions[part] = offset + 1
                polled.batches.setdefault(part, []).append(message(part, offset, log[offset][0]))
            if len(offsets) <= 3:
                polled.ends[part] = END + 5
        return polled


def message(part, offset, time_ms):
    fields = {"topic": part[0], "partition": part[1], "offset": offset, "timestamp": (1, time_ms)}
    names = (*fields, "key", "value", "headers")
    return SimpleNamespace(**{name: partial(fields.get, name) for name in names})


def scan_of(reader, limit, backwards, timeout_s=60):
    access = SimpleNamespace(
        clock=SystemClock(),
        open_reader=lambda **_: reader,
        offset_ranges=lambda parts: dict.fromkeys(parts, OffsetRange(0, END + 5)),
    )
    return Scan(
        BoundedReader(access, {}, patience_s=timeout_s),
        lambda record: reader.logs[record.partition][record.offset][1],
        lambda r: {"partition": r.partition, "offset": r.offset, "timestamp_ms": r.timestamp_ms},
        limit,
        backwards,
    )


@given(logs, st.integers(1, 9), st.booleans(), st.sampled_from([0, 60]))
def test_the_pages_have_every_match_once_in_its_partitions_order(logs, limit, backwards, budget_s):
    scan, found = scan_of(Reader(logs), limit, backwards), []
    left = {Partition("t", number): OffsetRange(2, END) for number in range(len(logs))}
    while left:
        page = scan.page(left, budget_s)
        assert len(page.records) <= limit
        assert page.left != left, "a page makes progress"
        found, left = found + page.records, page.left
    for number, log in enumerate(logs):
        matches = [
            offset for offset, (_, is_match) in log.items() if is_match and 2 <= offset < END
        ]
        offsets = [one["offset"] for one in found if one["partition"] == number]
        assert offsets == sorted(matches, reverse=backwards)


def test_a_scan_that_is_out_of_time_stops_after_one_window():
    scan = scan_of(Reader([dict.fromkeys(range(END), (0, False))]), limit=5, backwards=True)
    page = scan.page({Partition("t", 0): OffsetRange(0, END)}, budget_s=0)
    assert (page.scanned_count, page.left) == (5, {Partition("t", 0): OffsetRange(0, END - 5)})


def test_a_partition_that_stays_silent_is_an_error_and_not_an_empty_page():
    reader = Reader([{}])
    reader.poll = lambda _timeout_s, limit: Polled()
    with pytest.raises(ClientError, match="cannot read t-0"):
        scan_of(reader, 5, False, timeout_s=0.01).page({Partition("t", 0): OffsetRange(0, 1)})
