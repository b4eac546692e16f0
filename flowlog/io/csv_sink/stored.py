"""CSV and JSONL sinks: updates the output file and the sink's offsets atomically.

So a crash neither loses nor repeats rows. Edits by other programs are detected too.

The output file NAME has a hidden folder beside it, whose files are a stored format. A *version*
describes the output file's content, with the offsets. `.NAME.flowlog/lock` is held while the file
is inspected or changed. A change writes these files, in this order:

    1. .NAME.flowlog/keys-TOKEN    for a table only: each line's sort key and length
    2. .NAME.flowlog/staged        the whole new file, or the bytes to append
    3. .NAME.flowlog/state         the current version, and the coming one
    4. NAME                        replaced by the staged file, or appended to
    5. .NAME.flowlog/state         the new version alone

Step 4 is the commit: the coming version counts once the staged file has moved, or all its bytes are
appended. If a crash leaves only some of those bytes, the next writer cuts them off.

A file cannot be replaced if it is mounted, or if a new file could not have its owner or group.
Step 4 then overwrites it in place. The state file says so first, so that after a crash the staged
file is copied again.
"""

from __future__ import annotations

import errno
import logging
import os
import stat
import time
import uuid
import zlib
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import IO, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from flowlog.base.durable_files import DRAFTS, sync_file, sync_folder, write_durably
from flowlog.base.file_locks import try_lock, unlocking
from flowlog.base.object_store import ObjectStoreError
from flowlog.base.object_store.errors import FILE_HINTS
from flowlog.base.object_store.folder import check_writable
from flowlog.streams.connectors.protocols import ConnectorError

from .access import copy_access, limit_folder
from .lines import Shape

log: Final = logging.getLogger("flowlog.io")

WRITE_ANEW: Final = "empty, move or delete the file, and the sink writes it anew"
LOCK_WAIT_S: Final = 30.0
_LOCK_POLL_S: Final = 0.01
_CHUNK_BYTES: Final = 1 << 20
_FORMAT: Final = 1

Offsets = dict[str, dict[int, tuple[int, int]]]
"""By sink and partition, the next offset and the checksum."""


class Version(msgspec.Struct, frozen=True):
    """A description of the output file as sinks have left it: its layout, offsets, size and checksum.

    While the file's time is `mtime_ns`, nobody reads it to compare `crc`.
    """

    shape: Shape
    offsets: Offsets
    row_count: int
    size_bytes: int = 0
    crc: int = 0
    mtime_ns: int = 0
    keys_file: str = ""


class _Format(msgspec.Struct, frozen=True):
    """The part of the state file that is the same in every format."""

    format: int


class _State(_Format, frozen=True):
    """The content of the state file: the current version, and the change that is under way."""

    current: Version | None = None
    coming: Version | None = None
    is_appending: bool = False
    is_overwriting: bool = False


class Found(NamedTuple):
    """The result of inspecting a sink's output file: its version, and whether others changed it.

    A file that is missing or empty has no version.

    is_touched: it has content that no sink has written.
    stamp: it changes with the file.
    """

    version: Version | None
    is_touched: bool
    stamp: tuple[int, ...] | None


class StoredFile:
    """A sink's output file, with the hidden folder that holds its lock, offsets and staged bytes.

    `settle`, `rewrite` and `append` need the lock. The last two also need a `Found` that is still
    true.
    """

    def __init__(self, path: str) -> None:
        self.path = Path(os.path.realpath(path))
        self.folder = self.path.with_name(f".{self.path.name}.flowlog")
        self._state = self.folder / "state"
        self._staged = self.folder / "staged"

    @contextmanager
    def locked(self) -> Iterator[None]:
        if not self.folder.is_dir():
            self._stat()
            self.folder.mkdir(parents=True, exist_ok=True)
            sync_folder(self.path.parent)
        end_s = time.monotonic() + LOCK_WAIT_S
        with unlocking((self.folder / "lock").open("ab")) as file:
            while not try_lock(file):
                if time.monotonic() > end_s:
                    raise TimeoutError(f"another worker is writing {self.path}")
                time.sleep(_LOCK_POLL_S)
            yield

    def check_writable(self, *, is_appended: bool) -> None:
        check_writable(str(self.folder))
        if not (is_appended and self.path.exists()):
            check_writable(str(self.path.parent))
        elif not os.access(self.path, os.W_OK, effective_ids=True):
            raise OSError(errno.EACCES, "it is not writable")

    def look(self) -> Found:
        """Report what is at the path, without changing anything."""
        with self.locked() if self.folder.is_dir() else nullcontext():
            state = self._read_state()
            if self._is_overwriting(state):
                return Found(state.coming, False, None)
            return self._find(*self._decide(state))

    def settle(self) -> Found:
        """End a change that was cut short, and forget a file that is gone."""
        limit_folder(self.folder, self.path)
        state = self._read_state()
        if state.coming is not None and self._is_overwriting(state):
            return self._overwrite(state.coming)
        version, torn_bytes = self._decide(state)
        found = self._find(version, torn_bytes)
        if version is not None and torn_bytes and not found.is_touched:
            with self.path.open("r+b") as file:
                file.truncate(version.size_bytes)
                sync_file(file)
            return self._note(version)
        if version is not None and version.row_count and found.stamp is None:
            log.warning("%s is gone or empty, so its sink begins it anew", self.path)
        if state != _State(_FORMAT, found.version) or self._staged.exists():
            self._write_state(_State(_FORMAT, found.version))
            self._sweep(found.version)
        return found

    def read_lines(self, version: Version) -> dict[bytes, bytes]:
        """Read the lines of a table, by sort key."""
        if not version.keys_file:
            return {}
        content = (self.folder / version.keys_file).read_bytes()
        keys, lengths = msgspec.msgpack.decode(content, type=tuple[list[bytes], list[int]])
        with self.path.open("rb") as file:
            file.seek(version.size_bytes - sum(lengths))
            return dict(zip(keys, map(file.read, lengths), strict=True))

    def rewrite(
        self, found: Found, version: Version, lines: Mapping[bytes, bytes], added: IO[bytes]
    ) -> Found:
        """Replace the file with the header, and a table's `lines` or a stream's `added`."""
        keys = sorted(lines)
        ordered = list(map(lines.__getitem__, keys))
        if keys:
            version = replace(version, keys_file=f"keys-{uuid.uuid4().hex}")
            index = msgspec.msgpack.encode((keys, list(map(len, ordered))))
            _write(self.folder / version.keys_file, [index])
            copy_access(self.path, self.folder / version.keys_file)
        start = version.shape.header + b"".join(ordered)
        version = self._stage(version, [start], _chunks(added))
        has_same_access = copy_access(self.path, self._staged)
        self._announce(found, version, is_appending=False)
        if self._move_staged(has_same_access=has_same_access):
            return self._note(version)
        self.path.open("r+b").close()  # If it cannot be written, the current version stays.
        self._write_state(_State(_FORMAT, found.version, version, is_overwriting=True))
        return self._overwrite(version)

    def _move_staged(self, *, has_same_access: bool) -> bool:
        """Put the staged file in the file's place; False if the file has to be overwritten instead."""
        if not has_same_access:
            if os.access(self.path, os.W_OK, effective_ids=True):
                return False
            log.warning("%s gets another owner or group, as this user may not write it", self.path)
        try:
            self._staged.replace(self.path)
        except OSError as error:
            if error.errno in (errno.EBUSY, errno.EXDEV):  # The file is mounted.
                return False
            raise
        sync_folder(self.path.parent)
        return True

    def _overwrite(self, version: Version) -> Found:
        """Copy the staged file over the file.

        The file is cut only afterwards, so that no reader finds it empty.
        """
        with self.path.open("r+b") as file, self._staged.open("rb") as staged:
            file.writelines(_chunks(staged))
            file.truncate()
            sync_file(file)
        return self._note(version)

    def _is_overwriting(self, state: _State) -> bool:
        return state.is_overwriting and self._staged.exists() and self.path.exists()

    def append(self, found: Found, version: Version, added: IO[bytes]) -> Found:
        """Append `added` to the file. `version` still has the size and the CRC from before."""
        version = self._stage(version, _chunks(added))
        copy_access(self.path, self._staged)
        self._announce(found, version, is_appending=True)
        try:
            with self.path.open("ab") as file, self._staged.open("rb") as staged:
                file.writelines(_chunks(staged))
                sync_file(file)
        except OSError:  # A full disk must not leave half a row until the next try.
            self.settle()
            raise
        return self._note(version)

    def move_offsets(self, found: Found, version: Version) -> Found:
        self._write_state(_State(_FORMAT, version))
        return found._replace(version=version)

    def _decide(self, state: _State) -> tuple[Version | None, int]:
        """The version that counts, and how many bytes of an unfinished append follow it."""
        current = state.current
        coming = state.coming
        if coming is None:
            return current, 0
        if not state.is_appending:
            return (current if self._staged.exists() else coming), 0
        assert current is not None
        torn_bytes = 0
        with suppress(FileNotFoundError), self.path.open("rb") as file:
            file.seek(current.size_bytes)
            with self._staged.open("rb") as staged:
                for wanted in _chunks(staged):
                    chunk = file.read(len(wanted))
                    # After a power cut, a file may have its new size, but zeros for some of the bytes.
                    if not wanted.startswith(chunk.rstrip(b"\0")):
                        return current, 0
                    if torn_bytes or chunk != wanted:
                        torn_bytes = file.tell() - current.size_bytes
                        if not torn_bytes:
                            return current, 0
            return (current, torn_bytes) if torn_bytes else (coming, 0)
        return current, 0

    def _find(self, version: Version | None, torn_bytes: int) -> Found:
        status = self._stat()
        if status is None or not (status.st_size or (version and not version.size_bytes)):
            return Found(None, False, None)
        stamp = _stamp_of(status)
        if version is None or not (self.folder / version.keys_file).exists():
            return Found(None, True, stamp)
        is_same = status.st_size == version.size_bytes + torn_bytes and (
            status.st_mtime_ns == version.mtime_ns or self._crc(version.size_bytes) == version.crc
        )
        if is_same and not torn_bytes:
            version = replace(version, mtime_ns=status.st_mtime_ns)
        return Found(version, not is_same, stamp)

    def _stat(self) -> os.stat_result | None:
        try:
            status = self.path.stat()
        except FileNotFoundError:
            return None
        if not stat.S_ISREG(status.st_mode):
            raise ConnectorError(f"{self.path} is not a file", hint="give the path of a plain file")
        return status

    def _crc(self, size_bytes: int) -> int:
        crc = 0
        with self.path.open("rb") as file:
            for position in range(0, size_bytes, _CHUNK_BYTES):
                crc = zlib.crc32(file.read(min(_CHUNK_BYTES, size_bytes - position)), crc)
        return crc

    def _stage(self, version: Version, *parts: Iterable[bytes]) -> Version:
        """Write these bytes to the staged file. Return the version with them at its end."""
        chunks = (chunk for part in parts for chunk in part)
        size_bytes, crc = _write(self._staged, chunks, version.crc)
        return replace(version, size_bytes=version.size_bytes + size_bytes, crc=crc, mtime_ns=0)

    def _announce(self, found: Found, coming: Version, *, is_appending: bool) -> None:
        """Store the coming version, and raise OSError if the file has changed meanwhile.

        The user's editor does not take the lock.
        """
        self._write_state(_State(_FORMAT, found.version, coming, is_appending))
        status = self._stat()
        is_blank = found.stamp is None and not (status and status.st_size)
        if not is_blank and found.stamp != (status and _stamp_of(status)):
            raise OSError(errno.EAGAIN, f"{self.path} was changed during a write")

    def _note(self, version: Version) -> Found:
        """Store the version as the current one.

        The file gets an exact time first. The system's own times are so coarse that a quick edit
        could go unnoticed.
        """
        with suppress(PermissionError):
            os.utime(self.path, ns=(time.time_ns(),) * 2)
        status = self.path.stat()
        version = replace(version, mtime_ns=status.st_mtime_ns)
        self._write_state(_State(_FORMAT, version))
        self._sweep(version)
        return Found(version, False, _stamp_of(status))

    def _read_state(self) -> _State:
        """Read the state file. Without a readable state, the file is somebody else's."""
        with suppress(FileNotFoundError, msgspec.DecodeError):
            content = self._state.read_bytes()
            if msgspec.json.decode(content, type=_Format).format > _FORMAT:
                raise ConnectorError(
                    f"a later release of flowlog has written {self.path}", hint="upgrade flowlog"
                )
            return msgspec.json.decode(content, type=_State)
        return _State(_FORMAT)

    def _write_state(self, state: _State) -> None:
        write_durably(self._state, msgspec.json.encode(state))

    def _sweep(self, version: Version | None) -> None:
        for path in [self._staged, *self.folder.glob("keys-*"), *self.folder.glob(DRAFTS)]:
            if version is None or path.name != version.keys_file:
                path.unlink(missing_ok=True)


@contextmanager
def translated(path: Path) -> Iterator[None]:
    """Turn the errors that no retry mends into ConnectorError, which stops the worker."""
    try:
        yield
    except ObjectStoreError as error:
        raise ConnectorError(str(error), hint=error.hint) from None
    except NotADirectoryError:
        raise ConnectorError(f"a part of {path} is not a folder") from None
    except OSError as error:
        if hint := FILE_HINTS.get(error.errno):
            raise ConnectorError(f"{path}: {error.strerror}", hint=hint) from None
        raise


def _stamp_of(status: os.stat_result) -> tuple[int, ...]:
    return status.st_ino, status.st_size, status.st_mtime_ns


def _chunks(file: IO[bytes]) -> Iterator[bytes]:
    file.seek(0)
    return iter(partial(file.read, _CHUNK_BYTES), b"")


def _write(path: Path, chunks: Iterable[bytes], crc: int = 0) -> tuple[int, int]:
    """Write and sync a file. Return the size, and the CRC that goes on from `crc`."""
    with path.open("wb") as file:
        for chunk in chunks:
            file.write(chunk)
            crc = zlib.crc32(chunk, crc)
        sync_file(file)
        return file.tell(), crc
