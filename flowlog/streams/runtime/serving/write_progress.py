"""Follows one write along its way to a table, by the commits of the tasks in between.

It goes in rounds, as `app.caught_up` does: once a task has committed the write, its results lie before the
ends of the next topics. But it looks only at the write's own partition, at the topics and calls on the way,
and in the last round at the partitions that are read.

Nothing here blocks. The waits of a worker share their requests, and the tasks of that worker need none.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Generator, Hashable, Iterator, Mapping
from concurrent.futures import Future
from functools import partial
from math import inf
from typing import Any, Final, NamedTuple

from flowlog.base.background import new_future
from flowlog.client.errors import ClientError, is_transient
from flowlog.client.offsets import Partition
from flowlog.streams.errors import NotHereError
from flowlog.streams.queries.local import QueryService, ReadOptions
from flowlog.streams.queries.query import Page, key_query
from flowlog.streams.queries.write_tokens import Write, checksum_of, foreign_write_error
from flowlog.streams.runtime.session import Session
from flowlog.streams.stored.positions import TaskPosition, decode_position
from flowlog.streams.topology.analysis.ways import Leg, Ways
from flowlog.streams.topology.passes.patterns import pattern_of
from flowlog.streams.topology.topology import TaskId

END_CHECK_S: Final = 1.0
"""A write that is not processed by then is looked for. With `acks=1`, it is not there at once."""
RETRY_S: Final = 0.1

type Waiting[V] = Generator[str, None, V]
"""Work that yields what it waits for; "" while it does not know yet."""


class _Commit(NamedTuple):
    """A task's last commit for one of its partitions. The position is None if no task has made it."""

    offset: int
    position: TaskPosition | None


class _SharedRequest[K: Hashable, V]:
    """One kind of request, which answers all who have asked since the last one was sent."""

    def __init__(self, send: Callable[[Collection[K]], Future[Mapping[K, V]]]) -> None:
        self.due_s = inf
        """When the next request is wanted; inf if none is."""
        self.is_under_way = False
        self._send = send
        self._keys: set[K] = set()
        self._answer: Future[Mapping[K, V]] = new_future()

    def ask(self, keys: Collection[K], pause_s: float) -> Future[Mapping[K, V]]:
        """The answer of a request that is sent from now on, and after this pause at the latest."""
        self._keys.update(keys)
        self.due_s = min(self.due_s, time.monotonic() + pause_s)
        return self._answer

    def maybe_send(self, on_answer: Callable[[], None]) -> None:
        if self.is_under_way or time.monotonic() < self.due_s:
            return
        keys = self._keys
        answer = self._answer
        self._answer = new_future()
        self._keys = set()
        self.due_s = inf
        self.is_under_way = True

        def pass_on(sent: Future[Mapping[K, V]]) -> None:
            if (error := sent.exception()) is None:
                answer.set_result(sent.result())
            else:
                answer.set_exception(error)
            self.is_under_way = False
            on_answer()

        self._send(keys).add_done_callback(pass_on)


class WriteProgress:
    """The means to follow writes during one session of a worker. One thread at a time may use it."""

    def __init__(self, session: Session, tables: QueryService) -> None:
        self.session = session
        self._context = session.context
        self._tables = tables
        self._admin = session.context.quick_admin
        self._ways = Ways(session.topology)
        self._ends = self._shared(self._admin.end_offsets)
        self._commits = self._shared(self._fetch_commits)
        self._pages: dict[tuple[str, int], _SharedRequest[int, Page]] = {}
        """By table and partition, so that a silent worker holds up only its own readers."""
        self._shown: dict[Hashable, int] = {}
        """By a write's partition and what is read, the highest offset that is known to show."""

    def send_requests(self, on_answer: Callable[[], None]) -> float:
        """Send the requests that are due. Returns when the next one is."""
        requests: list[_SharedRequest[Any, Any]] = [
            self._ends,
            self._commits,
            *self._pages.values(),
        ]
        for request in requests:
            request.maybe_send(on_answer)
        return min((request.due_s for request in requests if not request.is_under_way), default=inf)

    def follow(self, write: Write, table: str, partitions: Collection[int] | None) -> Iterator[str]:
        """Yield what is missing, until these partitions of the table, or all, show the write.

        Raises:
            ConfigError: the write is not in this cluster, or has no way to the table.
            ClientError: the cluster refuses a request.
        """
        topology = self._ways.topology
        counts = self._context.topics.counts
        while write.partition >= counts.get(write.topic, 0) and pattern_of(topology, write.topic):
            yield f"the workers to find partition {write.partition} of topic {write.topic}"
        [first], *rounds = self._ways.find(write.topic, table)
        self._check_origin(write)
        if partitions is not None and len(partitions) != 1:
            read = None  # Such sets are too many to remember.
        else:
            read = write._replace(offset=0, topic_checksum=""), table, *(partitions or ())
        if 0 <= write.offset <= self._shown.get(read, -1):
            return  # A browser may send its token with each request.
        yield from self._pass_write(first, write, table)
        if first.has_commands and not write.is_decided:
            yield from self._pass_ends([first], table, None)
        for legs in rounds:
            yield from self._pass_ends(legs, table, partitions)
            # A command may be copied to its key's partition, once.
            yield from self._pass_ends([leg for leg in legs if leg.has_commands], table, None)
        if read is not None:
            self._shown[read] = max(write.offset, self._shown.get(read, -1))

    def _check_origin(self, write: Write) -> None:
        topics = self._context.topics
        part = Partition(write.topic, write.partition)
        own_checksum = checksum_of(topics.ids.get(write.topic, ""))
        if own_checksum and write.topic_checksum not in ("", own_checksum):
            raise foreign_write_error(write, f"topic {write.topic} has another id")
        if write.partition >= topics.counts[write.topic]:
            raise foreign_write_error(write, f"{self._context.app} reads no partition {part}")

    def _pass_write(self, leg: Leg, write: Write, table: str) -> Iterator[str]:
        """Wait for the commit of the write itself."""
        part = Partition(write.topic, write.partition)
        end = write.offset + 1
        check_s = time.monotonic() + END_CHECK_S
        if write.offset < 0:
            end = (yield from self._answer(self._ends, [part]))[part]
        for missing in self._pass(leg, {part: end}, table):
            if time.monotonic() >= check_s:
                check_s = inf
                ends = yield from self._answer(self._ends, [part], missing)
                if ends[part] < end:
                    raise foreign_write_error(write, f"{part} ends at offset {ends[part]}")
            yield missing

    def _pass_ends(
        self, legs: Collection[Leg], table: str, partitions: Collection[int] | None
    ) -> Iterator[str]:
        """Wait for commits up to the ends that the legs' topics have now."""
        parts = {
            leg.topic: [
                Partition(leg.topic, number)
                for number in range(self._context.topics.counts[leg.topic])
                if partitions is None or number in partitions or leg.goes_on or leg.has_commands
            ]
            for leg in legs
        }
        if wanted := [part for own in parts.values() for part in own]:
            ends = yield from self._answer(self._ends, wanted)
            for leg in legs:
                yield from self._pass(leg, {part: ends[part] for part in parts[leg.topic]}, table)

    def _pass(self, leg: Leg, ends: Mapping[Partition, int], table: str) -> Iterator[str]:
        """Wait until a leg's tasks have committed these offsets, and have written the table."""
        started_s = time.monotonic()
        missing = ""
        left = [part for part, end in ends.items() if end]
        fetched: Mapping[Partition, _Commit] = {}
        while left:
            part = left[-1]
            commit = self._local_commit(leg, part) or fetched.get(part)
            if commit and not (missing := _missing(leg, part, commit, ends[part])):
                if leg.has_table and commit is fetched.get(part):
                    yield from self._await_store(table, part, ends[part], commit)
                left.pop()
            elif commit and commit is not fetched.get(part):
                yield missing
            else:
                pause_s = _pause_s(started_s) if commit else 0.0
                fetched = yield from self._answer(self._commits, left, missing, pause_s)

    def _local_commit(self, leg: Leg, part: Partition) -> _Commit | None:
        """The last commit of a task that runs here. Its stores have been written by then."""
        task = self.session.tasks.running.get(TaskId(leg.reader.number, part.number))
        if task is None:
            return None
        offset = task.committed_offsets.get(part.topic, 0)  # First, because it is set last.
        return _Commit(offset, task.committed_position if task.is_loaded else None)

    def _await_store(self, table: str, part: Partition, end: int, commit: _Commit) -> Iterator[str]:
        """Wait until another worker has written its stores, which it does just after the commit."""
        assert commit.position is not None
        if (request := self._pages.get((table, part.number))) is None:
            request = self._pages[table, part.number] = self._shared(partial(self._read, table))
        started_s = time.monotonic()
        missing = ""
        pause_s = 0.0
        while True:
            pages = yield from self._answer(request, [part.number], missing, pause_s)
            page = pages[part.number]
            is_written = page.commit_number >= commit.position.commit_number
            if is_written or page.position.get(str(part), 0) >= end:  # A standby names no commit.
                return
            missing = f"partition {part.number} of the table to be written"
            pause_s = _pause_s(started_s)

    # Requests

    def _shared[K: Hashable, V](
        self, fetch: Callable[[Collection[K]], Mapping[K, V]]
    ) -> _SharedRequest[K, V]:
        return _SharedRequest(lambda keys: self._admin.in_background(partial(fetch, keys)))

    def _answer[K: Hashable, V](
        self,
        request: _SharedRequest[K, V],
        keys: Collection[K],
        missing: str = "",
        pause_s: float = 0.0,
    ) -> Waiting[Mapping[K, V]]:
        """Ask until there is an answer. `missing` is what the wait lacks meanwhile."""
        while True:
            answer = request.ask(keys, pause_s)
            while not answer.done():
                yield missing
            try:
                return answer.result()
            except NotHereError as error:
                missing = f"a worker ({error})"
            except ClientError as error:
                if not is_transient(error):
                    raise
                missing = f"the cluster ({error})"
            pause_s = RETRY_S

    def _fetch_commits(self, parts: Collection[Partition]) -> dict[Partition, _Commit]:
        commits = dict.fromkeys(parts, _Commit(0, None))
        wanted = [(part.topic, part.number) for part in parts]
        for entry in self._admin.commits(self._context.app, wanted):
            position = decode_position(entry.metadata, entry.offset)
            commits[Partition(entry.topic, entry.partition)] = _Commit(entry.offset, position)
        return commits

    def _read(self, table: str, partitions: Collection[int]) -> dict[int, Page]:
        query = key_query(table, b"")
        options = ReadOptions(wait_s=0)
        return {
            number: self._tables.read_partition(query, number, options) for number in partitions
        }


def _pause_s(started_s: float) -> float:
    """The time between two looks at another worker's task. A long wait asks less often."""
    return min(0.002 + (time.monotonic() - started_s) / 30, RETRY_S)


def _missing(leg: Leg, part: Partition, commit: _Commit, end: int) -> str:
    """What a task has yet to do for the records below an offset; "" if nothing."""
    offset, position = commit
    if position is None or position.loading:
        return f"a worker to start or load the task of {part}"
    if offset < end:
        calls = [step for step, stored in position.calls.items() if stored.count]
        held = f", whose task has open calls of {min(calls)}" if calls else ""
        return f"{part} (at offset {offset} of {end}){held}"
    if position.settled_offset(part.topic, offset, leg.calls_beside) < end:
        waiting = (step for step, stored in position.calls.items() if stored.has_records)
        steps = sorted(set(waiting) - leg.calls_beside)
        return f"the calls of {', '.join(steps) or 'a step'} behind {part}"
    if position.due:
        return f"the results of {position.due[0].step}"
    if incomplete := leg.targets.intersection(position.transactions.incomplete):
        return f"the sources of {min(incomplete)}, to complete their transactions"
    unfilled = (target for target in leg.targets if not position.has_filled(target))
    return next((f"the backfill of {target} from {part}" for target in unfilled), "")
