"""Foreign-key joins: several partitions that answer in any order, crash, and end up right."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Literal

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flowlog.streams.operators.joins.foreign_key_join import (
    ANSWER,
    SUBSCRIPTION,
    Answer,
    ForeignKeyResults,
    Subscription,
    Subscriptions,
    result_key,
    result_of,
    subscribe,
)
from flowlog.streams.operators.rows import RIGHT, Row
from flowlog.streams.records import Tombstone
from flowlog.streams.serdes.serde import STR
from flowlog.streams.state.entry import Flushed
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.state.store import StorePosition

How = Literal["inner", "left"]


def refuse(error: Exception, _row: Row) -> None:
    raise error


def foreign_key_of(value: str) -> bytes | None:
    """A left value is `foreign key:text`; without a key there is none."""
    return value.partition(":")[0].encode() or None


def joined(left: str, right: str | None) -> str:
    return f"{left}+{right}"


class Partition:
    """One partition of the right table: its values, subscriptions and what it has not read yet."""

    def __init__(self, how: How) -> None:
        self.how = how
        self.values: dict[bytes, tuple[str | None, int]] = {}
        self.changed: list[bytes] = []
        self.inbox: list[Any] = []
        self.outbox: list[Any] = []
        self.store = MemoryStore()
        self.make()

    def make(self) -> None:
        self.subscriptions = Subscriptions(
            self.store,
            STR,
            STR,
            joined,
            lambda key: self.values.get(key, (None, -1)),
            how=self.how,
            on_failure=refuse,
        )

    def work(self, count: int, *, crashes: bool) -> None:
        """Read some subscriptions and commit, perhaps after a crash just before the commit."""
        if crashes:
            self._flush(count)
            self.make()
        flushed = self._flush(count)
        self.store.write(flushed.changes, StorePosition())
        self.subscriptions.written(0)
        self.outbox += [(update[0], ANSWER.encode(update[1])) for update in flushed.updates]
        self.outbox += [one for one in self.inbox[:count] if isinstance(one, int)]
        del self.inbox[:count]
        self.changed.clear()

    def _flush(self, count: int) -> Flushed:
        rows = [one for one in self.inbox[:count] if not isinstance(one, int)]
        self.subscriptions.process(
            [
                (key, SUBSCRIPTION.decode(data), time_ms, None, time_ms)
                for key, data, time_ms in rows
            ]
        )
        self.subscriptions.process([(key,) for key in self.changed], RIGHT)
        return self.subscriptions.flush()


class World:
    """A left table of one partition, a right one of three, and the joined table."""

    def __init__(self, how: How, *, keep_ms: int = 0) -> None:
        self.how = how
        self.keep_ms = keep_ms
        self.left: dict[bytes, str] = {}
        self.time_ms = 0
        self.right = [Partition(how) for _ in range(3)]
        self.store = MemoryStore()
        self.table: dict[bytes, Any] = {}
        self.marks = [0, 0, 0]
        self.updates: list[tuple[bytes, Any]] = []
        self.make()

    def make(self) -> None:
        self.results = ForeignKeyResults(self.store, STR, keep_ms=self.keep_ms, cache_entries=2)

    def partition_of(self, key: bytes) -> Partition:
        return self.right[sum(key) % 3]

    def set_left(self, key: bytes, value: str | None) -> None:
        """One commit of the left table; stream time moves with every one."""
        self.time_ms += 1
        before = self.left.pop(key, None)
        if value is not None:
            self.left[key] = value
        update = (
            key,
            Tombstone if value is None else value,
            self.time_ms,
            None if value is None else value.encode(),
            None if before is None else before.encode(),
        )
        for foreign_key, subscription, timestamp_ms in subscribe(
            [update],
            foreign_key_of=foreign_key_of,
            decode=bytes.decode,
            version=(self.time_ms, 0),
            on_failure=refuse,
        ):
            partition = self.partition_of(key if foreign_key is None else foreign_key)
            data = SUBSCRIPTION.encode(subscription)
            partition.inbox.append((foreign_key, data, timestamp_ms))
        for partition in self.right:
            partition.inbox.append(self.time_ms)

    def set_right(self, key: bytes, value: str | None) -> None:
        partition = self.partition_of(key)
        partition.values[key] = (value, 0)
        partition.changed.append(key)

    def deliver(self, index: int, count: int, *, crashes: bool = False) -> None:
        """Have the joined table read some answers of one partition."""
        outbox = self.right[index].outbox
        rows: list[Row] = []
        for one in outbox[:count]:
            if isinstance(one, int):
                self.marks[index] = one
            else:
                rows.append((one[0], ANSWER.decode(one[1]), 0, None, 0))
        del outbox[:count]
        if crashes:
            self.results.process(rows)
            self.results.flush()
            self.make()
        self.results.process(rows)
        self.results.advance(min(self.marks))
        seen = {key: self.results.value_of(key)[0] for key, *_ in rows if key is not None}
        flushed = self.results.flush()
        self.store.write(flushed.changes, StorePosition())
        self.results.written(0)
        for key, value, _, encoded, _ in flushed.updates:
            self.updates.append((key, value))
            if value is Tombstone:
                assert encoded is None
                del self.table[key]
            else:
                assert self.table.get(key) != value, "handed on again"
                self.table[key] = value
        assert seen == {key: self.table.get(key) for key in seen}

    def settle(self, order: Iterable[int] = range(3)) -> None:
        for index in order:
            partition = self.right[index]
            partition.work(len(partition.inbox), crashes=False)
            self.deliver(index, len(partition.outbox))

    def expected(self) -> dict[bytes, str]:
        """Every left row against the right table as it is."""
        found = {}
        for key, value in self.left.items():
            foreign_key = foreign_key_of(value)
            right = None
            if foreign_key is not None:
                right, _ = self.partition_of(foreign_key).values.get(foreign_key, (None, -1))
            if right is not None or self.how == "left":
                found[key] = joined(value, right)
        return found


keys = st.sampled_from([b"k1", b"k1", b"k2"])
foreign_keys = st.sampled_from([b"a", b"b", b"c", b"ab"])
left_values = st.none() | st.builds(
    lambda key, text: f"{key}:{text}",
    st.sampled_from(["a", "b", "c", "ab", ""]),
    st.sampled_from("xy"),
)
steps = st.lists(
    st.one_of(
        st.tuples(st.just("left"), keys, left_values),
        st.tuples(st.just("left"), keys, left_values),
        st.tuples(st.just("right"), foreign_keys, st.none() | st.sampled_from(["1", "2"])),
        st.tuples(st.just("work"), st.integers(0, 2), st.integers(1, 6), st.booleans()),
        st.tuples(st.just("deliver"), st.integers(0, 2), st.integers(1, 4), st.booleans()),
    ),
    max_size=40,
)


@given(st.sampled_from(["inner", "left"]), steps, st.permutations(range(3)))
def test_the_joined_table_ends_up_right_whoever_answers_first(
    how: How, steps: Iterable[tuple[Any, ...]], order: list[int]
) -> None:
    world = World(how)
    for foreign_key in (b"a", b"b", b"c"):
        world.set_right(foreign_key, "0")
    for step, target, *rest in steps:
        if step == "left":
            world.set_left(target, rest[0])
        elif step == "right":
            world.set_right(target, rest[0])
        elif step == "work":
            world.right[target].work(rest[0], crashes=rest[1])
        else:
            world.deliver(target, rest[0], crashes=rest[1])
    world.settle(order)
    assert world.table == world.expected()
    stored = {key: result_of(value)[1].decode() for key, value in world.store.scan(b"\1", b"\2")}
    assert stored == {result_key(key): value for key, value in world.table.items()}
    # Another change of the left table moves stream time past all others: no version is left over.
    world.set_left(b"k3", None)
    world.settle()
    world.deliver(0, 0)
    assert list(world.store.scan(b"\0", b"\1")) == []


# --- What Kafka Streams' own tests say


def test_a_left_row_that_moved_on_hears_no_more_of_its_old_foreign_key() -> None:
    world = World("inner")
    world.set_right(b"a", "1")
    world.set_right(b"b", "2")
    world.set_left(b"k", "a:x")
    world.settle()
    world.set_left(b"k", "b:x")
    world.settle()
    world.updates.clear()
    world.set_right(b"a", "3")
    world.settle()
    assert world.updates == []
    world.set_right(b"b", "4")
    world.settle()
    assert world.updates == [(b"k", "b:x+4")]


def test_a_left_row_without_a_match_that_is_deleted_twice_gives_one_tombstone() -> None:
    world = World("left")
    world.set_left(b"k", "a:x")
    world.settle()
    for _ in range(2):
        world.set_left(b"k", None)
        world.settle()
    assert world.updates == [(b"k", "a:x+None"), (b"k", Tombstone)]


def test_an_answer_that_was_overtaken_is_ignored() -> None:
    results = ForeignKeyResults(MemoryStore(), STR)

    def answer(value: str | None, offset: int) -> Row:
        answer: Answer = None if value is None else value.encode(), (0, offset)
        return b"k", answer, 0, None, 0

    results.process([answer("new", 2), answer("old", 1)])
    assert results.flush().updates == [(b"k", "new", 0, b"new", None)]
    results.process([answer(None, 3)])
    assert results.flush().updates == [(b"k", Tombstone, 0, None, b"new")]
    results.process([answer("old", 2)])
    assert results.flush() == Flushed()
    assert results.outdated_count == 2


def test_a_value_whose_foreign_key_cannot_be_read_counts_as_one_without() -> None:
    failed: list[Row] = []

    def read(value: str) -> bytes | None:
        return {"good": b"a"}[value]

    def updates(value: str, before: str | None) -> list[tuple[bytes | None, Subscription, int]]:
        old = None if before is None else before.encode()
        return list(
            subscribe(
                [(b"k", value, 5, value.encode(), old)],
                foreign_key_of=read,
                decode=bytes.decode,
                version=(5, 1),
                on_failure=lambda _, row: failed.append(row),
            )
        )

    moved = (b"a", (b"k", None, (5, 1), True), 5)
    assert updates("bad", "good") == [moved, (None, (b"k", b"bad", (5, 1), False), 5)]
    assert updates("good", "bad") == [(b"a", (b"k", b"good", (5, 1), False), 5)]
    assert [row[1] for row in failed] == ["bad"]


def test_only_the_new_foreign_key_answers_for_a_row_that_moved() -> None:
    subscriptions = Subscriptions(
        MemoryStore(), STR, STR, joined, lambda _: ("1", 7), on_failure=refuse
    )
    subscriptions.process(
        [
            (b"a", (b"k", None, (1, 1), True), 5, None, 5),
            (b"b", (b"k", b"x", (1, 1), False), 5, None, 5),
        ]
    )
    [update] = subscriptions.flush().updates
    assert update[:3] == (b"k", (b"x+1", (1, 1)), 7)


def test_the_version_of_a_deleted_row_is_kept_until_stream_time_is_past_it() -> None:
    store = MemoryStore()
    results = ForeignKeyResults(store, STR, keep_ms=10)
    results.process([(b"k", (None, (100, 2)), 50, None, 50)])
    for stream_time_ms, is_outdated in ((110, True), (111, False)):
        results.advance(stream_time_ms)
        store.write(results.flush().changes, StorePosition())
        results = ForeignKeyResults(store, STR, keep_ms=10)
        results.process([(b"k", (b"old", (100, 1)), 50, None, 50)])
        assert results.outdated_count == is_outdated


@pytest.mark.parametrize("is_first", [True, False])
def test_a_left_row_whose_join_raises_keeps_its_result_and_its_subscription(is_first: bool) -> None:
    right = {b"a": ("1", 0)}
    failed: list[Row] = []

    def function(left: str, right: str) -> str:
        return f"{left}{10 // int(right)}"

    store = MemoryStore()
    look_up: Callable[[bytes], tuple[Any, int]] = lambda key: right[key]  # noqa: E731
    subscriptions = Subscriptions(
        store, STR, STR, function, look_up, on_failure=lambda _, row: failed.append(row)
    )
    if is_first:
        right[b"a"] = ("0", 1)
    subscriptions.process([(b"a", (b"k", b"x", (1, 1), False), 1, None, 1)])
    flushed = subscriptions.flush()
    assert len(flushed.updates) == (0 if is_first else 1)
    store.write(flushed.changes, StorePosition())
    for value, count in (("0", 0), ("5", 1)):
        right[b"a"] = (value, 2)
        subscriptions.process([(b"a", value, 2, None)], RIGHT)
        assert len(subscriptions.flush().updates) == count
    assert len(failed) == (2 if is_first else 1)


def test_a_deletion_outlasts_older_answers_where_the_left_table_does_not_move_time() -> None:
    today_ms = 10**12
    results = ForeignKeyResults(MemoryStore(), STR)
    results.process([(b"a", (None, (-1, 2)), today_ms, None, today_ms)])
    results.advance(today_ms)
    results.flush()
    results.process([(b"a", (b"old", (-1, 1)), today_ms, None, today_ms)])
    assert results.value_of(b"a")[0] is None
