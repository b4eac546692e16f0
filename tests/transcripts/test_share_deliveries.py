"""Stories of members that fetch and acknowledge records of a share group."""

from __future__ import annotations

from pathlib import Path

import anyio
import pytest
import trio.testing

from flowlog.broker.storage.log_directory import LogDirectory
from tests.fakes.files import MemoryFiles

from .replaying import compare, replay_async, stories
from .share_delivery_story import ShareDeliveryStory

STORIES = stories("share_deliveries")


async def played(transcript: str) -> str:
    directory = LogDirectory.open("/data", files=MemoryFiles())
    async with anyio.create_task_group() as tasks:
        story = ShareDeliveryStory(directory, tasks)
        await story.begin()
        happened = await replay_async(transcript, story.play)
        tasks.cancel_scope.cancel()
    directory.close(clean=False)
    return happened


@pytest.mark.parametrize("path", STORIES, ids=lambda path: path.stem)
def test_members_are_given_records_as_in_the_transcript(path: Path) -> None:
    clock = trio.testing.MockClock(autojump_threshold=0)
    options = {"clock": clock}
    compare(path, anyio.run(played, path.read_text(), backend="trio", backend_options=options))


def test_there_are_stories() -> None:
    assert STORIES
