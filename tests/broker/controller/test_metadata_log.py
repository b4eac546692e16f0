"""The metadata log is whole, or the broker does not start: everything else depends on it."""

from __future__ import annotations

import uuid

import pytest

from flowlog.broker.controller.control_records import Voter, VoterEndpoint
from flowlog.broker.controller.metadata_log import TOPIC_ID, PartitionMetadataLog
from flowlog.broker.controller.records import TopicRecord
from flowlog.broker.storage.files.file_system import read_file, write_file
from flowlog.broker.storage.files.names import directory_name
from flowlog.broker.storage.group_commit import GroupCommit
from flowlog.broker.storage.log_directory import LogDirectory
from flowlog.errors import FlowlogError
from tests.fakes.files import MemoryFiles

ME = Voter(1, uuid.UUID(int=300), (VoterEndpoint("CONTROLLER", "::1", 9093),))

pytestmark = pytest.mark.anyio


@pytest.fixture
def anyio_backend() -> str:
    return "asyncio"


async def written(files: MemoryFiles, *, is_clean: bool) -> str:
    """Where the file of a log with three topics is, after a stop."""
    commit = GroupCommit()
    directory = LogDirectory.open("/data", files=files)
    log = PartitionMetadataLog(directory, commit, lambda: 0, ME)
    log.begin_epoch()
    for i in range(3):
        await log.append([TopicRecord(f"topic-{i}", uuid.UUID(int=i + 10))])
    await commit.close()
    directory.close(clean=is_clean)
    return f"/data/{directory_name(TOPIC_ID, 0)}/{0:020d}.log"


def load(files: MemoryFiles) -> None:
    directory = LogDirectory.open("/data", files=files)
    PartitionMetadataLog(directory, GroupCommit(), lambda: 0, ME).load()


@pytest.mark.parametrize("is_clean", [True, False], ids=["clean stop", "crash"])
async def test_a_damaged_record_is_refused_with_what_to_do(is_clean: bool) -> None:
    files = MemoryFiles()
    path = await written(files, is_clean=is_clean)
    data = bytearray(read_file(files, path))
    data[data.index(b"topic-1")] ^= 1
    write_file(files, path, bytes(data))
    with pytest.raises(FlowlogError, match="offsets 4 to 4 are damaged") as error:
        load(files)
    assert error.value.code == "METADATA_DAMAGED"
    assert "backup" in (error.value.hint or "")


async def test_a_log_that_is_another_than_at_its_clean_stop_is_refused() -> None:
    """Else a new one would begin beside it, and every topic be gone."""
    files = MemoryFiles()
    path = await written(files, is_clean=True)
    write_file(files, path.replace(f"{0:020d}", f"{50:020d}"), b"")
    with pytest.raises(FlowlogError, match="differs from what was flushed") as error:
        load(files)
    assert error.value.code == "METADATA_DAMAGED"
