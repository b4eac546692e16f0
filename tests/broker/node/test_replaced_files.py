"""Files are replaced under a running broker: it stops acknowledging writes to them."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest
from kio.schema.errors import ErrorCode

from flowlog.broker.maintenance import housekeeping
from tests.broker.disk_client import create, produce, read
from tests.broker.node.test_data_folders import METADATA, NONE, Running
from tests.waiting import until

pytestmark = pytest.mark.anyio


@pytest.mark.parametrize("what", ["segment", "folder", "directory", "removed", "emptied"])
async def test_writes_to_a_replaced_segment_are_refused(
    what: str, tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(housekeeping, "NOTE_INTERVAL_MS", 5)
    data = tmp_path / "data"
    async with Running(data) as client:
        assert await create(client, "a", 2) is NONE
        for partition in (0, 1):
            assert await produce(client, "a", b"old", partition=partition) is NONE
        [segment] = [path for path in data.glob("*-0/*.log") if path.parent.name != METADATA]
        path = {"folder": segment.parent, "directory": data}.get(what, segment)
        aside = tmp_path / "aside"
        if what == "emptied":
            shutil.copy(path, aside)
            path.write_bytes(b"")
        else:
            path.rename(aside)
        if what == "segment":
            shutil.copy(aside, path)
        elif aside.is_dir():
            shutil.copytree(aside, path)
        await until(lambda: "storage.replaced: a-0" in caplog.text)
        assert await produce(client, "a", b"lost") is ErrorCode.kafka_storage_error
        if what != "directory":
            assert await produce(client, "a", b"new", partition=1) is NONE
    if aside.is_file():
        aside.replace(path)
    async with Running(data) as client:
        assert await produce(client, "a", b"new") is NONE
        assert await read(client, "a") == [b"old", b"new"]
