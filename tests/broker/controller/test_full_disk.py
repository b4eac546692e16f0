"""The metadata on a disk that fills up at any moment, then a crash, then the next start.

What was answered well is there afterwards, and what was refused is not. Every state that a full
disk can leave behind lets the broker start.
"""

from __future__ import annotations

import errno
import os
import random
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import anyio
import pytest
from hypothesis import given
from hypothesis import strategies as st

from flowlog.base.clock import SystemClock
from flowlog.broker.admin.topics import NewTopic, TopicAdmin
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.controller.image import MetadataImage, ResourceType
from flowlog.broker.controller.metadata_log import UnknownOutcomeError
from flowlog.broker.controller.records import BrokerEndpoint, ConfigRecord
from flowlog.broker.node import Node
from flowlog.errors import KafkaError, StorageError
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from tests.fakes.files import MemoryFiles

CONFIG = BrokerConfig.from_properties({"log.dirs": "/data"})
NEED_ROOM: Final = ("write", "sync", "make", "rename", "sync_dir")
"""What may answer ENOSPC, besides making a file."""
NAMES: Final = ("a", "b")

Topics = dict[str, str | None]
"""The `retention.ms` of each topic that exists."""


class FullDisk:
    """Fills up before operation `full_from` and has room again `full_for` operations later."""

    def __init__(self, files: MemoryFiles, *, full_from: int, full_for: int) -> None:
        self._files = files
        self._full = range(full_from, full_from + full_for)
        self._count = 0

    def __call__(self, operation: str, path: str) -> OSError | None:
        makes_a_file = path.endswith((".tmp", ".log")) and not self._files.exists(path)
        if operation not in NEED_ROOM and not (operation == "open" and makes_a_file):
            return None
        self._count += 1
        if self._count in self._full:
            return OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), path)
        return None


class World:
    """A node on a disk in memory, and what it answered."""

    def __init__(self, files: MemoryFiles) -> None:
        self.files = files
        self.topics: Topics = {}
        self.appended: dict[str, int] = {}
        """How many records of a topic are on the disk."""
        self.in_doubt: list[Topics] = []
        """What there may be instead, after a change whose outcome nobody knows."""

    async def start(self, port: int = 9092, *, registers: bool = True) -> None:
        self.node = await Node.open(CONFIG, SystemClock(), files=self.files)
        self.node.controller.add_listener(self.node.partitions.on_metadata)
        self.admin = TopicAdmin(self.node.controller, self.node.config)
        if not registers:
            return
        try:
            await self.node.register((BrokerEndpoint("PLAINTEXT", "127.0.0.1", port),))
        except OSError:
            self.node.directory.close(clean=False)
            raise

    async def start_on_a_full_disk(self, *, full_from: int, full_for: int) -> None:
        """Start; where the disk has no room for that, start again when it has."""
        self.files.fail_when(FullDisk(self.files, full_from=full_from, full_for=full_for))
        try:
            await self.start()
        except OSError:
            self.files.heal()
            await self.start()
        self.files.heal()

    async def crash(self, rng: random.Random) -> None:
        await self.node.group_commit.close()
        self.files = self.files.crash_clone(rng)

    async def create(self, name: str) -> None:
        [outcome] = await self.admin.create([NewTopic(name)])
        if isinstance(outcome, KafkaError):
            raise outcome
        self.topics[name] = None
        self.appended.pop(name, None)

    async def delete(self, name: str) -> None:
        await self.admin.delete(partial(find, name=name))
        del self.topics[name]

    async def configure(self, name: str, value: str) -> None:
        def decide(image: MetadataImage) -> list[ConfigRecord]:
            find(image, name=name)
            return [ConfigRecord(ResourceType.TOPIC, name, "retention.ms", value)]

        await self.node.controller.change_for_client(decide)
        self.topics[name] = value

    async def append(self, name: str) -> None:
        log = self.node.partitions.find(name, 0).log
        batch = build_batch([Record(None, b"v", (), 1)])
        log.append_as_leader(batch, leader_epoch=0, now_ms=1)
        log.flush()
        self.appended[name] = self.appended.get(name, 0) + 1

    def note_doubt(self, action: str, name: str, value: str | None = None) -> None:
        """Nobody knows whether the change will hold."""
        assert not self.in_doubt, "nothing may follow on a change in doubt"
        after = {**self.topics, name: value}
        if action == "delete":
            del after[name]
        self.in_doubt = [after]

    @property
    def image(self) -> Topics:
        image = self.node.controller.image
        return {
            name: image.overrides(ResourceType.TOPIC, name).get("retention.ms")
            for name in image.topics
        }


def find(image: MetadataImage, *, name: str) -> object:
    topic = image.topic(name)
    if topic is None:
        raise KafkaError(0, name)  # type: ignore[arg-type]
    return topic


names = st.sampled_from(NAMES)
steps = st.lists(
    st.tuples(st.just("create"), names)
    | st.tuples(st.just("delete"), names)
    | st.tuples(st.just("append"), names)
    | st.tuples(st.just("configure"), names, st.sampled_from(["1", "2"])),
    min_size=1,
    max_size=8,
)


async def run(step: tuple[str, ...], world: World) -> None:
    """One change; a refusal leaves `world.topics` as it was."""
    change: Callable[..., Awaitable[None]] = getattr(world, step[0])
    try:
        await change(*step[1:])
    except (KafkaError, StorageError) as error:
        if isinstance(error.__cause__, UnknownOutcomeError):
            world.note_doubt(*step)


phases = st.lists(
    st.tuples(steps, st.integers(1, 25), st.integers(1, 6) | st.just(1000), st.integers(1, 12)),
    min_size=1,
    max_size=4,
)
"""What is asked for between two crashes, and when the disk is full meanwhile and at the start."""


@given(phases=phases, rng=st.randoms(use_true_random=False))
@pytest.mark.thorough
def test_what_a_full_disk_refused_does_not_come_back(
    phases: list[tuple[list[tuple[str, ...]], int, int, int]], rng: random.Random
) -> None:
    async def story() -> None:
        world = World(MemoryFiles())
        await world.start()
        for changes, full_from, full_for, full_at_start in phases:
            world.files.fail_when(FullDisk(world.files, full_from=full_from, full_for=full_for))
            for step in changes:
                await run(step, world)
                assert world.image == world.topics
            await world.crash(rng)
            await world.start_on_a_full_disk(full_from=full_at_start, full_for=full_for)
            assert world.image in [world.topics, *world.in_doubt]
            world.topics, world.in_doubt = world.image, []
            for name in world.topics:
                log = world.node.partitions.find(name, 0).log
                assert log.log_end_offset >= world.appended.get(name, 0)
        await world.node.group_commit.close()

    anyio.run(story)


@pytest.mark.anyio
async def test_a_topic_whose_deletion_was_refused_keeps_its_records() -> None:
    world = World(MemoryFiles())
    await world.start()
    await world.create("a")
    await world.append("a")
    await world.crash(random.Random(0))
    await world.start(
        registers=False
    )  # Then the deletion is the first to write the new epoch down.
    full = OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
    world.files.fail_when(lambda _, path: full if "leader-epoch-checkpoint" in path else None)
    with pytest.raises(KafkaError):
        await world.delete("a")
    world.files.heal()
    await world.configure("a", "1")
    for seed in range(10):
        again = World(world.files.crash_clone(random.Random(seed)))
        await again.start()
        assert again.image == {"a": "1"}
        assert again.node.partitions.find("a", 0).log.log_end_offset == 1
        await again.node.group_commit.close()
    await world.node.group_commit.close()


def keep_reserve(world: World) -> None:
    """It is on the disk, as it is some seconds later."""
    world.node.reserve.keep()
    world.files.open("/data/reserve").sync()
    world.files.sync_dir("/data")


@pytest.mark.anyio
async def test_on_a_disk_that_others_filled_a_broker_starts_and_topics_can_be_deleted() -> None:
    """It has a reserve to give up. Without one it starts all the same, to be read from."""
    world = World(MemoryFiles())
    await world.start()
    for name in NAMES:
        await world.create(name)
        await world.append(name)
    keep_reserve(world)

    def fill(files: MemoryFiles) -> None:
        """Nothing can be written while the reserve is there, nor if it never was."""
        full = OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        had_reserve = files.exists("/data/reserve")
        files.free = 0
        files.fail_when(
            lambda operation, _: (
                full
                if operation in ("write", "make")
                and (files.exists("/data/reserve") or not had_reserve)
                else None
            )
        )

    fill(world.files)
    await world.delete("a")
    assert not world.files.exists("/data/reserve")
    world.files.heal()
    world.files.free = 1 << 30
    for has_reserve in (True, False):
        if has_reserve:
            keep_reserve(world)
        await world.crash(random.Random(0))
        fill(world.files)
        await world.start(port=9093)
        assert world.image == world.topics
        if has_reserve:
            await world.delete("b")
            await world.create("c")
        else:
            with pytest.raises(KafkaError, match="No space left"):
                await world.delete("c")
        world.files.heal()
        world.files.free = 1 << 30
    await world.node.group_commit.close()
