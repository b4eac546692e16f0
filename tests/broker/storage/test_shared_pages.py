"""Bytes that a socket took by `sendfile` arrive as they were, whatever becomes of their log."""

from __future__ import annotations

import errno
import os
import socket
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from flowlog.broker.storage.files import shared_pages
from flowlog.broker.storage.files.os_file_system import OsFiles
from flowlog.broker.storage.partition_log import PartitionLog
from flowlog.broker.storage.stored_records import StoredRecords
from flowlog.errors import StorageError
from tests.broker.sendfile import needs_sendfile

from .conftest import NOW_MS, LogHome

pytestmark = needs_sendfile

COUNT, SENT_COUNT, MIB = 20, 15, 1 << 20
Sockets = tuple[socket.socket, socket.socket]


@pytest.fixture
def files() -> OsFiles:
    return OsFiles()


@pytest.fixture
def sockets() -> Iterator[Sockets]:
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_connection(listener.getsockname()) as client,
        listener.accept()[0] as server,
    ):
        yield server, client


@pytest.fixture
def log(home: LogHome, make_batch: Callable[..., bytes]) -> PartitionLog:
    log = home.open()
    for _ in range(COUNT):
        log.append_as_leader(make_batch(size=500), leader_epoch=1, now_ms=NOW_MS)
    return log


def stored(log: PartitionLog, end_offset: int = SENT_COUNT) -> StoredRecords:
    found = log.reader.maybe_read(0, end_offset=end_offset, max_bytes=MIB, read_max_bytes=0)
    assert isinstance(found, StoredRecords)
    return found


@pytest.fixture
def sent(log: PartitionLog, sockets: Sockets) -> bytes:
    """What waits in the socket. The later, shorter response must not lower the file's mark."""
    expected = b""
    for end_offset in (SENT_COUNT, 1):
        whole = log.reader.read(0, end_offset=end_offset, max_bytes=MIB)
        assert stored(log, end_offset).send(sockets[0].fileno(), MIB) == len(whole)
        expected += whole
    return expected


def failing(code: int) -> Callable[..., int]:
    def fail(*_: object) -> int:
        raise OSError(code, os.strerror(code))

    return fail


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("offset", [0, 3, SENT_COUNT - 1, SENT_COUNT])
def test_a_cut_and_new_records_change_nothing_that_was_sent(
    home: LogHome,
    log: PartitionLog,
    sockets: Sockets,
    sent: bytes,
    make_batch: Callable[..., bytes],
    offset: int,
    restarts: bool,
) -> None:
    kept = log.reader.read(0, end_offset=offset, max_bytes=MIB)
    log = home.open() if restarts else log
    log.truncate_to(offset)
    for _ in range(COUNT):
        log.append_as_leader(make_batch(size=500), leader_epoch=2, now_ms=NOW_MS)

    assert sockets[1].recv(len(sent), socket.MSG_WAITALL) == sent
    reopened = home.open()
    assert reopened.log_end_offset == offset + COUNT
    assert reopened.reader.read(0, end_offset=offset, max_bytes=MIB) == kept


def test_any_cut_of_the_file_is_safe(log: PartitionLog, sockets: Sockets, sent: bytes) -> None:
    with closing(OsFiles().open(log.segments.active.log.path)) as file:
        file.truncate(100)
    assert sockets[1].recv(len(sent), socket.MSG_WAITALL) == sent


@pytest.mark.usefixtures("sent")
def test_a_cut_behind_the_sent_bytes_or_after_a_reboot_copies_nothing(
    log: PartitionLog, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = log.segments.active.log.path
    with closing(OsFiles().open(path)) as original:
        log.truncate_to(SENT_COUNT)
        monkeypatch.setattr(shared_pages, "boot_id", lambda: "another")
        log.truncate_to(3)
        assert original.is_at(path)


@pytest.mark.usefixtures("sent")
def test_a_cut_without_room_for_the_copy_leaves_the_log_whole(
    log: PartitionLog, make_batch: Callable[..., bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    log.roll()
    log.append_as_leader(make_batch(), leader_epoch=1, now_ms=NOW_MS)
    before = {path: path.read_bytes() for path in Path(log.directory).iterdir()}
    with monkeypatch.context() as patch:
        patch.setattr(os, "write", failing(errno.ENOSPC))
        with pytest.raises(StorageError):
            log.truncate_to(3)

    assert {path: path.read_bytes() for path in Path(log.directory).iterdir()} == before
    assert log.truncate_to(3) == 3


def test_records_that_were_cut_are_not_sent(log: PartitionLog, sockets: Sockets) -> None:
    records = stored(log)
    log.truncate_to(3)
    assert records.send(sockets[0].fileno(), MIB) == 0


def test_a_file_that_cannot_be_marked_is_read_instead(
    log: PartitionLog, sockets: Sockets, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "setxattr", failing(errno.ENOTSUP))
    records = stored(log)
    assert records.send(sockets[0].fileno(), MIB) == 0
    assert records.read(MIB) == log.reader.read(0, end_offset=SENT_COUNT, max_bytes=MIB)
