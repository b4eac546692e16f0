"""Plays a story of a partition's leader, broker 1, and what it hears from the partition's followers.

    write 2               two records; in=7: in a transaction, which `commit 7` or `abort 7` ends
    fetch 2 at=3          broker 2 has everything below offset 3; life=5 is its broker epoch
    flush                 the disk has everything
    isr 1,2               the controller says who is in sync; copies=1,2,4: and who has copies
    propose               whom the leader would have in sync; not=3: who may not join
    refused / unanswered  what became of that
    wait a bytes=90       a consumer's fetch waits for so many bytes; `committed`: for decided ones
    follow 2              a follower's fetch waits
    resign                another broker leads
    tick 100              milliseconds pass

Behind `->` stands who was woken; then, where that changed, up to where records are committed and
decided, and which of the followers in sync have everything.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from unittest.mock import Mock
from uuid import UUID

from flowlog.broker.controller.image import PartitionImage
from flowlog.broker.replication.partition import FetchWaiter, Partition
from flowlog.broker.replication.replicas import Replicas
from flowlog.broker.storage.group_commit import GroupCommit
from flowlog.broker.storage.log_config import LogConfig
from flowlog.broker.storage.log_directory import LogDirectory
from flowlog.errors import KafkaError
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from tests.fakes.files import MemoryFiles

TOPIC_ID = UUID(int=7)
LAG_MAX_MS = 1_000
EPOCH = 3


class LeaderStory:
    """Its log has `before` records of earlier leaders, of which it knows `known` to be committed."""

    def __init__(
        self, brokers: int = 3, min_isr: int = 1, flush: int = 0, before: int = 0, known: int = 0
    ) -> None:
        self.now_ms = 0
        self.min_isr = min_isr
        nodes = tuple(range(1, brokers + 1))
        self.image = PartitionImage(0, nodes, nodes, 1, EPOCH, 0)
        directory = LogDirectory.open("/data", files=MemoryFiles())
        config = LogConfig(flush_messages=1) if flush else LogConfig()
        log = directory.create("clicks", TOPIC_ID, 0, config)
        if before:
            log.append_as_leader(_batch(before), leader_epoch=EPOCH - 1, now_ms=0)
        self.partition = Partition(
            "clicks",
            TOPIC_ID,
            0,
            log,
            leader_epoch=EPOCH,
            group_commit=Mock(GroupCommit),  # The story says when a flush happens.
            replicas=Replicas(1, self.image, before, 0) if brokers > 1 else None,
            high_watermark=known if brokers > 1 else None,
        )
        self.waiting: dict[str, FetchWaiter] = {}
        self.sequences: dict[str, int] = {}
        self.events: list[str] = []

    def play(self, line: str) -> str:
        """Carry out one line and tell what happened, in words."""
        command, *words = line.split()
        options = dict(word.split("=", 1) for word in words if "=" in word)
        names = [word for word in words if "=" not in word]
        before, self.events = self._state(), []
        action: Callable[..., None] = getattr(self, f"do_{command}")
        try:
            action(*names, **options)
        except KafkaError as error:
            self.events.append(error.error_code.name.replace("_", " "))
        for name, waiter in tuple(self.waiting.items()):
            if waiter.is_awake:
                self.events.append(f"{name} wakes")
                self.partition.unwatch(self.waiting.pop(name))
        if self._state() != before:
            self.events.append(self._state())
        return "; ".join(self.events) or "nothing"

    def _state(self) -> str:
        partition = self.partition
        end_offset = partition.log.log_end_offset
        told = f"committed {partition.high_watermark} of {end_offset}"
        if partition.last_stable_offset != partition.high_watermark:
            told += f", decided {partition.last_stable_offset}"
        if partition.replicas is not None:
            having = map(str, partition.replicas.in_sync_with(end_offset))
            told += f", {','.join(having) or 'nobody'} has all"
        try:
            partition.check_knows_committed()
        except KafkaError:
            told += ", may be more"
        return told

    def do_write(self, count: str, **options: str) -> None:
        producer_id = options.get("in")
        sequence = self.sequences.get(producer_id or "", 0)
        self.sequences[producer_id or ""] = sequence + int(count)
        batch = (
            _batch(int(count))
            if producer_id is None
            else _batch(int(count), int(producer_id), sequence)
        )
        self.partition.append(batch, now_ms=self.now_ms)

    def do_commit(self, producer_id: str, *, committed: bool = True) -> None:
        self.partition.append_marker(
            producer_id=int(producer_id),
            producer_epoch=0,
            committed=committed,
            coordinator_epoch=0,
            transaction_version=1,
            now_ms=self.now_ms,
        )

    def do_abort(self, producer_id: str) -> None:
        self.do_commit(producer_id, committed=False)

    def do_fetch(self, node_id: str, *, at: str, life: str = "0") -> None:
        self.partition.on_replica_fetch(int(node_id), int(at), self.now_ms, broker_epoch=int(life))

    def do_flush(self) -> None:
        self.partition.log.flush()
        self.partition._advance_high_watermark()

    def do_isr(self, in_sync: str, *, copies: str = "") -> None:
        """As `Partitions` has the leader hear of it."""
        assert self.partition.replicas is not None
        isr = tuple(map(int, in_sync.split(",")))
        self.image = replace(
            self.image,
            isr=isr,
            replicas=tuple(map(int, copies.split(","))) if copies else self.image.replicas,
            partition_epoch=self.image.partition_epoch + 1,
        )
        self.partition.replicas.follow(self.image, self.now_ms)
        self.partition.lacks_replicas = len(isr) < self.min_isr
        self.partition.on_replicas_changed()

    def do_propose(self, **options: str) -> None:
        replicas, asked = self.partition.replicas, []
        assert replicas is not None

        def may_join(node_id: int, broker_epoch: int) -> bool:
            asked.append(f"{node_id} of life {broker_epoch}")
            return str(node_id) != options.get("not")

        wanted = replicas.propose(
            self.partition.log.log_end_offset,
            self.partition.high_watermark,
            self.now_ms,
            lag_max_ms=LAG_MAX_MS,
            may_join=may_join,
        )
        if asked:
            self.events.append(f"may {' and '.join(asked)} join?")
        if wanted is not None:
            self.events.append("in sync should be " + ",".join(map(str, sorted(wanted))))

    def do_refused(self) -> None:
        assert self.partition.replicas is not None
        self.partition.replicas.refused()

    def do_unanswered(self) -> None:
        assert self.partition.replicas is not None
        self.partition.replicas.unanswered()

    def do_wait(self, name: str, *words: str, **options: str) -> None:
        waiter = FetchWaiter(int(options.get("bytes", 1)), reads_committed="committed" in words)
        self.waiting[name] = waiter
        self.partition.watch(waiter)

    def do_follow(self, node_id: str) -> None:
        self.waiting[node_id] = waiter = FetchWaiter(10**9)
        self.partition.watch_appends(waiter)

    def do_resign(self) -> None:
        self.partition.resign()

    def do_tick(self, ms: str) -> None:
        self.now_ms += int(ms)


def _batch(count: int, producer_id: int = -1, sequence: int = -1) -> bytes:
    return build_batch(
        [Record(None, b"v", (), 1)] * count,
        producer_id=producer_id,
        producer_epoch=min(producer_id, 0),
        base_sequence=sequence,
        is_transactional=producer_id >= 0,
    )
