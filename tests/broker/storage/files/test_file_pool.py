"""Which descriptors the pool keeps, and that whole-file helpers leave none open."""

from __future__ import annotations

from flowlog.broker.storage.files.file_pool import FilePool
from flowlog.broker.storage.files.file_system import copy_bytes, read_file, replace_file, write_file
from tests.broker.storage.small_logs import operations
from tests.fakes.files import MemoryFiles


def test_unused_files_are_closed_first() -> None:
    files = MemoryFiles()
    pool = FilePool(files, max_open=4)
    pooled = [pool.create(f"/{n}") for n in range(4)]
    pooled[0].pwrite(b"x", 0)
    pooled[1].pread(1, 0)
    pool.create("/4")
    assert [bool(one.descriptor) for one in pooled] == [True, True, False, True]
    files.is_short_of_descriptors = True
    pool.create("/5")
    assert files.open_count == pool.open_count == 3


def test_a_pinned_file_is_closed_by_the_last_unpin() -> None:
    files = MemoryFiles()
    pool = FilePool(files, max_open=2)
    file = pool.create("/pinned")
    file.pin()
    file.unpin()
    assert (files.open_count, pool.has_room_for_pins) == (1, True)
    assert file.pin() is file.pin()
    file.close()
    for n in range(3):
        pool.create(f"/{n}")
    file.unpin()
    assert (files.open_count, pool.pinned_count, pool.has_room_for_pins) == (2, 1, False)
    file.unpin()
    assert (files.open_count, pool.open_count, pool.pinned_count) == (1, 1, 0)


def test_old_content_never_shows_through() -> None:
    files = MemoryFiles()
    for path in "/created", "/written", "/replaced.tmp", "/copied":
        write_file(files, path, b"old content")
    source = FilePool(files).create("/created")
    write_file(files, "/written", b"")
    with operations(files, "write", "sync", "rename", "sync_dir") as done:
        replace_file(files, "/replaced", b"")
        copy_bytes(files, source, "/copied", 0, 0)
    source.close()
    assert [line.split()[0] for line in done] == ["write", "sync", "rename", "sync_dir", "sync"]
    assert {read_file(files, f"/{entry.name}") for entry in files.list_dir("/")} == {b""}
    assert files.open_count == 0
