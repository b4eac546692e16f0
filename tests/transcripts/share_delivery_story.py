"""Plays a story of one share group that takes records from the two partitions of a topic.

    write 0 3             three records in one batch, to partition 0; at=-1h is their time
    write 0 2 in=7        in a transaction of producer 7; `commit 0 7` or `abort 0 7` ends it
    fetch a from=0,1      a member's first fetch names its partitions; the next are just `fetch a`
                          also: records= bytes= min= wait= (ms) pieces= forget= exact
    accept a 0:0-2        also release, reject, renew and gap
    say a 0:0 accept accept reject   what became of each record from that one on
    leave a               its last request; `lose a`: its connection, `silent a`: its membership
    set reset=latest      the group's settings, named as in `Limits` and `ShareSettings`
    cut 0 2               retention: partition 0 begins with offset 2
    fail x / heal         writes of the state fail with that error; they do not any more
    hold / go on          writes of the state wait; they are done
    anew 0 2              somebody else sets the group's state in partition 0 anew, from offset 2
    lead 0                this broker leads partition 0 again after another; `resign 0`, `delete 0`
    shutdown              the broker stops
    wait 1000             milliseconds pass

Behind `->` stands what members were answered, `0-2#1` being records and how often they have been
delivered, and the batches whose bytes came with them; then what was written of the group's state.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final
from uuid import UUID

import anyio
from anyio.abc import TaskGroup
from kio.schema.errors import ErrorCode

from flowlog.broker.config.group_keys import ResetKind, ShareReset, parse_share_reset
from flowlog.broker.replication.partition import Partition
from flowlog.broker.share_partitions.delivery.requests import (
    Acknowledgement,
    AcknowledgeType,
    AcquireMode,
    Limits,
)
from flowlog.broker.share_partitions.fetching import SharedRecords, ShareFetch, WantedRecords
from flowlog.broker.share_partitions.partitions import SharePartitions, ShareSettings
from flowlog.broker.share_partitions.persister import SharePartitionKey, ShareStateUpdate
from flowlog.broker.share_partitions.sessions import TopicPartition
from flowlog.broker.storage.group_commit import GroupCommit
from flowlog.broker.storage.log_config import LogConfig
from flowlog.broker.storage.log_directory import LogDirectory
from flowlog.errors import KafkaError
from flowlog.records.batch import iter_batches
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from tests.fakes.clock import EventLoopClock

from ..broker.share_partitions.memory_persister import MemoryPersister

GROUP, TOPIC_ID = "workers", UUID(int=7)
STATES: Final = {0: "available", 2: "done", 4: "archived"}


class LedPartitions:
    """As much of `Partitions` as share partitions need."""

    def __init__(self, directory: LogDirectory) -> None:
        self.by_index = {
            index: Partition(
                "jobs",
                TOPIC_ID,
                index,
                directory.create("jobs", TOPIC_ID, index, LogConfig()),
                leader_epoch=0,
                group_commit=GroupCommit(),
            )
            for index in (0, 1)
        }

    def find_by_id(self, topic_id: UUID, index: int) -> Partition:
        if index not in self.by_index:
            raise KafkaError(ErrorCode.unknown_topic_or_partition)
        if not self.by_index[index].is_led_here:
            raise KafkaError(ErrorCode.not_leader_or_follower)
        return self.by_index[index]

    def name(self, topic_id: UUID, index: int) -> str:
        return f"jobs-{index}"


class TellingPersister(MemoryPersister):
    """Remembers of which partition each write was."""

    def __init__(self) -> None:
        super().__init__()
        self.told: list[str] = []

    async def write(self, key: SharePartitionKey, update: ShareStateUpdate) -> None:
        await super().write(key, update)
        told = f"{key.partition} begins at {update.start_offset}"
        if update.delivery_complete_count:
            told += f" with {update.delivery_complete_count} done"
        rows = (f"{_range(b[0], b[1])}#{b[3]} {STATES[b[2]]}" for b in update.batches)
        self.told.append(", ".join([told, *rows]))


class ShareDeliveryStory:
    """Fetches that wait run in `tasks`, on the event loop's own time."""

    def __init__(self, directory: LogDirectory, tasks: TaskGroup) -> None:
        self.led = LedPartitions(directory)
        self.persister = TellingPersister()
        self.clock = EventLoopClock()
        self.settings = ShareSettings(reset=ShareReset(ResetKind.EARLIEST))
        partitions: Any = self.led
        self.shares = SharePartitions(
            partitions, self.persister, self.clock, settings=lambda _: self.settings, sessions_max=3
        )
        self.tasks = tasks
        self.epochs: dict[str, int] = {}
        self.sequences: dict[tuple[int, int], int] = {}
        self.answers: list[str] = []

    async def begin(self) -> None:
        for index in self.led.by_index:
            await self.persister.initialize(_key(index), state_epoch=1, start_offset=-1)
        self.tasks.start_soon(self.shares.run)

    async def play(self, line: str) -> str:
        """Carry out one line and tell what came of it."""
        command, *words = line.split()
        options = dict(word.split("=", 1) for word in words if "=" in word)
        names = [word for word in words if "=" not in word]
        if command == "fetch":
            self.tasks.start_soon(self._tell, names[0], self.fetch(*names, **options))
        elif command == "say":
            self.tasks.start_soon(self._tell, names[0], self.say_each(*names))
        elif command.upper() in AcknowledgeType.__members__:
            self.tasks.start_soon(self._tell, names[0], self.say(command, *names))
        else:
            action: Callable[..., Any] = getattr(self, f"do_{command}")
            done = action(*names, **options)
            if isinstance(done, Awaitable):
                await done
        await anyio.wait_all_tasks_blocked()
        # Members and partitions do not wait for each other: only what is of one has an order.
        writes = sorted(self.persister.told, key=lambda told: told[0])
        told = [*sorted(self.answers), *(f"wrote {one}" for one in writes)]
        self.answers.clear()
        self.persister.told.clear()
        return "; ".join(told) or "nothing"

    async def _tell(self, name: str, waiting: Awaitable[str]) -> None:
        try:
            answer = await waiting
        except KafkaError as error:
            answer = error.error_code.name.replace("_", " ")
        self.answers.append(f"{name}: {answer}")

    # Members

    async def fetch(self, name: str, *words: str, **options: str) -> str:
        named = [_partition(index) for index in options.get("from", "").split(",") if index]
        sessions = self.shares.sessions
        if name in self.epochs:
            session = sessions.continue_session(GROUP, name, self.epochs[name])
            session.update(named, [_partition(i) for i in options.get("forget", "")])
        else:
            session = self.shares.open_session(GROUP, name, name, named)
        self.epochs[name] = session.epoch
        wanted = WantedRecords(
            max_wait_ms=int(options.get("wait", 0)),
            min_bytes=int(options.get("min", 1)),
            max_bytes=int(options.get("bytes", 2**20)),
            max_records=int(options.get("records", 500)),
            batch_size=int(options.get("pieces", 500)),
            mode=AcquireMode.RECORD_LIMIT if "exact" in words else AcquireMode.BATCH_OPTIMIZED,
        )
        rows = await ShareFetch(self.shares, session, wanted).run()
        return ", ".join(map(_told, rows)) or "no records"

    async def say(self, type_: str, name: str, *ranges: str) -> str:
        """`0:3-5` are offsets of partition 0; several of one partition are said at once."""
        index = int(ranges[0].partition(":")[0])
        said = [[int(n) for n in one.partition(":")[2].split("-")] for one in ranges]
        kind = (AcknowledgeType[type_.upper()],)
        return await self._acknowledge(
            name, index, [Acknowledgement(one[0], one[-1], kind) for one in said]
        )

    async def say_each(self, name: str, first: str, *types: str) -> str:
        index, offset = map(int, first.split(":"))
        kinds = tuple(AcknowledgeType[type_.upper()] for type_ in types)
        said = Acknowledgement(offset, offset + len(kinds) - 1, kinds)
        return await self._acknowledge(name, index, [said])

    async def _acknowledge(
        self, name: str, index: int, acknowledgements: Sequence[Acknowledgement]
    ) -> str:
        live = self.shares.find(_key(index))
        if live is None:
            raise KafkaError(ErrorCode.unknown_topic_or_partition)
        now_ms = self.clock.monotonic_ms()
        await live.acknowledge(name, acknowledgements, self.settings.limits, now_ms)
        return "durable"

    def do_leave(self, name: str) -> None:
        del self.epochs[name]
        self.shares.end_session(self.shares.sessions.find(GROUP, name))

    def do_lose(self, name: str) -> None:
        del self.epochs[name]
        self.shares.connection_lost(name)

    def do_silent(self, name: str) -> None:
        del self.epochs[name]
        self.shares.member_lost(GROUP, name)

    # The log

    def do_write(self, index: str, count: str, *, at: str = "0", **options: str) -> None:
        at_ms = self.clock.now_ms() + int(at)
        producer_id = int(options.get("in", -1))
        sequence = self.sequences.get((int(index), producer_id), 0)
        self.sequences[int(index), producer_id] = sequence + int(count)
        batch = build_batch(
            [Record(None, b"v", (), at_ms)] * int(count),
            producer_id=producer_id,
            producer_epoch=0 if "in" in options else -1,
            base_sequence=sequence if "in" in options else -1,
            is_transactional="in" in options,
        )
        self.led.by_index[int(index)].append(batch, now_ms=self.clock.now_ms())

    def do_commit(self, index: str, producer_id: str, *, committed: bool = True) -> None:
        self.led.by_index[int(index)].append_marker(
            producer_id=int(producer_id),
            producer_epoch=0,
            committed=committed,
            coordinator_epoch=0,
            transaction_version=1,
            now_ms=self.clock.now_ms(),
        )

    def do_abort(self, index: str, producer_id: str) -> None:
        self.do_commit(index, producer_id, committed=False)

    def do_cut(self, index: str, offset: str) -> None:
        self.led.by_index[int(index)].log.delete_records_before(int(offset))

    def do_lead(self, index: str) -> None:
        self.led.by_index[int(index)].leader_epoch += 1
        self.shares.follow_leaders()

    def do_resign(self, index: str) -> None:
        self.led.by_index[int(index)].resign()
        self.shares.follow_leaders()

    def do_delete(self) -> None:
        for partition in self.led.by_index.values():
            partition.wake_all()
        self.led.by_index.clear()
        self.shares.topic_deleted(TOPIC_ID)

    def do_shutdown(self) -> None:
        self.shares.shutdown()

    # The group

    def do_set(self, **options: str) -> None:
        limits: dict[str, Any] = {
            key: int(options[key]) for key in Limits._fields if key in options
        }
        self.settings = self.settings._replace(limits=self.settings.limits._replace(**limits))
        if "reset" in options:
            self.settings = self.settings._replace(reset=parse_share_reset(options["reset"]))
        if "isolation_level" in options:
            level = int(options["isolation_level"])
            self.settings = self.settings._replace(isolation_level=level)

    async def do_anew(self, index: str, offset: str) -> None:
        key = _key(int(index))
        epoch = (await self.persister.summary(key, leader_epoch=0)).state_epoch + 1
        await self.persister.initialize(key, state_epoch=epoch, start_offset=int(offset))
        self.shares.on_reset(key)

    def do_fail(self, *words: str) -> None:
        self.persister.error = ErrorCode["_".join(words)]

    def do_heal(self) -> None:
        self.persister.error = None

    def do_hold(self) -> None:
        self.persister.gate = anyio.Event()

    def do_go(self, _on: str) -> None:
        assert self.persister.gate is not None
        self.persister.gate.set()
        self.persister.gate = None

    async def do_wait(self, ms: str) -> None:
        await anyio.sleep(int(ms) / 1000)


def _key(index: int) -> SharePartitionKey:
    return SharePartitionKey(GROUP, TOPIC_ID, index)


def _partition(index: str) -> TopicPartition:
    return TopicPartition(TOPIC_ID, int(index))


def _range(first: int, last: int) -> str:
    return f"{first}" if first == last else f"{first}-{last}"


def _told(row: SharedRecords) -> str:
    index = row.partition.partition
    if row.error is not None:
        return f"{index} {row.error.error_code.name.replace('_', ' ')}"
    acquired = " ".join(f"{_range(first, last)}#{count}" for first, last, count in row.acquired)
    batches = " ".join(
        _range(b.base_offset, b.last_offset) for b in iter_batches(bytes(row.records))
    )
    return f"{index} has {acquired} in {batches}"
