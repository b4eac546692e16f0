"""A store ends with the rows of its changelog, whatever happens to that between two polls."""

import random
from functools import cache
from itertools import count
from unittest.mock import Mock

import pytest

import flowlog as fl
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.streams.runtime.restoring.follower import Follower, StoreToRestore
from flowlog.streams.state.entry import unpack_value
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.state.store import StorePosition
from flowlog.streams.stored.changelog import INPUTS_KEY, STALE_AFTER_MS, encode_inputs
from flowlog.streams.stored.commit_link import link_header
from flowlog.streams.transports.memory.cluster import START_MS
from flowlog.streams.transports.memory.log import Log, Transaction


@cache
def counting_node():
    app = fl.App("app")
    app.topic("lines", value=str).count(name="seen")
    [(_, node)] = app.topology().stores()
    return node


def item_of(store):
    return StoreToRestore(counting_node(), store, Partition("changelog", 0))


@pytest.mark.parametrize(
    ("age_ms", "end_offset", "start_offset"),
    [
        pytest.param(STALE_AFTER_MS - 60_000, 20, 10, id="recent"),
        pytest.param(STALE_AFTER_MS + 1, 20, 0, id="may have missed deletes"),
        pytest.param(STALE_AFTER_MS + 1, 11, 10, id="old, but lacks only a marker"),
        pytest.param(0, 9, 0, id="ahead of its changelog"),
    ],
)
def test_a_store_starts_over_if_its_changelog_cannot_update_it(age_ms, end_offset, start_offset):
    store = MemoryStore()
    position = StorePosition(10, changelog_id="id", current_ms=START_MS - age_ms)
    store.write([(b"ada", b"row")], position)
    follower = Follower(item_of(store), -1)
    follower.start(OffsetRange(0, end_offset), None, START_MS)
    assert (follower.next_offset, bool(store.get(b"ada"))) == (start_offset, start_offset > 0)
    follower.take([], end_offset, START_MS)
    assert (store.position().changelog_id, store.position().current_ms) == ("id", START_MS)


class Story:
    """A changelog whose commits all have the same size, so that offsets show no loss."""

    def __init__(self, seed):
        self.random, self.log, self.store = random.Random(seed), Log("changelog", 0), MemoryStore()
        self.numbers, self.previous, self.now_ms = count(1), 0, START_MS
        self.copies, self.is_linked = [self.log.copy()], True
        self.store.clear = Mock(wraps=self.store.clear)
        self.reopen()

    def commit(self, *, is_aborted=False):
        transaction, number = Transaction(0, is_aborted=is_aborted), next(self.numbers)
        for key in self.random.sample(range(12), 3):
            value = self.random.choice((None, b"%d" % number, b"%d" % number))
            self.log.append((b"%d" % key, value, 1, None, None), transaction)
        headers = [link_header(number, self.previous)] if self.is_linked else None
        self.log.append((INPUTS_KEY, encode_inputs({}), 0, headers, None), transaction)
        self.log.end(transaction)
        self.previous = number if self.is_linked and not is_aborted else 0
        self.copies.append(self.log.copy())

    def abort(self):
        self.commit(is_aborted=True)

    def move_task(self):
        self.previous = 0

    def reopen(self):
        self.follower = Follower(item_of(self.store), -1)

    def lose_commits(self):
        """The task notices that and starts again, unless only this topic has lost them."""
        del self.copies[max(1, len(self.copies) - self.random.randint(1, 3)) :]
        self.log = self.copies[-1].copy()
        self.previous *= self.random.randint(0, 1)
        for _ in range(self.random.randint(0, 4)):
            self.commit()

    def pass_days(self):
        self.now_ms += 4 * STALE_AFTER_MS
        self.log.compact(deletes_before=self.log.end_offset)
        self.copies = [self.log.copy()]

    def compact(self):
        self.log.compact()
        self.copies = [self.log.copy()]

    def watch(self):
        self.follower.watch(OffsetRange(0, self.log.end_offset), self.now_ms)

    def poll(self):
        follower, end = self.follower, self.log.end_offset
        if follower.needs_start:
            follower.start(OffsetRange(0, end), None, self.now_ms)
            return
        offset = follower.next_offset if follower.next_offset <= end else 0
        records, offset = self.log.read(offset, self.random.randint(1, 9))
        follower.take(records, offset if offset == end else None, self.now_ms)

    def play(self, *events):
        for event in self.random.choices((*events, *[self.commit] * 2, *[self.poll] * 5), k=80):
            event()
        while self.log.end_offset <= self.follower.next_offset:  # Only a new commit shows a loss.
            self.commit()
        for _ in range(1_000):
            self.watch()
            self.poll()
            if self.follower.next_offset == self.log.end_offset and not self.follower.needs_start:
                break
        logged = {one.key(): one.value() for one in self.log.read()[0] if one.key() != INPUTS_KEY}
        stored = {key: unpack_value(row)[1] for key, row in self.store.scan(b"", None)}
        assert self.follower.is_complete
        assert stored == {key: value for key, value in logged.items() if value}


def test_a_store_has_the_rows_of_a_changelog_that_loses_commits_and_grows_again():
    for story in map(Story, range(100)):
        story.play(story.lose_commits, story.abort, story.move_task, story.reopen, story.watch)


@pytest.mark.parametrize("is_linked", [True, False], ids=["this release", "0.3.0"])
def test_a_store_misses_no_delete_that_compaction_removes(is_linked):
    for story in map(Story, range(40)):
        story.is_linked = is_linked
        story.play(story.pass_days, story.compact, story.reopen, story.watch)


def test_a_store_of_a_sound_changelog_is_never_emptied():
    for story in map(Story, range(40)):

        def change_release(story=story):
            story.is_linked, story.previous = not story.is_linked, 0

        story.play(story.abort, story.move_task, story.reopen, story.watch, change_release)
        story.store.clear.assert_not_called()


def test_a_store_whose_changelog_is_idle_for_days_is_kept():
    story = Story(0)
    story.play()
    for _ in range(100):
        story.now_ms += 3_600_000
        story.watch()
    story.play()
    story.store.clear.assert_not_called()
