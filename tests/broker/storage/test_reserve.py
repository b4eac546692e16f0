"""The file that reserves disk space for deleting topics."""

from __future__ import annotations

import errno

import pytest

from flowlog.broker.storage.reserve import FREE_BYTES_MIN, SIZE_BYTES, Reserve
from tests.fakes.files import MemoryFiles


class Disk(MemoryFiles):
    def __init__(self) -> None:
        super().__init__()
        self.free = FREE_BYTES_MIN
        self.make_dirs("/data")

    def free_bytes(self, path: str) -> int:
        return self.free


def test_the_reserve_is_created_with_enough_space_and_released_without() -> None:
    disk = Disk()
    reserve = Reserve(disk, "/data")
    for free, step, exists in [
        (FREE_BYTES_MIN - 1, reserve.keep, False),
        (FREE_BYTES_MIN, reserve.keep, True),
        (SIZE_BYTES, reserve.give_up_if_full, True),
        (SIZE_BYTES - 1, reserve.give_up_if_full, False),
    ]:
        disk.free = free
        step()
        assert disk.exists("/data/reserve") == exists


def test_the_reserve_can_be_released_once() -> None:
    reserve = Reserve(Disk(), "/data")
    reserve.keep()
    assert [reserve.give_up(), reserve.give_up()] == [True, False]


def test_a_partly_written_reserve_is_removed() -> None:
    disk = Disk()
    disk.fail_when(lambda call, _: OSError(errno.ENOSPC, "full") if call == "write" else None)
    with pytest.raises(OSError, match="full"):
        Reserve(disk, "/data").keep()
    assert not disk.exists("/data/reserve")
