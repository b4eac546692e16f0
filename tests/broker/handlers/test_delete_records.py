"""DeleteRecords through a broker: what it answered is so after a crash, too."""

from __future__ import annotations

import errno
import os
import shutil
from pathlib import Path

import pytest
from kio.schema.errors import ErrorCode

from flowlog.broker.storage.directory_files import LOG_STARTS
from flowlog.wire import messages
from tests.broker.disk_client import create, produce, read
from tests.broker.node.test_failing_disks import serve
from tests.broker.raw_client import RawClient
from tests.fakes.faulty_files import FaultyFiles

pytestmark = pytest.mark.anyio

DELETE_RECORDS = 21
NONE, STORAGE = ErrorCode.none, ErrorCode.kafka_storage_error


async def delete_before(client: RawClient, topic: str, offset: int) -> tuple[ErrorCode, int]:
    m = messages.delete_records
    wanted = m.DeleteRecordsPartition(partition_index=0, offset=offset)
    request = m.DeleteRecordsRequest(
        topics=(m.DeleteRecordsTopic(name=topic, partitions=(wanted,)),), timeout_ms=9000
    )
    response = await client.call(DELETE_RECORDS, 2, request)
    row = response.topics[0].partitions[0]
    return row.error_code, row.low_watermark


async def test_deleted_records_do_not_come_back_after_a_crash(tmp_path: Path) -> None:
    """A copy of the folder, made when the answer is there, is what a killed broker leaves."""
    served, left = tmp_path / "served", tmp_path / "left"
    async with (
        serve(FaultyFiles(), served) as server,
        await RawClient.connect(server.bootstrap) as client,
    ):
        assert await create(client, "orders") is NONE
        for value in (b"a", b"b", b"c"):
            assert await produce(client, "orders", value) is NONE
        assert await delete_before(client, "orders", 2) == (NONE, 2)
        shutil.copytree(served, left)
    async with (
        serve(FaultyFiles(), left) as server,
        await RawClient.connect(server.bootstrap) as client,
    ):
        assert await delete_before(client, "orders", 0) == (NONE, 2)
        assert await read(client, "orders", start=2) == [b"c"]


async def test_a_start_that_cannot_be_written_down_is_no_success(tmp_path: Path) -> None:
    files = FaultyFiles()
    full = OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
    async with (
        serve(files, tmp_path) as server,
        await RawClient.connect(server.bootstrap) as client,
    ):
        assert await create(client, "orders") is NONE
        assert await produce(client, "orders", b"a") is NONE
        files.fail_when(lambda what, path: full if what == "write" and LOG_STARTS in path else None)
        assert await delete_before(client, "orders", 1) == (STORAGE, -1)
        files.heal()
        assert await delete_before(client, "orders", 1) == (NONE, 1)
