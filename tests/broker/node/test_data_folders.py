"""Data folders that are missing, older, foreign or in another order: no record is ever given up.

Either everything is served; or the rest is, and what is missing answers KAFKA_STORAGE_ERROR; or the
start is refused with what to do about it. A second start ends as the first one did.
"""

from __future__ import annotations

import re
import shlex
import shutil
from collections.abc import Iterable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any, Final

import pytest
from kio.schema.errors import ErrorCode

from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.server import BrokerServer
from flowlog.broker.storage.files.os_file_system import OsFiles
from flowlog.errors import FlowlogError
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from flowlog.wire import messages
from tests.broker.disk_client import NOW_MS, create, delete, folders, produce, read
from tests.broker.raw_client import RawClient

pytestmark = [pytest.mark.anyio, pytest.mark.thorough]

NONE, STORAGE = ErrorCode.none, ErrorCode.kafka_storage_error
UNKNOWN: Final = ErrorCode.unknown_topic_or_partition
TOPICS: Final = ("a", "b", "c", "d")
METADATA: Final = "00000000-0000-0000-0000-000000000001-0"
START_ANEW: Final = {"log.dirs.start.anew": "true"}
RESTORE: Final = {"log.stray.restore": "true"}


class Running:
    """A broker on some folders and a client of it."""

    def __init__(self, *folders: Path, settings: dict[str, str] | None = None) -> None:
        properties = {
            "listeners": "PLAINTEXT://127.0.0.1:0",
            "log.dirs": ",".join(map(str, folders)),
            "auto.create.topics.enable": "false",
            **(settings or {}),
        }
        self._server = BrokerServer(BrokerConfig.from_properties(properties))

    async def __aenter__(self) -> RawClient:
        async with AsyncExitStack() as stack:
            await stack.enter_async_context(self._server)
            client = await stack.enter_async_context(
                await RawClient.connect(self._server.bootstrap)
            )
            self._stack = stack.pop_all()
        return client

    async def __aexit__(self, *exc_info: object) -> None:
        await self._stack.aclose()


class Home:
    """Two data folders with topics in each; every topic has one record, its own name."""

    def __init__(self, root: Path) -> None:
        self.first, self.second, self.aside = root / "first", root / "second", root / "aside"
        self.in_first: set[str] = set()
        self.in_second: set[str] = set()

    @property
    def both(self) -> tuple[Path, Path]:
        return self.first, self.second

    async def fill(self) -> None:
        async with Running(*self.both) as client:
            for name in TOPICS:
                assert await create(client, name) is NONE
                assert await produce(client, name, name.encode()) is NONE
            found = await folders(client)
        self.in_first = found[str(self.first)][1]
        self.in_second = found[str(self.second)][1]
        assert self.in_first
        assert self.in_second


@pytest.fixture
async def home(tmp_path: Path) -> Home:
    home = Home(tmp_path)
    await home.fill()
    return home


async def serves(client: RawClient, names: Iterable[str]) -> None:
    for name in names:
        assert await read(client, name) == [name.encode()]


async def is_offline(client: RawClient, names: Iterable[str]) -> None:
    for name in names:
        assert await produce(client, name, b"lost") is STORAGE


def logs_in(*folders: Path) -> set[Path]:
    """Every file of records, wherever it lies."""
    return {path for folder in folders for path in folder.rglob("*.log") if path.stat().st_size}


async def is_refused(*folders: Path, match: str) -> FlowlogError:
    """Twice, and nothing changes in the folders."""
    before = logs_in(*folders)
    for _ in range(2):
        with pytest.raises(FlowlogError, match=match) as refusal:
            async with Running(*folders):
                pass
        assert logs_in(*folders) == before
    assert refusal.value.hint
    return refusal.value


@pytest.mark.parametrize("how", ["not named", "an empty folder", "no folder", "no metadata log"])
async def test_without_the_metadata_log_the_start_is_refused(home: Home, how: str) -> None:
    lost = home.first / METADATA if how == "no metadata log" else home.first
    shutil.move(lost, home.aside)
    if how == "an empty folder":
        home.first.mkdir()
    named = (home.second,) if how == "not named" else home.both
    refusal = await is_refused(*named, match="metadata log")
    assert "log.dirs.start.anew=true" in refusal.try_command
    assert str(named[0]) in refusal.try_command
    if how == "an empty folder":
        home.first.rmdir()
    shutil.move(home.aside, lost)
    async with Running(*home.both) as client:
        await serves(client, TOPICS)


async def test_a_broker_that_starts_anew_keeps_the_old_logs_and_can_restore_their_topics(
    home: Home, caplog: pytest.LogCaptureFixture
) -> None:
    shutil.rmtree(home.first / METADATA)
    await is_refused(*home.both, match="metadata log")
    count = len(logs_in(*home.both))
    async with Running(*home.both, settings=START_ANEW) as client:
        assert await produce(client, "a", b"v") is UNKNOWN
        assert await create(client, "a") is NONE
        assert await produce(client, "a", b"new") is NONE
    strays = [path for folder in home.both for path in folder.glob("*-stray")]
    assert len(strays) == len(TOPICS)
    assert all(f"the log of {name}-0 is kept as" in caplog.text for name in TOPICS)
    assert len(logs_in(*home.both)) >= count
    async with Running(*home.both) as client:
        assert await read(client, "a") == [b"new"]
        assert await produce(client, "b", b"v") is UNKNOWN
    for _ in range(2):
        async with Running(*home.both, settings=RESTORE) as client:
            await serves(client, ("b", "c", "d"))
            assert await read(client, "a") == [b"new"]
            found = await folders(client)
            [restored] = {n for _, names in found.values() for n in names} - {*TOPICS}
            assert restored.startswith("a.restored-")
            assert await read(client, restored) == [b"a"]


async def new_producer(client: RawClient) -> Any:
    m = messages.init_producer_id
    asked = m.InitProducerIdRequest(transactional_id=None, transaction_timeout_ms=1000)
    return await client.call(22, 2, asked)


async def send_idempotently(
    client: RawClient, topic: str, value: bytes, producer: Any = None
) -> None:
    """The first batch of a producer, as each client library sends it; of a new one if there is none."""
    producer = producer or await new_producer(client)
    batch = build_batch(
        [Record(None, value, (), NOW_MS)],
        producer_id=producer.producer_id,
        producer_epoch=producer.producer_epoch,
        base_sequence=0,
    )
    rows = [messages.produce.PartitionProduceData(index=0, records=batch)]
    data = [messages.produce.TopicProduceData(name=topic, partition_data=rows)]
    request = messages.produce.ProduceRequest(acks=-1, timeout_ms=9000, topic_data=data)
    response = await client.call(0, 9, request)
    assert response.responses[0].partition_responses[0].error_code is NONE


async def test_new_producers_are_not_taken_for_those_that_lost_metadata_knew(home: Home) -> None:
    """Else their first records would be duplicates: acknowledged, and not there."""
    async with Running(*home.both) as client:
        for value in (b"1", b"2"):
            await send_idempotently(client, "a", value)
    shutil.rmtree(home.first / METADATA)
    for settings in (START_ANEW | RESTORE, {}):
        async with Running(*home.both, settings=settings) as client:
            await send_idempotently(client, "a", b"new")
            assert (await read(client, "a"))[-1] == b"new"
    async with Running(*home.both) as client:
        assert await read(client, "a") == [b"a", b"1", b"2", b"new", b"new"]


async def test_producers_who_came_while_the_metadata_was_lost_are_not_taken_for_older_ones(
    home: Home, caplog: pytest.LogCaptureFixture
) -> None:
    async with Running(*home.both) as client:
        await send_idempotently(client, "a", b"1")
    shutil.rmtree(home.first / METADATA)
    async with Running(*home.both, settings=START_ANEW) as client:
        producer = await new_producer(client)
    assert "start with -X log.stray.restore=true" in caplog.text
    async with Running(*home.both, settings=RESTORE) as client:
        await send_idempotently(client, "a", b"new", producer)
        assert await read(client, "a") == [b"a", b"1", b"new"]


GROUPS: Final = tuple(f"group-{n}" for n in range(10))


async def commit(client: RawClient, group: str) -> ErrorCode:
    """The group has read the first record of each topic."""
    m = messages.offset_commit
    rows = (m.OffsetCommitRequestPartition(partition_index=0, committed_offset=1),)
    topics = tuple(m.OffsetCommitRequestTopic(name=name, partitions=rows) for name in TOPICS)
    answer = await client.call(8, 6, m.OffsetCommitRequest(group_id=group, topics=topics))
    return ErrorCode(answer.topics[0].partitions[0].error_code)


async def committed(client: RawClient, group: str) -> dict[str, int]:
    m = messages.offset_fetch
    topics = tuple(m.OffsetFetchRequestTopic(name=n, partition_indexes=(0,)) for n in TOPICS)
    answer = await client.call(9, 5, m.OffsetFetchRequest(group_id=group, topics=topics))
    assert answer.error_code is NONE
    return {topic.name: topic.partitions[0].committed_offset for topic in answer.topics}


async def test_groups_do_not_leave_out_what_is_written_after_a_partition_began_anew(
    home: Home, caplog: pytest.LogCaptureFixture
) -> None:
    find = messages.find_coordinator.FindCoordinatorRequest(key=GROUPS[0], key_type=0)
    async with Running(*home.both) as client:
        await client.call(10, 3, find)  # It makes the topic for the offsets.
        for group in GROUPS:
            while await commit(client, group) is not NONE:
                pass  # The coordinator begins.
    shutil.rmtree(home.second)
    home.second.mkdir(mode=0o700)
    async with Running(*home.both, settings=START_ANEW):
        pass
    assert "groups.anew" in caplog.text
    async with Running(*home.both) as client:
        left = [await committed(client, group) for group in GROUPS]
    expected = {name: int(name in home.in_first) for name in TOPICS}
    nothing = dict.fromkeys(TOPICS, -1)
    assert [one for one in left if one != nothing]
    assert all(one in (expected, nothing) for one in left)


async def test_records_of_restored_topics_are_not_too_old(home: Home) -> None:
    """Nobody knows any more how long a topic keeps its records: longer than for ever is no harm."""
    shutil.rmtree(home.first / METADATA)
    retention = {"log.retention.check.interval.ms": "1", "log.retention.ms": "1"}
    settings = START_ANEW | RESTORE | retention
    async with Running(*home.both, settings=settings) as client:
        await serves(client, TOPICS)


async def test_a_damaged_metadata_log_is_refused_with_the_command_that_brings_topics_back(
    home: Home,
) -> None:
    for _ in range(9):  # Longer than the one that is begun anew.
        async with Running(*home.both):
            pass
    log = home.first / METADATA / f"{0:020}.log"
    data = bytearray(log.read_bytes())
    data[len(data) // 2] ^= 1
    log.write_bytes(data)
    refusal = await is_refused(*home.both, match="metadata log is damaged")
    assert str(log.parent) in refusal.hint
    _, _, _, folders, *options = shlex.split(refusal.try_command)
    assert folders == ",".join(map(str, home.both))
    settings = dict(text.split("=") for text in options if text != "-X")
    for each in (settings, {}):
        async with Running(*home.both, settings=each) as client:
            await serves(client, TOPICS)
    assert data in [path.read_bytes() for path in home.first.glob(f"{METADATA}.*-stray/*.log")]


async def test_the_order_of_the_folders_is_nothing(home: Home) -> None:
    for order in (home.both[::-1], home.both):
        async with Running(*order) as client:
            await serves(client, TOPICS)
            assert await produce(client, "a", b"v") is NONE
            assert await delete(client, "a") is NONE
            assert await create(client, "a") is NONE
            assert await produce(client, "a", b"a") is NONE


def forget_the_stop(folder: Path) -> None:
    """As if the broker had been killed before it wrote its first checkpoint."""
    rows = (folder / "partition-directories").read_text().splitlines()[3:]
    lines = [row.rpartition(" ")[0] + "\n" for row in rows]
    (folder / "partition-directories.new").write_text("".join(lines))
    for name in ("partition-directories", ".kafka_cleanshutdown"):
        (folder / name).unlink()


@pytest.mark.parametrize("after", ["a stop", "a crash"])
@pytest.mark.parametrize("how", ["not named", "an empty folder", "no folder"])
async def test_a_folder_that_comes_back_brings_its_topics(home: Home, how: str, after: str) -> None:
    async with Running(*home.both) as client:
        assert await create(client, "idle", partitions=9) is NONE
    if after == "a crash":
        forget_the_stop(home.first)
    shutil.move(home.second, home.aside)
    if how == "an empty folder":
        home.second.mkdir()
    named = (home.first,) if how == "not named" else home.both
    for attempt in range(3):
        async with Running(*named) as client:
            await serves(client, home.in_first)
            await is_offline(client, home.in_second)
            assert await produce(client, "idle", b"v", partition=attempt) is NONE
            new = f"new-{attempt}"
            assert await create(client, new) is NONE
            assert await produce(client, new, new.encode()) is NONE
    assert not logs_in(home.second), "nothing may be hidden when the disk is mounted again"
    shutil.rmtree(home.second, ignore_errors=True)
    shutil.move(home.aside, home.second)
    for _ in range(2):
        async with Running(*home.both) as client:
            await serves(client, [*TOPICS, "new-0", "new-1", "new-2"])
            assert {code for code, _ in (await folders(client)).values()} == {NONE}
            for index in range(9):
                assert await produce(client, "idle", b"v", partition=index) is NONE


async def test_a_disk_that_is_gone_for_good_is_replaced(home: Home) -> None:
    shutil.rmtree(home.second)
    async with Running(*home.both) as client:
        await is_offline(client, home.in_second)
    async with Running(*home.both, settings=START_ANEW) as client:
        await serves(client, home.in_first)
        for name in home.in_second:
            assert await read(client, name) == []
            assert await produce(client, name, name.encode()) is NONE
    async with Running(*home.both) as client:
        await serves(client, TOPICS)


async def test_a_disk_that_is_found_after_it_was_replaced_changes_nothing(home: Home) -> None:
    home.second.rename(home.aside)
    async with Running(*home.both, settings=START_ANEW) as client:
        for name in home.in_second:
            assert await produce(client, name, b"new") is NONE
    for order in ((*home.both, home.aside), (home.aside, *home.both)):
        async with Running(*order) as client:
            await serves(client, home.in_first)
            for name in home.in_second:
                assert await read(client, name) == [b"new"]
        assert len(list(home.aside.glob("*-stray"))) == len(home.in_second)


async def test_an_older_disk_that_took_the_place_of_the_newer_one_is_not_served(home: Home) -> None:
    """It was lost, its partitions began anew, and then it was mounted again over the new folder."""
    async with Running(*home.both) as client:
        for name in home.in_second:
            assert await produce(client, name, b"old") is NONE  # It is the longer one.
    home.second.rename(home.aside)
    async with Running(*home.both, settings=START_ANEW) as client:
        for name in home.in_second:
            assert await produce(client, name, b"new") is NONE
    newer = home.second.rename(home.second.with_name("underneath"))
    home.aside.rename(home.second)
    for _ in range(2):
        async with Running(*home.both) as client:
            await is_offline(client, home.in_second)
            await serves(client, home.in_first)
    async with Running(*home.both, newer) as client:
        for name in home.in_second:
            assert await read(client, name) == [b"new"]


@pytest.mark.parametrize("is_killed", [False, True])
async def test_an_older_folder_copied_over_the_newer_one_is_not_served(
    home: Home, is_killed: bool
) -> None:
    name = min(home.in_first)
    async with Running(*home.both) as client:
        assert await produce(client, name, b"old") is NONE
    [folder] = [p.parent for p in home.first.glob("*/*.metadata") if f": {name}\n" in p.read_text()]
    folder.rename(home.aside)
    async with Running(*home.both, settings=START_ANEW) as client:
        assert await produce(client, name, b"new") is NONE
    if is_killed:
        (home.first / ".kafka_cleanshutdown").unlink()
    shutil.copytree(folder, newer := home.aside.with_name("newer"))
    shutil.copytree(home.aside, folder, dirs_exist_ok=True)
    for _ in range(2):
        async with Running(*home.both) as client:
            await is_offline(client, [name])
            await serves(client, {*TOPICS} - {name})
    newer.rename(folder)
    async with Running(*home.both) as client:
        assert await read(client, name) == [b"new"]


async def test_a_partition_that_began_anew_stays_so(home: Home) -> None:
    """Though nothing is written to it."""
    name = min(home.in_first)
    [folder] = [p.parent for p in home.first.glob("*/*.metadata") if f": {name}\n" in p.read_text()]
    (home.first / ".kafka_cleanshutdown").unlink()
    shutil.rmtree(folder)
    for settings in (START_ANEW, None):
        async with Running(*home.both, settings=settings) as client:
            assert await read(client, name) == []


@pytest.mark.parametrize("how", ["removed", "not mounted"])
async def test_a_copy_that_was_set_aside_does_not_stand_in_for_what_was_served(
    home: Home, how: str
) -> None:
    """Somebody copied a folder to another disk; later the original is gone."""
    name = min(home.in_second)
    [folder] = [
        p.parent for p in home.second.glob("*/*.metadata") if f": {name}\n" in p.read_text()
    ]
    shutil.copytree(folder, home.first / folder.name)
    async with Running(*home.both) as client:
        assert await produce(client, name, b"newer") is NONE
    gone = folder if how == "removed" else home.second
    gone.rename(home.aside)
    for _ in range(2):
        async with Running(*home.both) as client:
            await is_offline(client, [name])
    if gone.exists():
        shutil.rmtree(gone)
    home.aside.rename(gone)
    async with Running(*home.both) as client:
        assert await read(client, name) == [name.encode(), b"newer"]


async def test_a_disk_that_vanishes_under_the_broker_is_reported(
    home: Home, caplog: pytest.LogCaptureFixture
) -> None:
    async with Running(*home.both) as client:
        home.second.rename(home.aside)
        await is_offline(client, [min(home.in_second)])
        assert f"nothing in {home.second} is served any more" in caplog.text
        for number in range(4):
            assert await create(client, f"new{number}") is NONE
            assert await produce(client, f"new{number}", b"v") is NONE


async def test_a_folder_that_is_removed_under_the_broker_stops_one_partition(home: Home) -> None:
    one = home.first.with_name("one")
    async with Running(one) as client:
        for name in ("t", "u"):
            assert await create(client, name, segment_bytes="1000") is NONE
            assert await produce(client, name, b"v" * 500) is NONE
        [folder] = [p.parent for p in one.glob("*/*.metadata") if ": t\n" in p.read_text()]
        folder.rename(home.aside)
        assert [await produce(client, "t", b"v" * 500) for _ in range(2)] == [STORAGE, STORAGE]
        for _ in range(9):
            assert await produce(client, "u", b"v" * 500) is NONE
    for _ in range(2):
        async with Running(one) as client:
            await is_offline(client, ["t"])
            assert len(await read(client, "u")) == 10
    home.aside.rename(folder)
    async with Running(one) as client:
        assert len(await read(client, "t")) == 1


async def test_a_topic_deleted_while_its_folder_was_away_goes_when_it_is_back(home: Home) -> None:
    gone = min(home.in_second)
    shutil.move(home.second, home.aside)
    async with Running(home.first) as client:
        assert await delete(client, gone) is NONE
        assert await create(client, gone) is NONE
        assert await produce(client, gone, b"new") is NONE
    shutil.move(home.aside, home.second)
    async with Running(*home.both) as client:
        assert await read(client, gone) == [b"new"]
        await serves(client, {*TOPICS} - {gone})
    assert not list(home.second.glob("*-stray"))


async def test_topics_that_an_older_copy_of_a_folder_does_not_have_are_offline(home: Home) -> None:
    shutil.copytree(home.second, home.aside)
    async with Running(*home.both) as client:
        for number in range(4):
            assert await create(client, f"new-{number}") is NONE
            assert await produce(client, f"new-{number}", f"new-{number}".encode()) is NONE
        found = await folders(client)
    lost = found[str(home.second)][1] - {*TOPICS}
    assert lost
    shutil.rmtree(home.second)
    shutil.move(home.aside, home.second)
    for _ in range(2):
        async with Running(*home.both) as client:
            await serves(client, [*TOPICS, *(found[str(home.first)][1] - {*TOPICS})])
            await is_offline(client, lost)
            assert await create(client, "idle") in (NONE, ErrorCode.topic_already_exists)
    async with Running(*home.both) as client:
        assert await produce(client, "idle", b"v") is NONE, "a topic without records is no loss"
        for name in lost:
            assert await delete(client, name) is NONE
            assert await create(client, name) is NONE
            assert await produce(client, name, b"v") is NONE


async def test_topics_that_an_older_copy_of_the_metadata_does_not_know_are_kept(
    home: Home, caplog: pytest.LogCaptureFixture
) -> None:
    shutil.copytree(home.first, home.aside)
    async with Running(*home.both) as client:
        for number in range(4):
            assert await create(client, f"new-{number}") is NONE
            assert await produce(client, f"new-{number}", f"new-{number}".encode()) is NONE
        unknown = (await folders(client))[str(home.second)][1] - {*TOPICS}
    assert unknown
    newer = home.first.rename(home.first.with_name("newer"))
    shutil.move(home.aside, home.first)
    refusal = await is_refused(*home.both, match=f"{home.first} is an older copy")
    assert "log.dirs.start.anew=true" in refusal.try_command
    for settings in (START_ANEW, {}):
        async with Running(*home.both, settings=settings) as client:
            await serves(client, TOPICS)
        assert len(list(home.second.glob("*-stray"))) == len(unknown)
    for name in unknown:
        assert f"the topic of {name}-0; its log is not served" in caplog.text
    older = home.first.rename(home.first.with_name("older"))
    newer.rename(home.first)
    async with Running(*home.both) as client:
        await serves(client, [*TOPICS, *(f"new-{number}" for number in range(4))])
    home.first.rename(newer)
    older.rename(home.first)
    for settings in (RESTORE | START_ANEW, {}):
        async with Running(*home.both, settings=settings) as client:
            await serves(client, [*TOPICS, *unknown])


async def test_logs_that_are_shorter_in_an_older_copy_are_offline(
    home: Home, caplog: pytest.LogCaptureFixture
) -> None:
    """Else readers would miss records, and offsets that they know would be given out again."""
    shutil.copytree(home.second, home.aside)
    async with Running(*home.both) as client:
        for name in TOPICS:
            assert await produce(client, name, b"more") is NONE
    newer = home.second.rename(home.second.with_name("newer"))
    shutil.copytree(home.aside, home.second)
    for _ in range(2):
        caplog.clear()
        async with Running(*home.both) as client:
            await is_offline(client, home.in_second)
            for name in home.in_first:
                assert await read(client, name) == [name.encode(), b"more"]
        for name in home.in_second:
            assert f"{name}-0 is offline: it ends at 1, but was flushed up to 2" in caplog.text
    shutil.rmtree(home.second)
    newer.rename(home.second)
    async with Running(*home.both) as client:
        for name in TOPICS:
            assert await read(client, name) == [name.encode(), b"more"]
    shutil.rmtree(home.second)
    home.aside.rename(home.second)
    for settings in (START_ANEW, {}):
        async with Running(*home.both, settings=settings) as client:
            await serves(client, home.in_second)


async def test_an_older_copy_of_the_first_folder_is_refused(home: Home) -> None:
    """Also where it was made while the broker ran, and has all of the metadata."""
    async with Running(*home.both) as client:
        shutil.copytree(home.first, home.aside)
        for name in TOPICS:
            assert await produce(client, name, b"more") is NONE
    newer = home.first.rename(home.first.with_name("newer"))
    shutil.copytree(home.aside, home.first)
    await is_refused(*home.both, match=f"{home.first} is an older copy")
    shutil.rmtree(home.first)
    newer.rename(home.first)
    async with Running(*home.both) as client:
        for name in TOPICS:
            assert await read(client, name) == [name.encode(), b"more"]
    shutil.rmtree(home.first)
    home.aside.rename(home.first)
    for settings in (START_ANEW, {}):
        async with Running(*home.both, settings=settings) as client:
            await serves(client, home.in_first)


async def test_nothing_goes_into_a_new_empty_folder_while_another_is_missing(
    home: Home, tmp_path: Path
) -> None:
    """The disks may have moved: then the missing one is to be mounted there."""
    first, second = tmp_path / "moved-1", tmp_path / "moved-2"
    home.first.rename(first)
    second.mkdir()
    async with Running(first, second) as client:
        for name in ("x", "y", "z"):
            assert await create(client, name) is NONE
            assert await produce(client, name, name.encode()) is NONE
    assert not list(second.iterdir())
    second.rmdir()
    home.second.rename(second)
    async with Running(first, second) as client:
        await serves(client, [*TOPICS, "x", "y", "z"])


async def test_an_empty_folder_may_be_added_anywhere(home: Home, tmp_path: Path) -> None:
    added = tmp_path / "added"
    for named in ((added, *home.both), (*home.both, added)):
        async with Running(*named) as client:
            await serves(client, TOPICS)
            assert {code for code, _ in (await folders(client)).values()} == {NONE}


def edit(folder: Path, pattern: str, replacement: str) -> None:
    path = folder / "meta.properties"
    text = re.sub(r"(?m)^checksum.*\n|^.*crc.*\n", "", path.read_text())
    path.write_text(re.sub(f"(?m)^{pattern}$\n?", replacement, text))


async def test_a_missing_identity_is_made_again(home: Home) -> None:
    cluster_id = re.findall("cluster.id=.*", (home.first / "meta.properties").read_text())
    for lost in ([home.first], [home.second], home.both):
        for folder in lost:
            (folder / "meta.properties").unlink()
        async with Running(*home.both) as client:
            await serves(client, TOPICS)
        for folder in home.both:
            text = (folder / "meta.properties").read_text()
            assert re.findall("cluster.id=.*", text) == cluster_id
    edit(home.second, "directory.id=.*", "")
    async with Running(*home.both) as client:
        await serves(client, TOPICS)
    assert "directory.id=" in (home.second / "meta.properties").read_text()


@pytest.mark.parametrize("has_identity", [True, False])
async def test_another_node_id_is_refused(home: Home, has_identity: bool) -> None:
    if not has_identity:
        for folder in home.both:
            (folder / "meta.properties").unlink()
    with pytest.raises(FlowlogError, match=r"node\.id") as refusal:
        async with Running(*home.both, settings={"node.id": "2"}):
            pass
    assert "--node-id 1" in refusal.value.hint
    async with Running(*home.both) as client:
        await serves(client, TOPICS)


async def test_a_folder_of_another_cluster_is_refused_and_can_be_taken_over(
    home: Home, tmp_path: Path
) -> None:
    other = Home(tmp_path / "other")
    await other.fill()
    named = (*home.both, other.second)
    refusal = await is_refused(*named, match="another cluster")
    assert "log.dirs.start.anew=true" in refusal.try_command
    async with Running(*named, settings=START_ANEW) as client:
        await serves(client, TOPICS)
    assert len(list(other.second.glob("*-stray"))) == len(other.in_second)
    async with Running(*named) as client:
        await serves(client, TOPICS)


async def test_two_metadata_logs_are_refused(home: Home, tmp_path: Path) -> None:
    shutil.copytree(home.first / METADATA, home.second / METADATA)
    refusal = await is_refused(*home.both, match="metadata log")
    assert str(home.second) in str(refusal)
    for settings in (START_ANEW, RESTORE):
        async with Running(*home.both, settings=settings) as client:
            await serves(client, TOPICS)
            assert await produce(client, "__cluster_metadata", b"v") is UNKNOWN


async def test_metadata_of_another_cluster_is_refused(home: Home, tmp_path: Path) -> None:
    other = Home(tmp_path / "other")
    await other.fill()
    shutil.move(home.first / METADATA, home.aside)
    shutil.copytree(other.first / METADATA, home.first / METADATA)
    await is_refused(*home.both, match="another cluster")
    shutil.rmtree(home.first / METADATA)
    shutil.move(home.aside, home.first / METADATA)
    async with Running(*home.both) as client:
        await serves(client, TOPICS)


@pytest.mark.parametrize("is_linked", [False, True])
async def test_a_folder_of_one_log_that_is_gone_is_reported(
    home: Home, is_linked: bool, caplog: pytest.LogCaptureFixture
) -> None:
    """Also where there is one data folder, and where a link leads out of it."""
    async with Running(home.aside) as client:
        for name in ("kept", "lost", "idle"):
            assert await create(client, name) is NONE
        for name in ("kept", "lost"):
            assert await produce(client, name, name.encode()) is NONE
    [gone] = [
        path.parent
        for path in home.aside.glob("*/partition.metadata")
        if "topic: lost\n" in path.read_text()
    ]
    elsewhere = gone.rename(home.first.with_name("larger"))
    if is_linked:
        gone.symlink_to(elsewhere)
    for _ in range(2):
        caplog.clear()
        async with Running(home.aside) as client:
            await serves(client, ["kept"])
            await is_offline(client, ["lost"])
        assert f"lost-0 is offline: its folder {gone} is " in caplog.text
        assert ("links are not followed" in caplog.text) == is_linked
    async with Running(home.aside) as client:
        assert await produce(client, "idle", b"v") is NONE


async def test_a_folder_that_may_not_be_written_to_is_found_at_the_start(
    home: Home, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Not when its next segment begins, which would take all topics offline."""
    [protected, *_] = home.first.glob("*/partition.metadata")

    def may_write(files: OsFiles, path: str) -> bool:  # root may, whatever the mode
        return path != str(protected.parent)

    monkeypatch.setattr(OsFiles, "is_writable", may_write)
    with pytest.raises(PermissionError, match=protected.parent.name):
        async with Running(*home.both):
            pass


@pytest.mark.parametrize("is_whole", [True, False], ids=["a backup", "a checkpoint"])
async def test_a_newer_copy_over_an_older_one_costs_nothing(home: Home, is_whole: bool) -> None:
    """Or the other way round: what says where a log ended is older than the log."""
    backup, checkpoint = home.aside, "recovery-point-offset-checkpoint"
    async with Running(home.first.with_name("one")) as client:
        assert await create(client, "t") is NONE
        assert await produce(client, "t", b"1", b"2") is NONE
    folder = home.first.with_name("one")
    shutil.copytree(folder, backup)
    async with Running(folder) as client:
        assert await produce(client, "t", b"3", b"4") is NONE
        if is_whole:
            shutil.copytree(folder, backup, dirs_exist_ok=True)
    if not is_whole:
        shutil.copy(backup / checkpoint, folder / checkpoint)
    for _ in range(2):
        async with Running(backup if is_whole else folder) as client:
            assert await read(client, "t") == [b"1", b"2", b"3", b"4"]


@pytest.mark.parametrize("crashes_again", [False, True])
@pytest.mark.parametrize("number", [0, 1, 2])
async def test_a_segment_that_was_missing_after_a_crash_can_be_put_back(
    home: Home, number: int, crashes_again: bool
) -> None:
    """Whichever it was."""
    one, values = home.first.with_name("one"), [b"%d" % n * 40 for n in range(40)]
    async with Running(one) as client:
        assert await create(client, "t", segment_bytes="1000") is NONE
        for value in values:
            assert await produce(client, "t", value) is NONE
    (one / ".kafka_cleanshutdown").unlink()
    (one / "recovery-point-offset-checkpoint").unlink()
    [folder] = [p.parent for p in one.glob("*/*.metadata") if "topic: t\n" in p.read_text()]
    segment = sorted(folder.glob("*.log"))[number]
    segment.rename(home.aside)
    async with Running(one):
        pass
    if crashes_again:
        (one / ".kafka_cleanshutdown").unlink()
    home.aside.rename(segment)
    for _ in range(2):
        async with Running(one) as client:
            assert await read(client, "t") == values


async def test_a_link_in_the_place_of_a_file_concerns_one_partition(home: Home) -> None:
    name = min(home.in_first)
    [log] = [
        folder.parent / f"{0:020}.log"
        for folder in home.first.glob("*/*.metadata")
        if f"topic: {name}\n" in folder.read_text()
    ]
    log.rename(home.aside)
    log.symlink_to(home.aside)
    async with Running(*home.both) as client:
        await is_offline(client, [name])
        await serves(client, {*TOPICS} - {name})
    log.unlink()
    home.aside.rename(log)
    async with Running(*home.both) as client:
        await serves(client, TOPICS)


async def test_a_folder_that_only_checkpoints_know_is_missed_too(home: Home) -> None:
    """As where a part of the files was copied."""
    one = home.first.with_name("one")
    async with Running(one) as client:
        assert await create(client, "t") is NONE
        assert await produce(client, "t", b"t") is NONE
    [folder] = [p.parent for p in one.glob("*/*.metadata") if "topic: t\n" in p.read_text()]
    shutil.rmtree(folder)
    for path in one.glob("partition-directories*"):
        path.unlink()
    for _ in range(2):
        async with Running(one) as client:
            await is_offline(client, ["t"])


async def test_a_new_folder_that_is_gone_after_a_crash_is_missed(home: Home) -> None:
    """Before any checkpoint spoke of it: no loss of power can have taken it, the machine runs on."""
    one, seen = home.first.with_name("one"), home.first.with_name("crashed")
    async with Running(one) as client:
        assert await create(client, "t") is NONE
        assert await produce(client, "t", b"t") is NONE
        shutil.copytree(one, seen)  # As kill -9 would leave it.
    [folder] = [p.parent for p in seen.glob("*/*.metadata") if "topic: t\n" in p.read_text()]
    shutil.move(folder, home.aside)
    for _ in range(2):
        async with Running(seen) as client:
            await is_offline(client, ["t"])
    shutil.move(home.aside, folder)
    async with Running(seen) as client:
        await serves(client, ["t"])


async def test_folders_that_changed_their_names_are_offline(
    home: Home, caplog: pytest.LogCaptureFixture
) -> None:
    """One partition's records are not served as another's."""
    one = home.first.with_name("one")
    async with Running(one) as client:
        assert await create(client, "t", partitions=2) is NONE
        for partition in range(2):
            assert await produce(client, "t", b"%d" % partition, partition=partition) is NONE
    [first, second] = sorted(p.parent for p in one.glob("*/*.metadata") if METADATA not in str(p))
    (one / ".kafka_cleanshutdown").unlink()
    first.rename(home.aside)
    second.rename(first)
    home.aside.rename(second)
    async with Running(one) as client:
        await is_offline(client, ["t"])
    assert "is the folder of partition 1 of t" in caplog.text
    first.rename(home.aside)
    second.rename(first)
    home.aside.rename(second)
    async with Running(one) as client:
        assert [await read(client, "t", partition=p) for p in range(2)] == [[b"0"], [b"1"]]


async def test_a_crash_between_a_deletion_and_its_work_on_disk_leaves_nothing(home: Home) -> None:
    gone = min(home.in_second)
    shutil.copytree(home.second, home.aside)
    async with Running(*home.both) as client:
        assert await delete(client, gone) is NONE
    shutil.rmtree(home.second)
    shutil.move(home.aside, home.second)
    count = len(list(home.second.glob("*/partition.metadata")))
    async with Running(*home.both) as client:
        assert await produce(client, gone, b"v") is UNKNOWN
        await serves(client, {*TOPICS} - {gone})
    async with Running(*home.both):
        pass
    assert len(list(home.second.glob("*/partition.metadata"))) == count - 1
