"""Keeps the rows of a database's transactions until the views' task has all their other rows too.

Each exchange has a queue for each partition of a source that feeds it. A queue is in the order of the rows'
positions (see `log_positions`), and passes on those up to a *bound*, which `frontiers` chooses:

    orders-0      10  12 | 15            The bound is 13. So the view gets the transactions 10 and 12,
    payments-0    10     |               and the order of 15 waits for its payment.
    payments-1        12 |

It shares the store of the inbox:

    "w" | exchange | 00 | topic | 00 | partition, uint32 | offset, uint64 | place, uint32   ->  a waiting load
    "o" | topic | 00 | partition, uint32   ->  the offset below which that partition's rows have arrived
    "c" | view                             ->  the view's `Cut`
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Final, NamedTuple

import msgspec

from flowlog.streams.log_positions import LogPosition
from flowlog.streams.state.entry import PendingWrites, without_timestamp
from flowlog.streams.state.store import Store, prefix_end

from .commit_batches import InputOffset, Load, Run, pack, split_load, unpack_load

NOTHING: Final = LogPosition(-1, -1)
EVERYTHING: Final = LogPosition(2**63, 0)

_LOADS: Final = b"w"
_OFFSETS: Final = b"o"
_CUTS: Final = b"c"
_PLACE_BYTES: Final = 12


class Cut(msgspec.Struct, array_like=True):
    """How far a view has come in the logs of its sources.

    positions: by topic, the latest position of which the view may have rows.
    has_begun: whether the view has had a whole answer.
    """

    positions: dict[str, LogPosition] = {}
    has_begun: bool = False


_unpack_cut: Final = msgspec.msgpack.Decoder(Cut).decode


class WaitingLoad(NamedTuple):
    """A load in a queue, with its key in the store."""

    row_key: bytes
    load: Load

    @property
    def offset(self) -> int:
        """That of its part in the gather topic."""
        return int.from_bytes(self.row_key[-_PLACE_BYTES:-4])

    @property
    def position(self) -> LogPosition:
        """That of its first row. A row without one waits only for the rows before it."""
        return self.load.runs[0].position or NOTHING


class _Queue:
    """The waiting loads of one exchange from one partition.

    It has only the first of them in memory, and those that came since the last commit.
    """

    def __init__(self, store: Store, head: WaitingLoad, *, is_stored: bool) -> None:
        self.head = head
        self.prefix = head.row_key[:-_PLACE_BYTES]
        self.unwritten: deque[WaitingLoad] = deque()
        self._store = store
        self._may_have_stored = is_stored

    def __iter__(self) -> Iterator[WaitingLoad]:
        yield self.head
        if self._may_have_stored:
            rows = self._store.scan(self.head.row_key + b"\0", prefix_end(self.prefix))
            yield from (_stored_load(*row) for row in rows)
        yield from self.unwritten

    def pop(self) -> bool:
        """Make the next load the head. Returns False if there is none."""
        loads = iter(self)
        next(loads)
        if (following := next(loads, None)) is None:
            return False
        if self.unwritten and following is self.unwritten[0]:
            self.unwritten.popleft()
            self._may_have_stored = False
        self.head = following
        return True

    def written(self) -> None:
        self._may_have_stored |= bool(self.unwritten)
        self.unwritten.clear()


class WaitingRows:
    """The queues of the views' task, and what it knows of the rows that have passed them.

    Until `follow` has named an exchange's view, its queues pass on nothing.
    """

    def __init__(self, store: Store, writes: PendingWrites) -> None:
        self._store = store
        self._writes = writes
        self._views: Mapping[str, str | None] = {}
        self._queues = {queue.prefix: queue for queue in self._stored_queues()}
        self.bounds: dict[tuple[str, str], LogPosition] = {}
        """By view and topic, the position up to which rows are passed on."""
        self.cuts = {
            row_key[1:].decode(): _unpack_cut(value) for row_key, value in self._rows_of(_CUTS)
        }
        self._offsets = {
            (row_key[1:-5].decode(), int.from_bytes(row_key[-4:])): int.from_bytes(value)
            for row_key, value in self._rows_of(_OFFSETS)
        }

    def follow(self, views: Mapping[str, str | None]) -> None:
        """Name the view of each exchange that this code has; None if that view waits for no source."""
        self._views = views

    def keep_cuts(self, views: Collection[str]) -> None:
        """Delete the cuts of all other views. If one of them returns, it begins like a new one."""
        for view in self.cuts.keys() - views:
            del self.cuts[view]
            self._writes.delete(_CUTS + view.encode(), 0)

    # What arrives

    def maybe_keep(self, load: Load, offset: int, place: int) -> bool:
        """Queue a load that has to wait, and return whether it has.

        Rows without a position do not wait. But a key's changes must stay in order. So if they change a key
        that has a waiting change, they go to the end of the queue, and all of that is passed on at once.
        """
        if not load.runs:
            return False
        prefix = b"%b%b\0%b\0" % (_LOADS, load.exchange.encode(), load.topic.encode())
        prefix += load.partition.to_bytes(4)
        queue = self._queues.get(prefix)
        if load.runs[0].position is None:
            earlier = [run for waiting in queue or () for run in waiting.load.runs]
            if not _may_share_keys(earlier, load.runs):
                return False
            if view := self._views.get(load.exchange):
                self.raise_cut(view, load.topic, max(run.position or NOTHING for run in earlier))
        waiting = WaitingLoad(prefix + offset.to_bytes(8) + place.to_bytes(4), load)
        self._writes.put(waiting.row_key, pack(load), 0, is_new=True)
        if queue is None:
            self._queues[prefix] = _Queue(self._store, waiting, is_stored=False)
        else:
            queue.unwritten.append(waiting)
        return True

    def note_offsets(self, offsets: Iterable[InputOffset]) -> None:
        """Note that the rows of these partitions have arrived, up to these offsets."""
        for topic, partition, offset in offsets:
            if self._offsets.get((topic, partition)) != offset:
                self._offsets[topic, partition] = offset
                row_key = b"%b%b\0%b" % (_OFFSETS, topic.encode(), partition.to_bytes(4))
                self._writes.put(row_key, offset.to_bytes(8), 0, is_new=False)

    def has_received(self, topic: str, ends: Iterable[int]) -> bool:
        """Whether a topic's rows have arrived up to these offsets, which are in the order of its partitions."""
        return all(self._offsets.get((topic, number), 0) >= end for number, end in enumerate(ends))

    # What waits

    def heads(self) -> Iterator[tuple[str, WaitingLoad]]:
        """The first load of each queue that waits for a bound, with its view."""
        for queue in self._queues.values():
            if view := self._views.get(queue.head.load.exchange):
                yield view, queue.head

    def unknown_loads(self, exchanges: Collection[str]) -> Iterator[WaitingLoad]:
        """The loads that wait for any other exchange."""
        for queue in self._queues.values():
            if queue.head.load.exchange not in exchanges:
                yield from queue

    def discard(self, row_keys: Iterable[bytes]) -> None:
        """Forget the queues that have these `unknown_loads`."""
        for row_key in row_keys:
            self._queues.pop(row_key[:-_PLACE_BYTES], None)

    # What is passed on

    @property
    def has_due_rows(self) -> bool:
        return any(map(self._is_due, self._queues.values()))

    def take(self) -> WaitingLoad | None:
        """The next rows that are within their bound; None if there are none."""
        if (queue := next(filter(self._is_due, self._queues.values()), None)) is None:
            return None
        row_key, load = queue.head
        bound = self._bound_of(load)
        positions = [run.position or NOTHING for run in load.runs]
        count = next((at for at, position in enumerate(positions) if position > bound), None)
        if view := self._views[load.exchange]:
            self.raise_cut(view, load.topic, max(positions[:count]))
        if count is not None:
            load, rest = split_load(load, count)
            queue.head = WaitingLoad(row_key, rest)
            self._writes.put(row_key, pack(rest), 0, is_new=False)
        else:
            self._writes.delete(row_key, 0)
            if not queue.pop():
                del self._queues[queue.prefix]
        return WaitingLoad(row_key, load)

    def cut_of(self, view: str) -> Cut:
        """A view's cut. Change it only with `raise_cut` and `note_begun`."""
        return self.cuts.get(view) or Cut()

    def raise_cut(self, view: str, topic: str, position: LogPosition) -> None:
        """Let a view have a topic's rows up to this position, whatever its bound is."""
        if position > (cut := self.cut_of(view)).positions.get(topic, NOTHING):
            cut.positions[topic] = position
            self._put_cut(view, cut)

    def note_begun(self, view: str) -> None:
        """Note that a view has a whole answer."""
        if not (cut := self.cut_of(view)).has_begun:
            cut.has_begun = True
            self._put_cut(view, cut)

    def written(self) -> None:
        for queue in self._queues.values():
            queue.written()

    def _put_cut(self, view: str, cut: Cut) -> None:
        self.cuts[view] = cut
        self._writes.put(_CUTS + view.encode(), pack(cut), 0, is_new=False)

    def _is_due(self, queue: _Queue) -> bool:
        load = queue.head.load
        return load.exchange in self._views and queue.head.position <= self._bound_of(load)

    def _bound_of(self, load: Load) -> LogPosition:
        if (view := self._views[load.exchange]) is None:
            return EVERYTHING
        reached = self.cut_of(view).positions.get(load.topic, NOTHING)
        return max(reached, self.bounds.get((view, load.topic), NOTHING))

    def _rows_of(self, kind: bytes) -> Iterator[tuple[bytes, bytes]]:
        for row_key, stored in self._store.scan(kind, prefix_end(kind)):
            yield row_key, without_timestamp(stored)

    def _stored_queues(self) -> Iterator[_Queue]:
        begin: bytes | None = _LOADS
        while begin and (row := next(self._store.scan(begin, prefix_end(_LOADS)), None)):
            yield (queue := _Queue(self._store, _stored_load(*row), is_stored=True))
            begin = prefix_end(queue.prefix)


def _stored_load(row_key: bytes, stored: bytes) -> WaitingLoad:
    return WaitingLoad(row_key, unpack_load(without_timestamp(stored)))


def _may_share_keys(earlier: Collection[Run], later: Collection[Run]) -> bool:
    if not earlier:
        return False
    if any(run.keys is None for run in (*earlier, *later)):
        return True
    keys = {key for run in later for key in run.keys or ()}
    return any(not keys.isdisjoint(run.keys or ()) for run in earlier)
