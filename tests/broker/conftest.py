"""What the broker's tests share: asyncio as the event loop, a broker in this process."""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from .local_broker import LocalBroker

RAM_DISK = "/dev/shm"
RAM_DISK_FREE_BYTES = 4 * 1024**3
HAS_TMPDIR = "TMPDIR" in os.environ


@pytest.fixture(scope="module", autouse=True)
def _ram_disk() -> Iterator[None]:
    """Keep temporary files in memory if there is room, unless TMPDIR is set.

    Waiting for fsync proves nothing here: power cuts are simulated with `MemoryFiles`.
    """
    is_usable = not HAS_TMPDIR and os.access(RAM_DISK, os.W_OK)
    with pytest.MonkeyPatch.context() as patch:
        if is_usable and shutil.disk_usage(RAM_DISK).free >= RAM_DISK_FREE_BYTES:
            patch.setattr(tempfile, "tempdir", RAM_DISK)
        yield


@pytest.fixture
def tmp_path() -> Iterator[Path]:
    """Like pytest's, but on the RAM disk and removed after the test."""
    with tempfile.TemporaryDirectory(prefix="flowlog-test-") as folder:
        yield Path(folder).resolve()


@pytest.fixture
def anyio_backend() -> str:
    return "asyncio"


@pytest.fixture
async def broker() -> AsyncIterator[LocalBroker]:
    async with LocalBroker() as broker:
        yield broker
