"""Nobody but the broker's user reads its data, whatever the umask; a folder of the user stays as it is."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from pathlib import Path

import anyio
import pytest

from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.server import BrokerServer
from tests.broker.disk_client import create, delete, produce
from tests.broker.raw_client import RawClient

pytestmark = pytest.mark.anyio


@pytest.fixture(autouse=True)
def lax_umask() -> Iterator[None]:
    before = os.umask(0)
    yield
    os.umask(before)


def mode(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


def all_are_private(root: Path) -> bool:
    """Whether what lies under `root` is for its user alone."""
    found = list(root.rglob("*"))
    assert any(path.suffix == ".log" for path in found)
    return all(mode(path) == (0o700 if path.is_dir() else 0o600) for path in found)


def serve(folder: Path) -> BrokerServer:
    settings = {
        "listeners": "PLAINTEXT://127.0.0.1:0",
        "log.dirs": f"{folder}/one,{folder}/two",
        "log.cleaner.backoff.ms": "10",
    }
    return BrokerServer(BrokerConfig.from_properties(settings))


async def test_what_a_broker_makes_is_for_its_user_alone(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Segments, indexes, checkpoints, and what compaction writes in a process of its own."""
    root = tmp_path / "made" / "by" / "flowlog"
    caplog.set_level("INFO")
    async with serve(root) as server, await RawClient.connect(server.bootstrap) as client:
        assert mode(tmp_path / "made") == 0o700
        await create(client, "other")
        await create(client, "deleted")
        await produce(client, "deleted", b"v")
        await delete(client, "deleted")
        configs = {"cleanup_policy": "compact", "min_cleanable_dirty_ratio": "0"}
        await create(client, "table", segment_bytes="1000", **configs)
        for _ in range(5):
            await produce(client, "table", b"v" * 500)
        with anyio.fail_after(60):
            while not any("compacted table" in r.getMessage() for r in caplog.records):
                await produce(client, "other", b"v")
        assert all_are_private(root)
    assert all_are_private(root)


async def test_a_folder_of_the_user_keeps_its_mode_and_others_are_warned_of(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / "one").mkdir(mode=0o755)
    (tmp_path / "two").mkdir(mode=0o750)
    async with serve(tmp_path) as server, await RawClient.connect(server.bootstrap) as client:
        for name in ("a", "b"):
            await create(client, name)
            await produce(client, name, b"v")
    assert (mode(tmp_path / "one"), mode(tmp_path / "two")) == (0o755, 0o750)
    assert all_are_private(tmp_path / "one")
    [line] = [r.getMessage() for r in caplog.records if "storage.permissions" in r.getMessage()]
    assert line.endswith(f"chmod -R o= {tmp_path}/one")
