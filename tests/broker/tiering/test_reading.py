"""Clients read remote records from a broker in this process, whose store is a folder."""

import random
import threading
from collections import Counter
from contextlib import closing
from functools import partial
from types import SimpleNamespace

import anyio
import pytest
from anyio import to_thread
from confluent_kafka import Consumer, TopicPartition
from crc32c import crc32c
from kio.schema.errors import ErrorCode
from msgspec.structs import replace

from flowlog.base.object_store import ObjectStoreError
from flowlog.broker.admin.config_kinds import Alteration, Operation
from flowlog.broker.admin.topics import NewTopic
from flowlog.broker.controller.image import ResourceType
from flowlog.broker.handlers.list_offsets import unread_from
from flowlog.broker.tiering import downloads, reader, segment_objects
from flowlog.client.direct.fetcher import Fetcher
from flowlog.client.errors import ClientError
from flowlog.client.settings import ClientSettings
from flowlog.records.batch import Codec, CorruptBatchError
from flowlog.records.builder import build_batch
from flowlog.records.committed import read_committed
from flowlog.records.record import Record, iter_records
from flowlog.wire import messages
from tests.broker.handlers.test_read_committed import NOW_MS, History
from tests.broker.local_broker import LocalBroker
from tests.broker.new_topics import create_topic
from tests.broker.raw_client import RawClient
from tests.broker.share_partitions.member import ACCEPT, jobs_in
from tests.waiting import until

pytestmark = [pytest.mark.anyio, pytest.mark.thorough]

CACHE_BYTES = 2**20
WAIT_MS = 60_000


class Site:
    """A broker, a connection to it, and the store's reads, which a test can count and hold."""

    def __init__(self, broker, client, folder):
        self.broker, self.client, self.folder = broker, client, folder
        self.services = broker._server._services
        self.tiering = self.services.tiering
        self.reads, self.is_answering, self.failure = Counter(), threading.Event(), None
        self.is_answering.set()
        for name in "read_range", "read_durable":
            setattr(
                self.tiering.store, name, partial(self._read, getattr(self.tiering.store, name))
            )

    def _read(self, read, path, *arguments):
        if path.endswith((".log", ".index")):
            self.reads[path] += 1
            self.is_answering.wait()
            if self.failure:
                raise ObjectStoreError(self.failure)
        return read(path, *arguments)

    async def topic(self, name="t", segment_bytes=3000):
        await create_topic(
            self.services.topics, NewTopic(name, configs={"segment.bytes": str(segment_bytes)})
        )
        return self.services.partitions.find(name, 0)

    async def filled(self, name="t", count=40, value_bytes=200):
        partition = await self.topic(name, 15 * value_bytes)
        for n in range(count):
            write(partition, [n], value_bytes)
        await self.move(name)
        return partition

    async def configure(self, name, local_bytes):
        settings = {
            "remote.storage.enable": "true",
            "retention.ms": "-1",
            "local.retention.bytes": str(local_bytes),
        }
        changes = [Alteration(key, Operation.SET, text) for key, text in settings.items()]
        await self.services.configs.alter(ResourceType.TOPIC, name, changes)

    async def move(self, name="t", local_bytes=1):
        """Turn tiering on, and wait until only one segment is local."""
        await self.configure(name, local_bytes)
        log = self.services.partitions.find(name, 0).log
        await until(lambda: len(log.segments) == 1 and log.has_remote_part)

    async def fetch(self, offsets, *, max_bytes=2**20, wait_ms=WAIT_MS, min_bytes=1):
        m = messages.fetch
        row = partial(m.FetchPartition, partition=0, partition_max_bytes=max_bytes)
        topics = [
            m.FetchTopic(topic=name, partitions=[row(fetch_offset=at)])
            for name, at in offsets.items()
        ]
        request = m.FetchRequest(
            max_wait_ms=wait_ms, min_bytes=min_bytes, isolation_level=1, topics=topics
        )
        with anyio.fail_after(20):
            response = await self.client.call(1, 12, request)
        return {topic.topic: topic.partitions[0] for topic in response.responses}

    async def consume(self, offset=0, **limits):
        """The committed records of the topic `t` from there on."""
        found, partition = [], self.services.partitions.find("t", 0)
        with anyio.fail_after(60):
            while offset < partition.last_stable_offset:
                records, offset = records_of(
                    (await self.fetch({"t": offset}, **limits))["t"], offset
                )
                found += records
        return found

    async def list_offsets(self, timestamps, *, timeout_ms=WAIT_MS, client=None):
        m = messages.list_offsets
        row = partial(m.ListOffsetsPartition, partition_index=0)
        topics = [
            m.ListOffsetsTopic(name=name, partitions=[row(timestamp=ms)]) for name, ms in timestamps
        ]
        request = m.ListOffsetsRequest(replica_id=-1, topics=topics, timeout_ms=timeout_ms)
        return [
            topic.partitions[0]
            for topic in (await (client or self.client).call(2, 11, request)).topics
        ]

    async def offsets(self, *timestamps):
        rows = await self.list_offsets([("t", ms) for ms in timestamps])
        assert not any(row.error_code for row in rows), rows
        return [row.offset for row in rows]


def write(partition, timestamps, value_bytes=20):
    records = [Record(None, b"x" * value_bytes, (), ms) for ms in timestamps]
    partition.append(build_batch(records), now_ms=NOW_MS)


def records_of(row, offset):
    assert not row.error_code, row
    aborted = [(one.producer_id, one.first_offset) for one in row.aborted_transactions]
    found = read_committed(row.records or b"", offset, aborted)
    assert found.damage is None
    records = (
        one for batch in found.batches for one in iter_records(batch, max_decompressed_bytes=2**24)
    )
    return [one for one in records if one.offset >= offset], found.next_offset


@pytest.fixture
async def site(tmp_path, monkeypatch):
    for module in segment_objects, downloads:
        monkeypatch.setattr(module, "BLOCK_BYTES", 600)
    monkeypatch.setattr(reader, "RETRY_S", 0.01)
    properties = {
        "remote.log.storage.url": str(tmp_path),
        "remote.log.manager.task.interval.ms": "10",
        "remote.log.reader.cache.bytes": str(CACHE_BYTES),
        "num.partitions": "1",
    }
    async with (
        LocalBroker(properties=properties) as broker,
        await RawClient.connect(broker.bootstrap) as client,
    ):
        yield (site := Site(broker, client, tmp_path))
        site.is_answering.set()


def transactions(partition, seed=0):
    history = History(partition)
    history.happen(random.Random(seed), 300)
    for producer_id in list(history.open):
        history.end(producer_id, committed=False)
    return history


@pytest.mark.parametrize("seed", range(3))
async def test_a_reader_of_committed_records_gets_the_same_from_any_offset(site, seed):
    history, draw = transactions(await site.topic(), seed), random.Random(seed)
    before = await site.consume()
    assert [one.value for one in before] == history.committed
    await site.move()
    for offset in draw.sample(range(before[-1].offset), 8):
        found = await site.consume(offset, max_bytes=draw.choice([1, 500, 2000, 10**6]))
        assert found == [one for one in before if one.offset >= offset]


async def test_kafka_16780_each_index_is_downloaded_once_and_only_when_near(site):
    history = transactions(await site.topic())
    await site.move()
    await site.fetch({"t": 0}, max_bytes=1)
    indexes = [str(path.relative_to(site.folder)) for path in site.folder.rglob("*.index")]
    assert len(site.reads.keys() & indexes) <= 3 < len(indexes)
    assert [one.value for one in await site.consume(max_bytes=300)] == history.committed
    assert {site.reads[path] for path in indexes} == {1}


async def test_kafka_15388_a_topic_that_was_compacted_is_read_across_its_gaps(site):
    partition, kept = await site.topic(), []
    for segment in [3, 4, 9], [-20, -21], [-30, 35, -36], [50], [-60], [90]:  # Negative: emptied.
        for offset in segment:
            batch = bytearray(
                build_batch(
                    [Record(b"k", b"v", (), abs(offset))], base_offset=abs(offset), leader_epoch=0
                )
            )
            if offset < 0:
                batch[8:12], batch[57:] = (49).to_bytes(4), bytes(4)
                batch[17:21] = crc32c(batch[21:]).to_bytes(4)
            partition.log.append_as_follower(bytes(batch), now_ms=NOW_MS)
            kept += [offset] * (offset > 0)
        if offset != 90:  # Its last offsets are gone too.
            partition.log.log_end_offset = partition.log.segments.active.next_offset = (
                abs(offset) + 5
            )
            partition.log.roll()
    partition.follow(91)
    await site.move()
    for offset in range(partition.log.log_start_offset, 91):
        later = [one for one in kept if one >= offset]
        assert [one.offset for one in await site.consume(offset)] == later
        assert await site.offsets(offset) == later[:1]
    assert records_of((await site.fetch({"t": 10}, max_bytes=1))["t"], 10)[0][0].offset == 35


@pytest.mark.parametrize(
    "overlaps", [False, True], ids=["apart", "KAFKA-15168, 16890 and 15241: overlapping"]
)
async def test_look_ups_by_time_find_the_first_record_that_is_not_deleted(site, overlaps):
    partition, draw = await site.topic(), random.Random(1)
    times = [draw.randrange(5000 - 10 * n) for n in range(400)]
    for start in range(0, 400, 4):
        write(partition, times[start : start + 4])
    batches = [(one.next_offset, bytes(one.encoded)) for one in partition.log.reader.batches()]
    await site.move()
    if overlaps:
        overlap(site, partition.log, batches)
    assert [one.timestamp_ms for one in await site.consume()] == times
    for start in 0, times.index(max(times)) + 1, 201, 399:
        partition.log.delete_records_before(start)
        asked = [0, 9000, *draw.sample(times, 20), max(times[start:])]
        first = [next((n for n in range(start, 400) if times[n] >= ms), -1) for ms in asked]
        assert await site.offsets(*asked, -3) == [*first, first[-1]]


def overlap(site, log, batches):
    """Give each entry an object that begins earlier, and goes on with a former leader's record."""
    catalogue, store = site.tiering.catalogue(log), site.tiering.store
    for entry in catalogue.head.entries:
        data = b"".join(batch for end, batch in batches if end <= entry.end_offset)
        data += build_batch([Record(None, b"lost", (), 9999)], base_offset=entry.end_offset)
        file = SimpleNamespace(pread=lambda size, at, data=data: data[at : at + size])
        facts = {"base_offset": 0, "next_offset": entry.end_offset + 1, "producers": b""}
        segment_objects.write_segment(
            store, entry.stem, file, len(data), aborted=[], epochs=[], **facts
        )
    entries = tuple(replace(entry, max_timestamp_ms=9999) for entry in catalogue.head.entries)
    catalogue.head = replace(catalogue.head, entries=entries)


async def test_the_special_timestamps_have_the_values_that_kafka_gave(site):
    partition, special = await site.topic(segment_bytes=1000), (-1, -2, -4, -5, -6)
    await site.configure("t", 1500)
    assert await site.offsets(*special) == [0, 0, 0, -1, -1]
    write(partition, [0], 330)
    assert await site.offsets(*special) == [1, 0, 0, -1, 0]
    for n in range(11):
        write(partition, [n], 330)
    await until(
        lambda: (
            partition.log.local_start_offset == 8
            and site.tiering.status(partition.log).remote_end_offset == 10
        )
    )
    assert await site.offsets(*special) == [12, 0, 8, 9, 10]
    partition.log.delete_records_before(5)
    assert await site.offsets(*special) == [12, 5, 8, 9, 10]
    assert (await site.fetch({"t": 4}))["t"].error_code == ErrorCode.offset_out_of_range
    partition.log.delete_records_before(11)
    assert await site.offsets(-2, -4, -6) == [11, 11, 11]


DAMAGES = {
    "missing": lambda path, _: path.unlink(),
    "empty": lambda path, _: path.write_bytes(b""),
    "cut": lambda path, _: path.write_bytes(path.read_bytes()[:100]),
    "changed": lambda path, _: path.write_bytes(
        (data := path.read_bytes())[:7] + bytes([data[7] ^ 64]) + data[8:]
    ),
    "another's": lambda path, other: path.write_bytes(other.read_bytes()),
}


@pytest.mark.parametrize("damage", DAMAGES)
@pytest.mark.parametrize("ending", [".log", ".index"], ids=["records", "KAFKA-15511: index"])
async def test_a_damaged_object_is_named_and_can_be_put_back(site, ending, damage):
    partition = await site.filled()
    other, entry = site.tiering.catalogue(partition.log).head.entries[:2]
    content = (path := site.folder / (entry.stem + ending)).read_bytes()
    DAMAGES[damage](path, site.folder / (other.stem + ending))
    offset = 0
    while not (row := (await site.fetch({"t": offset}))["t"]).error_code:
        offset = records_of(row, offset)[1]
    assert offset == entry.start_offset
    for one in row, *await site.list_offsets([("t", offset)]):
        assert (one.error_code, str(path) in one.error_message) == (ErrorCode.corrupt_message, True)
    assert len(await site.consume(entry.end_offset)) == 40 - entry.end_offset
    path.write_bytes(content)
    await until(lambda: not site.tiering.reader._pending)
    assert len(await site.consume()) == 40


async def test_an_unmounted_folder_is_an_outage_and_not_damage(site):
    catalogue = site.tiering.catalogue((await site.filled()).log)
    for name in "owner", "topics":
        (site.folder / name).rename(site.folder / f"hidden-{name}")
    for row in (await site.fetch({"t": 0}))["t"], *await site.list_offsets([("t", 0)]):
        assert row.error_code == ErrorCode.kafka_storage_error
        assert "mount that store" in row.error_message
    assert catalogue.head.entries
    for name in "topics", "owner":
        (site.folder / f"hidden-{name}").rename(site.folder / name)
    await until(lambda: not site.tiering.reader._pending)
    assert len(await site.consume()) == 40


async def test_librdkafka_and_our_client_stay_at_a_missing_object(site):
    entry = site.tiering.catalogue((await site.filled()).log).head.entries[1]
    content = (path := site.folder / f"{entry.stem}.log").read_bytes()
    path.unlink()

    def read():
        with closing(Fetcher(ClientSettings(bootstrap=site.broker.bootstrap))) as fetcher:
            fetcher.assign({("t", 0): entry.start_offset})
            with pytest.raises(ClientError, match=f"{path.name} is missing"):
                fetcher.poll_batches(30)
            assert fetcher.position(("t", 0)) == entry.start_offset
        settings = {
            "bootstrap.servers": site.broker.bootstrap,
            "group.id": "g",
            "fetch.error.backoff.ms": 5,
            "fetch.wait.max.ms": 10,
        }
        with closing(Consumer(settings)) as consumer:
            consumer.assign([TopicPartition("t", 0, 0)])
            for offset in range(40):
                while (message := consumer.poll(30)).error():
                    path.write_bytes(content)
                assert message.offset() == offset

    await to_thread.run_sync(read)


async def test_kafka_15859_and_14915_a_hung_store_delays_only_readers_of_old_records(site):
    for name in "tu":
        await site.filled(name)
    site.is_answering.clear()
    async with (
        await RawClient.connect(site.broker.bootstrap) as other,
        anyio.create_task_group() as tasks,
    ):
        tasks.start_soon(partial(site.list_offsets, [("t", 0), ("u", 0)], client=other))
        await until(lambda: len(site.reads) == 2)  # Both at once.
        rows = await site.fetch({"t": 0, "u": 39})
        assert (records_of(rows["t"], 0)[1], records_of(rows["u"], 39)[1]) == (0, 40)
        assert await site.offsets(-1, -2, 39) == [40, 0, 39]
        late, end = await site.list_offsets([("t", 0), ("u", -1)], timeout_ms=1)
        assert (late.error_code, end.offset) == (ErrorCode.request_timed_out, 40)
        site.is_answering.set()
    rows = await site.fetch({"t": 0, "u": 0}, min_bytes=10**6)
    assert all(row.records for row in rows.values())


@pytest.mark.parametrize("text", ["is away", "was not read"])
async def test_a_store_that_fails_or_stays_silent_is_an_error_that_clients_retry(
    site, text, monkeypatch
):
    await site.filled()
    with monkeypatch.context() as patch:
        if text == "is away":
            patch.setattr(site, "failure", text)
        else:
            patch.setattr(downloads, "TIMEOUT_S", 0.02)
            site.is_answering.clear()
        row = (await site.fetch({"t": 0}))["t"]
    assert (row.error_code, text in row.error_message) == (ErrorCode.kafka_storage_error, True)
    site.is_answering.set()
    await until(lambda: not site.tiering.reader.downloads._tasks)
    assert len(await site.consume()) == 40


async def test_kafka_15481_and_15802_more_readers_than_fit_the_cache_all_finish(site):
    site.services.fetch_max_bytes = 150_000  # Each response has room for one partition.
    offsets, cache = {f"t{n}": 0 for n in range(12)}, site.tiering.reader.downloads
    for name in offsets:
        await site.filled(name, 20, 100_000)
    cache._index_bytes_max = 0  # Each index evicts the one that another reader uses.
    while offsets:
        for name, row in (await site.fetch(offsets)).items():
            records, end = records_of(row, offsets[name])
            assert [one.timestamp_ms for one in records] == list(range(offsets[name], end))
            offsets[name] = end
        offsets = {name: offset for name, offset in offsets.items() if offset < 20}
        assert cache.cached_bytes <= CACHE_BYTES
    assert cache.downloaded_bytes <= 1.2 * site.tiering.counters.uploaded_bytes


async def test_a_share_group_starts_by_time_and_gets_the_committed_records(site):
    async with jobs_in(site.broker) as jobs:
        await jobs.configure(
            share_isolation_level="read_committed", share_auto_offset_reset="by_duration:P2D"
        )
        jobs.write(b"too old", at_ms=5)
        history = transactions(jobs.partition)
        await site.move("jobs", local_bytes=0)
        member, found = await jobs.member(), []
        with anyio.fail_after(20):
            while len(found) < len(history.committed):
                job = await member.fetch(max_wait_ms=WAIT_MS)
                found += [job.values[offset] for offset in job.offsets if offset in job.values]
                await member.say(*((first, last, ACCEPT) for first, last, _ in job.acquired))
        assert found == history.committed


async def test_a_lag_counts_remote_records_but_not_the_last_marker(site):
    history = History(partition := await site.topic())
    history.write(1, count=5, codec=Codec.NONE, transactional=True)
    history.end(1, committed=True)
    await site.move(local_bytes=0)
    assert (await unread_from(partition, 0, site.services))[0] >= 5
    await until(lambda: not site.tiering.reader._pending)
    assert (await unread_from(partition, 5, site.services))[0] == 0


@pytest.mark.parametrize("position", [6, 10, 16, 65])
async def test_a_damaged_segment_is_not_uploaded(site, position):
    data = bytearray(build_batch([Record(None, b"value", (), 0)]))
    data[position] ^= 1
    file = SimpleNamespace(pread=lambda size, at: bytes(data[at : at + size]))
    facts = {"base_offset": 0, "next_offset": 1, "aborted": [], "epochs": [], "producers": b""}
    with pytest.raises(CorruptBatchError):
        segment_objects.write_segment(site.tiering.store, "new", file, len(data), **facts)
    assert not list(site.folder.glob("new*"))


@pytest.mark.parametrize("number", [0, 3, -1])
async def test_damage_within_a_request_for_many_blocks_is_named_by_its_offsets(site, number):
    batch = bytes(build_batch([Record(None, b"value", (), 0)]))
    data = b"".join(offset.to_bytes(8) + batch[8:] for offset in range(100))
    file, store = SimpleNamespace(pread=lambda size, at: data[at : at + size]), site.tiering.store
    facts = {"base_offset": 0, "next_offset": 100, "aborted": [], "epochs": [], "producers": b""}
    index = segment_objects.write_segment(store, "new", file, len(data), **facts)
    numbers = range(1, index.block_count)
    blocks = segment_objects.read_blocks(store, index, numbers)
    assert b"".join(part for _, part in blocks) == data[index.block(0).end :]
    before, block = index.block(numbers[number] - 1), index.block(numbers[number])
    damaged = bytearray(data)
    damaged[block.end - 1] ^= 1
    (site.folder / "new.log").write_bytes(damaged)
    offsets = f"offsets {before.next_offset} to {block.next_offset - 1}"
    with pytest.raises(segment_objects.DamagedObjectError, match=offsets):
        segment_objects.read_blocks(store, index, numbers)
