"""`ReplicaFetcher` against a leader that answers by a script: what it asks for, and what it makes of it."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock
from uuid import UUID

import anyio
import anyio.lowlevel
import pytest
from kio.schema.errors import ErrorCode

from flowlog.broker.controller.image import NO_LEADER, MetadataImage
from flowlog.broker.controller.records import PartitionChangeRecord, PartitionRecord, TopicRecord
from flowlog.broker.peers import Address, FollowUp, PeerError
from flowlog.broker.replication import fetcher as fetcher_module
from flowlog.broker.replication.fetcher import EARLIEST, LATEST, ReplicaFetcher
from flowlog.broker.replication.partition import FetchWaiter
from flowlog.broker.replication.partitions import READ_RECENTLY_MS, Partitions
from flowlog.broker.storage.group_commit import GroupCommit
from flowlog.broker.storage.log_config import LogConfig
from flowlog.broker.storage.log_manager import LogManager
from flowlog.errors import KafkaError
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from flowlog.wire import codec, messages
from flowlog.wire.fetch import HIGH_WATERMARK_UNSUPPORTED
from flowlog.wire.primitives import Buffer
from tests.fakes.clock import ManualClock
from tests.fakes.files import MemoryFiles
from tests.transcripts import replaying

pytestmark = pytest.mark.anyio

CONVERSATION = Path(replaying.__file__).with_name("replica_fetcher.txt")

CLICKS = UUID(int=700)
LEADER = Address("leader", 9092)
Asked = tuple[int, int, int, int]
"""Partition, the offset wanted, the epoch of the last record, and the leader's."""


class ScriptedLeader:
    """Gives `answers` in turn, then none: who asks waits."""

    def __init__(self, answers: list[dict[int, Any] | ErrorCode], *, session_id: int = 0) -> None:
        """Without a `session_id` it declines sessions."""
        self.session_id = session_id
        self.sessions: list[tuple[int, int]] = []
        """The session id and epoch of each fetch."""
        self.address = LEADER
        self.answers = answers
        self.asked: list[list[Asked]] = []
        self.high_watermarks: list[int] = []
        """Those that the last fetch reported."""
        self.offsets: dict[int, int] = {}
        """What it says to ListOffsets, by timestamp."""
        self.is_done = anyio.Event()
        self.is_closed = False

    def at(self, address: Address) -> ScriptedLeader:
        assert address == LEADER
        return self

    def close(self) -> None:
        self.is_closed = True

    async def exchange(
        self,
        api_key: int,
        version: int,
        body: Buffer,
        *,
        timeout_s: float,
        follow_up: FollowUp | None = None,
    ) -> Buffer | None:
        if follow_up is None:  # A search for a fork, which finds nothing to compare.
            m = messages.fetch.response
            topic = m.FetchableTopicResponse(topic_id=CLICKS, partitions=[told(0)])
            return codec.write_response(api_key, version, m.FetchResponse(responses=[topic]))
        next_body: Buffer | None = body
        while next_body is not None:
            request = codec.read_request(api_key, version, bytes(next_body))
            response = await self.call(api_key, version, request, timeout_s=timeout_s)
            next_body = follow_up(memoryview(codec.write_response(api_key, version, response)))
        return None

    async def call(self, api_key: int, version: int, request: Any, *, timeout_s: float) -> Any:
        if api_key == 2:
            [topic] = request.topics
            [partition] = topic.partitions
            row = SimpleNamespace(error_code=0, offset=self.offsets[partition.timestamp])
            return SimpleNamespace(topics=[SimpleNamespace(partitions=[row])])
        assert (request.replica_state.replica_id, request.replica_state.replica_epoch) == (2, 77)
        self.sessions.append((request.session_id, request.session_epoch))
        self.asked.append(
            [
                (p.partition, p.fetch_offset, p.last_fetched_epoch, p.current_leader_epoch)
                for topic in request.topics
                for p in topic.partitions
            ]
        )
        self.high_watermarks = [p.high_watermark for t in request.topics for p in t.partitions]
        if not self.answers:
            self.is_done.set()
            await anyio.sleep_forever()
        answer = self.answers.pop(0)
        m = messages.fetch.response
        if isinstance(answer, ErrorCode):
            return m.FetchResponse(error_code=answer, responses=[])
        rows = [told(index, **fields) for index, fields in answer.items()]
        return m.FetchResponse(
            session_id=0 if request.session_epoch == -1 else self.session_id,
            responses=[m.FetchableTopicResponse(topic_id=CLICKS, partitions=rows)],
        )


def told(index: int, **fields: Any) -> Any:
    usual = {
        "error_code": 0,
        "records": b"",
        "high_watermark": -1,
        "log_start_offset": 0,
        "diverging_epoch": SimpleNamespace(epoch=-1, end_offset=-1),
    }
    return messages.fetch.response.PartitionData(partition_index=index, **(usual | fields))


def records(base_offset: int, count: int, epoch: int = 3) -> bytes:
    return build_batch(
        [Record(None, b"v", (), 1)] * count, base_offset=base_offset, leader_epoch=epoch
    )


@pytest.fixture
async def partitions() -> AsyncIterator[Partitions]:
    """Two copies of partitions that broker 1 leads; records are flushed before they count."""
    image, clock = MetadataImage(), ManualClock()
    image.apply(TopicRecord("clicks", CLICKS))
    for index in (0, 1):
        image.apply(
            PartitionRecord(
                partition_id=index,
                topic_id=CLICKS,
                replicas=(1, 2),
                isr=(1,),
                leader=1,
                leader_epoch=3,
            )
        )
    directory = LogManager.open(("/data",), node_id=2, files=MemoryFiles(), clock=clock)
    config = LogConfig(flush_messages=1)
    commit = GroupCommit()
    partitions = Partitions(image, directory, commit, lambda _: config, node_id=2, clock=clock)
    partitions.open_all()
    yield partitions
    await commit.close()
    directory.close(clean=False)


@asynccontextmanager
async def copying(
    partitions: Partitions, leader: ScriptedLeader, clock: ManualClock | None = None
) -> AsyncIterator[ReplicaFetcher]:
    commit = GroupCommit()
    fetcher = ReplicaFetcher(
        2,
        partitions,
        broker_epoch=lambda: 77,
        address_of={1: LEADER}.get,
        group_commit=commit,
        clock=clock or ManualClock(),
    )
    fetcher._peers = leader  # type: ignore[assignment]
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(fetcher.run)
        yield fetcher
        with anyio.fail_after(60):
            await leader.is_done.wait()
        tasks.cancel_scope.cancel()
    assert leader.is_closed
    fetcher.follow()  # The metadata may still change while the broker stops.
    await commit.close()


async def copy_until_done(
    partitions: Partitions, leader: ScriptedLeader, clock: ManualClock | None = None
) -> None:
    async with copying(partitions, leader, clock):
        pass


async def test_copies_get_what_their_leader_has_and_ask_for_what_follows(
    partitions: Partitions,
) -> None:
    leader = ScriptedLeader(
        [
            {0: {"records": records(0, 3), "high_watermark": 2}, 1: {}},
            {1: {"records": records(0, 1), "high_watermark": 9}, 0: {"high_watermark": 3}},
        ]
    )
    await copy_until_done(partitions, leader)
    assert leader.asked == [
        [(0, 0, -1, 3), (1, 0, -1, 3)],
        [(0, 3, 3, 3), (1, 0, -1, 3)],
        [(0, 3, 3, 3), (1, 1, 3, 3)],
    ]
    ends = {index: one.high_watermark for (_, index), one in partitions.followed.items()}
    assert ends == {0: 3, 1: 1}, "a copy knows no more committed than it has"
    for one in partitions.followed.values():
        assert one.log.recovery_point == one.log.log_end_offset, "it says what it has on its disk"


async def test_an_error_of_one_partition_holds_up_no_other(partitions: Partitions) -> None:
    leader = ScriptedLeader(
        [
            ErrorCode.fetch_session_id_not_found,
            {0: {"error_code": ErrorCode.unknown_leader_epoch}, 1: {"records": records(0, 2)}},
        ]
    )
    await copy_until_done(partitions, leader)
    assert leader.asked[1:] == [[(0, 0, -1, 3), (1, 0, -1, 3)], [(1, 2, 3, 3)]]


@pytest.mark.parametrize(("epoch", "end_offset"), [(3, 5), (4, 2)])
async def test_a_batch_that_its_leader_cannot_have_written_is_refused(
    partitions: Partitions, epoch: int, end_offset: int
) -> None:
    """A deposed Apache Kafka leader may rewrite its file while `sendfile` still refers to it."""
    leader = ScriptedLeader([{0: {"records": records(0, 2) + records(2, 3, epoch=epoch)}}])
    await copy_until_done(partitions, leader)
    assert partitions.followed[CLICKS, 0].log.log_end_offset == end_offset


async def test_a_copy_is_cut_to_where_both_agree(partitions: Partitions) -> None:
    leader = ScriptedLeader(
        [
            {0: {"records": records(0, 1, epoch=1) + records(1, 5, epoch=2), "high_watermark": 6}},
            {0: {"diverging_epoch": SimpleNamespace(epoch=1, end_offset=5)}},
            {0: {"diverging_epoch": SimpleNamespace(epoch=0, end_offset=2)}},
        ]
    )
    await copy_until_done(partitions, leader)
    assert leader.asked[2][0] == (0, 1, 1, 3)
    assert leader.asked[3][0] == (0, 0, -1, 3), "it has nothing of an epoch that both know"
    assert partitions.followed[CLICKS, 0].high_watermark == 0


@pytest.mark.parametrize(
    ("latest", "expected"),
    [pytest.param(4, (3, 3), id="it had more"), pytest.param(90, (80, 80), id="it is behind")],
)
async def test_a_copy_outside_of_its_leader_s_log_begins_where_that_does(
    partitions: Partitions, latest: int, expected: tuple[int, int]
) -> None:
    leader = ScriptedLeader(
        [
            {0: {"records": records(0, 3) + records(3, 3), "high_watermark": 6}},
            {0: {"error_code": ErrorCode.offset_out_of_range}},
        ]
    )
    leader.offsets = {LATEST: latest, EARLIEST: 80}
    reader = partitions.follower_replica("clicks", None, 0)
    await copy_until_done(partitions, leader)
    assert partitions.follower_replica("clicks", None, 0) is not reader
    followed = partitions.followed[CLICKS, 0]
    assert (followed.log.log_end_offset, followed.high_watermark) == expected


@pytest.mark.parametrize(
    ("is_copy", "base_offset", "next_offset"), [(True, 3, 4), (True, 5, 0), (False, 5, 6)]
)
async def test_a_restored_replica_starts_again_if_it_has_missed_a_compaction(
    partitions: Partitions, is_copy: bool, base_offset: int, next_offset: int
) -> None:
    partitions.followed[CLICKS, 0].is_copy = is_copy
    batches = records(0, 3), records(base_offset, 1)
    leader = ScriptedLeader([{0: {"records": batch}} for batch in batches])
    await copy_until_done(partitions, leader)
    assert leader.asked[2][0][1] == next_offset


async def test_what_its_leader_has_deleted_goes_here_too(partitions: Partitions) -> None:
    leader = ScriptedLeader(
        [{0: {"records": records(0, 6), "high_watermark": 6, "log_start_offset": 4}}]
    )
    await copy_until_done(partitions, leader)
    assert partitions.followed[CLICKS, 0].log.log_start_offset == 4


async def test_a_follower_with_a_full_disk_still_follows_its_leaders_start(
    partitions: Partitions,
) -> None:
    followed = partitions.followed[CLICKS, 0]
    log = followed.log
    log.append_as_follower(records(0, 6), now_ms=0)
    followed.advance(6)
    files: Any = log.environment.files
    files.free = 0
    assert log.environment.free_space is not None
    log.environment.free_space.ran_out()
    leader = ScriptedLeader(
        [{0: {"records": records(6, 1), "high_watermark": 7, "log_start_offset": 4}}]
    )
    await copy_until_done(partitions, leader)
    assert (log.log_start_offset, log.log_end_offset) == (4, 6)


async def test_each_broker_is_asked_for_what_it_leads(partitions: Partitions) -> None:
    partitions.followed[CLICKS, 1].leader = 3
    leader = ScriptedLeader([])
    await copy_until_done(partitions, leader)
    assert leader.asked == [[(0, 0, -1, 3)]]


async def test_a_leader_that_goes_away_between_two_questions_is_asked_all_again(
    partitions: Partitions,
) -> None:
    leader = ScriptedLeader([{0: {"error_code": ErrorCode.offset_out_of_range}}])
    answer = leader.call

    async def call(api_key: int, *args: Any, **options: Any) -> Any:
        if api_key == 2:
            raise PeerError("gone")
        return await answer(api_key, *args, **options)

    leader.call = call  # type: ignore[method-assign]  # test hook
    await copy_until_done(partitions, leader)
    assert leader.asked == [[(0, 0, -1, 3), (1, 0, -1, 3)]] * 2


async def test_a_leader_that_does_not_answer_is_asked_again(partitions: Partitions) -> None:
    leader = ScriptedLeader([{0: {"records": records(0, 1)}}])
    answer, calls = leader.call, []

    async def fail_once(*args: Any, **options: Any) -> Any:
        calls.append(args)
        if len(calls) == 1:
            raise PeerError("gone")
        return await answer(*args, **options)

    leader.call = fail_once  # type: ignore[method-assign]  # test hook
    await copy_until_done(partitions, leader)
    assert partitions.followed[CLICKS, 0].log.log_end_offset == 1


async def test_a_broker_that_leads_again_is_asked_again(partitions: Partitions) -> None:
    leader = ScriptedLeader([{}])
    answer = leader.call

    def lead(node_id: int) -> None:
        for copy in partitions.followed.values():
            copy.leader = node_id

    async def lead_no_more(*args: Any, **options: Any) -> Any:
        lead(NO_LEADER)
        return await answer(*args, **options)

    leader.call = lead_no_more  # type: ignore[method-assign]  # its leadership ends meanwhile
    async with copying(partitions, leader) as fetcher:
        await anyio.wait_all_tasks_blocked()
        assert len(leader.asked) == 1
        leader.call = answer  # type: ignore[method-assign]  # it leads again
        lead(1)
        fetcher.follow()
        await anyio.wait_all_tasks_blocked()
        assert len(leader.asked) == 2


async def test_all_that_is_said_between_a_copy_and_its_leader(
    partitions: Partitions, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Every field of what is asked, every pause, and what the copies have then."""
    clock, told = ManualClock(), []

    async def pause(seconds: float) -> None:
        told.append(f"waits {seconds} s")
        clock.advance(round(seconds * 1000))
        await anyio.lowlevel.checkpoint()

    monkeypatch.setattr(fetcher_module, "asyncio", SimpleNamespace(sleep=pause))
    outside = {"error_code": ErrorCode.offset_out_of_range}
    leader = ScriptedLeader(
        [
            ErrorCode.unknown_server_error,
            {0: {"records": records(0, 4), "high_watermark": 3, "log_start_offset": 2}},
            {0: outside, 1: {"error_code": ErrorCode.not_leader_or_follower}},
            {0: {"error_code": ErrorCode.kafka_storage_error}},
            {1: {"records": records(0, 1), "high_watermark": 1}},
        ]
    )
    leader.offsets = {LATEST: 90, EARLIEST: 80}
    answer = leader.call

    async def call(api_key: int, version: int, request: Any, *, timeout_s: float) -> Any:
        copies = [
            f"{one.index}: {one.log.log_start_offset}-{one.log.log_end_offset}, "
            f"{one.high_watermark} committed"
            for one in partitions.followed.values()
        ]
        told.extend([*copies, f"asks {api_key}.{version} for {timeout_s} s: {request}"])
        return await answer(api_key, version, request, timeout_s=timeout_s)

    leader.call = call  # type: ignore[method-assign]  # the test listens in
    await copy_until_done(partitions, leader, clock)
    replaying.compare(CONVERSATION, "\n".join(told) + "\n")


async def test_a_consumer_of_a_copy_is_woken_by_what_comes(partitions: Partitions) -> None:
    """It may read what its leader calls committed, and looks again where that cuts the copy."""
    copy = partitions.follower_replica("clicks", None, 0)
    enough, more = FetchWaiter(1), FetchWaiter(1 << 30)
    copy.watch(enough)
    copy.watch(more)
    batches = records(0, 2) + records(2, 1)
    leader = ScriptedLeader([{0: {"records": batches, "high_watermark": 2}}])
    await copy_until_done(partitions, leader)
    assert (copy.high_watermark, enough.is_awake, more.is_awake) == (2, True, False)
    leader = ScriptedLeader([{0: {"diverging_epoch": SimpleNamespace(epoch=1, end_offset=0)}}])
    await copy_until_done(partitions, leader)
    assert more.is_awake
    assert partitions.follower_replica("clicks", None, 0).high_watermark == 0


@pytest.mark.parametrize(
    ("since_ms", "reported"),
    [(READ_RECENTLY_MS - 1, 2), (READ_RECENTLY_MS, HIGH_WATERMARK_UNSUPPORTED)],
)
async def test_a_follower_reports_its_high_watermark_only_while_consumers_read_from_it(
    partitions: Partitions, since_ms: int, reported: int
) -> None:
    partitions.follower_replica("clicks", None, 0)
    clock = ManualClock()
    clock.advance(since_ms)
    row = {"records": records(0, 3), "high_watermark": 2}
    leader = ScriptedLeader([{0: row, 1: row}])
    await copy_until_done(partitions, leader, clock)
    assert leader.high_watermarks == [reported, HIGH_WATERMARK_UNSUPPORTED]


async def test_a_new_leader_is_fetched_from_without_waiting_for_the_long_poll(
    partitions: Partitions,
) -> None:
    moved = partitions.followed[CLICKS, 1]
    moved.leader = NO_LEADER
    leader = ScriptedLeader([])
    async with copying(partitions, leader) as fetcher:
        await leader.is_done.wait()
        fetcher.follow()  # Other metadata interrupts nothing.
        await anyio.wait_all_tasks_blocked()
        moved.leader, moved.leader_epoch = 1, 4
        fetcher.follow()
        await anyio.wait_all_tasks_blocked()
        assert leader.asked == [[(0, 0, -1, 3)], [(0, 0, -1, 3), (1, 0, -1, 4)]]
        moved.leader_epoch = 5
        fetcher.follow()
        await anyio.wait_all_tasks_blocked()
        assert len(leader.asked) == 2, "constant changes must not keep every fetch from finishing"


@pytest.mark.parametrize("disk_fails", [False, True])
async def test_a_follower_reports_no_offset_that_it_has_not_flushed(
    partitions: Partitions, monkeypatch: pytest.MonkeyPatch, disk_fails: bool
) -> None:
    """Also not of records that it wrote as the leader, or before its process was killed."""
    log = partitions.followed[CLICKS, 0].log
    log.append_as_follower(records(0, 3), now_ms=1)
    if disk_fails:
        monkeypatch.setattr(GroupCommit, "wait_flushed", AsyncMock(side_effect=OSError("EIO")))
    leader = ScriptedLeader([])
    await copy_until_done(partitions, leader)
    assert [row[:2] for row in leader.asked[0]] == ([(1, 0)] if disk_fails else [(0, 3), (1, 0)])
    assert log.recovery_point == (0 if disk_fails else 3)


async def test_a_partition_that_fills_a_response_is_asked_for_last(
    partitions: Partitions, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(
        ReplicaFetcher.__init__.__kwdefaults__, "response_bytes", len(records(0, 1))
    )
    leader = ScriptedLeader([{0: {"records": records(0, 1)}}, {1: {"records": records(0, 1)}}])
    await copy_until_done(partitions, leader)
    assert [[row[0] for row in rows] for rows in leader.asked] == [[0, 1], [1, 0], [0, 1]]


@pytest.mark.parametrize("latest", [0, 90])
async def test_a_late_offset_from_a_deposed_leader_truncates_nothing(
    partitions: Partitions, latest: int
) -> None:
    """Meanwhile the follower has acknowledged records to the next leader."""
    followed = partitions.followed[CLICKS, 0]
    leader = ScriptedLeader([{0: {"error_code": ErrorCode.offset_out_of_range}}])
    leader.offsets = {LATEST: latest, EARLIEST: 80}
    answer = leader.call

    async def call(api_key: int, *args: Any, **options: Any) -> Any:
        if api_key == 2 and followed.leader == 1:
            followed.leader, followed.leader_epoch = 3, 4
            followed.log.append_as_follower(records(0, 3, epoch=4), now_ms=1)
        return await answer(api_key, *args, **options)

    leader.call = call  # type: ignore[method-assign]  # test hook
    await copy_until_done(partitions, leader)
    assert (followed.log.log_start_offset, followed.log.log_end_offset) == (0, 3)


@pytest.mark.parametrize("new_leader", [2, 3], ids=["this broker", "another"])
@pytest.mark.parametrize("offset", [0, 80])
async def test_offsets_from_a_former_leader_truncate_nothing(
    partitions: Partitions, new_leader: int, offset: int
) -> None:
    async def elect_and_respond(*_: Any, timeout_s: float) -> Any:
        change = PartitionChangeRecord(0, CLICKS, leader=new_leader)
        await partitions.on_metadata(partitions._image.apply(change))
        return Mock(topics=[Mock(partitions=[Mock(error_code=0, offset=offset)])])

    followed, leader = partitions.followed[CLICKS, 0], ScriptedLeader([])
    followed.log.append_as_follower(records(0, 3), now_ms=1)
    async with copying(partitions, leader) as fetcher:
        with suppress(KafkaError):
            await fetcher.handle_out_of_range(Mock(call=elect_and_respond), followed)
    assert followed.log.log_end_offset == 3


@pytest.mark.parametrize(("earliest", "held"), [(0, [(0, 3)]), (3, [])])
async def test_a_replica_that_is_reset_holds_the_records_that_its_leader_has_not_deleted(
    partitions: Partitions, earliest: int, held: list[tuple[int, int]]
) -> None:
    """A leader also answers out of range if it does not know the replica's last epoch."""
    log = partitions.followed[CLICKS, 0].log
    log.append_as_follower(records(0, 3), now_ms=1)
    leader = ScriptedLeader([{0: {"error_code": ErrorCode.offset_out_of_range}}])
    leader.offsets = {EARLIEST: earliest, LATEST: 15}
    await copy_until_done(partitions, leader)
    assert log.log_end_offset == earliest
    assert [(one.start_offset, one.end_offset) for one in partitions.directories.aside()] == held


async def test_a_copied_replica_that_missed_a_compaction_holds_its_records(
    partitions: Partitions,
) -> None:
    followed = partitions.followed[CLICKS, 0]
    followed.log.append_as_follower(records(0, 3), now_ms=1)
    followed.is_copy = True
    await copy_until_done(partitions, ScriptedLeader([{0: {"records": records(5, 1)}}]))
    assert followed.log.log_end_offset == 0
    [held] = partitions.directories.aside()
    assert (held.is_reported, held.start_offset, held.end_offset) == (False, 0, 3)


@pytest.mark.parametrize("is_throttled", [True, False])
async def test_a_throttled_replica_asks_for_what_is_left_and_counts_what_it_gets(
    partitions: Partitions, is_throttled: bool
) -> None:
    throttle = Mock(applies_to=lambda *_: is_throttled, available_bytes=lambda: 70)
    leader = ScriptedLeader([{0: {"records": records(0, 1)}}])
    call = leader.call = AsyncMock(wraps=leader.call)  # type: ignore[method-assign]  # test hook
    async with copying(partitions, leader) as fetcher:
        fetcher._throttle = throttle
    asked = call.call_args.args[2].topics[0].partitions[0].partition_max_bytes
    assert asked == (70 if is_throttled else fetcher_module.PARTITION_BYTES)
    assert [one.args for one in throttle.record.mock_calls] == [
        (len(records(0, 1)),)
    ] * is_throttled


async def test_a_new_replica_copies_a_log_that_starts_inside_a_batch(
    partitions: Partitions,
) -> None:
    fetched = {"records": records(5, 10), "high_watermark": 15, "log_start_offset": 8}
    leader = ScriptedLeader([{0: {"error_code": ErrorCode.offset_out_of_range}}, {0: fetched}])
    leader.offsets = {EARLIEST: 8, LATEST: 15}
    await copy_until_done(partitions, leader)
    log = partitions.followed[CLICKS, 0].log
    assert (log.log_start_offset, log.log_end_offset) == (8, 15)


async def test_a_replica_copies_batches_from_before_segment_bytes_was_lowered(
    partitions: Partitions,
) -> None:
    log = partitions.followed[CLICKS, 0].log
    log.config = LogConfig(segment_bytes=100)
    await copy_until_done(
        partitions, ScriptedLeader([{0: {"records": records(0, 50) + records(50, 50)}}])
    )
    assert log.log_end_offset == 100


BOTH = [(0, 0, -1, 3), (1, 0, -1, 3)]


@pytest.mark.parametrize("flush_messages", [1, 1000])
async def test_a_session_names_only_the_partitions_of_the_last_response(
    partitions: Partitions, flush_messages: int
) -> None:
    log = partitions.followed[CLICKS, 1].log
    log.config = LogConfig(flush_messages=flush_messages)
    leader = ScriptedLeader(
        [{0: {}, 1: {}}, {1: {"records": records(0, 2)}}, {}, {1: {"records": records(2, 1)}}],
        session_id=9,
    )
    answer, flushed = leader.call, []

    async def call(*args: Any, **options: Any) -> Any:
        flushed.append(log.recovery_point)
        return await answer(*args, **options)

    leader.call = call  # type: ignore[method-assign]  # test hook
    await copy_until_done(partitions, leader)
    assert leader.asked == [BOTH, BOTH, [(1, 2, 3, 3)], [], [(1, 3, 3, 3)]]
    assert leader.sessions == [(0, 0), (9, 1), (9, 2), (9, 3), (9, 4)]
    assert flushed == ([0, 0, 2, 2, 3] if flush_messages == 1 else [0] * 5)


@pytest.mark.parametrize(
    ("answer", "epoch"),
    [
        pytest.param(ErrorCode.invalid_fetch_session_epoch, 0, id="the session is lost"),
        pytest.param({0: {"error_code": ErrorCode.offset_out_of_range}}, 0, id="out of range"),
        pytest.param(
            {0: {"diverging_epoch": SimpleNamespace(epoch=1, end_offset=0)}}, 0, id="diverging"
        ),
        pytest.param(
            {0: {"records": records(0, 2), "high_watermark": 2, "log_start_offset": 1}},
            0,
            id="a new log start",
        ),
        pytest.param({7: {}}, 0, id="a partition that was not asked for"),
        pytest.param({0: {"error_code": ErrorCode.fenced_leader_epoch}}, -1, id="an error"),
    ],
)
async def test_anything_unusual_ends_a_session(
    partitions: Partitions, answer: dict[int, Any] | ErrorCode, epoch: int
) -> None:
    leader = ScriptedLeader([{}, answer], session_id=9)
    leader.offsets = {LATEST: 90, EARLIEST: 80}
    await copy_until_done(partitions, leader)
    assert leader.sessions == [(0, 0), (9, 1), (9, epoch)]
    assert (1, 0, -1, 3) in leader.asked[-1]


async def test_new_metadata_ends_a_session(partitions: Partitions) -> None:
    leader = ScriptedLeader([{}], session_id=9)
    answer = leader.call

    async def call(*args: Any, **options: Any) -> Any:
        partitions.followed[CLICKS, 0].leader = 3
        fetcher.follow()
        return await answer(*args, **options)

    leader.call = call  # type: ignore[method-assign]  # test hook
    async with copying(partitions, leader) as fetcher:
        pass
    assert (leader.asked, leader.sessions) == ([BOTH, BOTH[1:]], [(0, 0), (9, 0)])


async def test_a_replica_whose_leader_changed_during_a_flush_is_not_reported(
    partitions: Partitions, monkeypatch: pytest.MonkeyPatch
) -> None:
    flush = GroupCommit.flush

    async def flush_and_lead(self: GroupCommit, log: Any) -> None:
        await flush(self, log)
        change = PartitionChangeRecord(0, CLICKS, leader=2)
        await partitions.on_metadata(partitions._image.apply(change))

    monkeypatch.setattr(GroupCommit, "flush", flush_and_lead)
    leader = ScriptedLeader([{0: {"records": records(0, 2)}}], session_id=9)
    await copy_until_done(partitions, leader)
    assert leader.asked == [BOTH, BOTH[1:]]
