"""Local files that let `flowlog dev` and `flowlog run` recognize rows that their sinks once wrote.

A sink's id names a topic, so a new data folder does not know the ids that an earlier one used. These
records are in the user's state folder, and are only advice: without one, rows count as those of others.
"""

from __future__ import annotations

import os
import uuid
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Final

import msgspec

from flowlog.base.durable_files import make_folder, write_durably

KEPT_COUNT: Final = 20


class WriterRecord(msgspec.Struct, frozen=True):
    """The sinks that an app has written, and the files that it has read, with one data folder.

    id_file: in the data folder; it holds `data_id`. "" for a run that keeps nothing.
    targets: by a sink's description, whether the target had no rows from elsewhere before.
    files: by a source's description, what it has read.
    has_other_input: the app reads more than sources that can be read again.
    """

    data_id: str
    id_file: str = ""
    sink_ids: tuple[str, ...] = ()
    targets: dict[str, bool] = {}
    files: dict[str, list[str]] = {}
    has_other_input: bool = True

    def is_data_gone(self) -> bool:
        try:
            return not self.id_file or Path(self.id_file).read_text() != self.data_id
        except OSError as error:
            return isinstance(error, FileNotFoundError)


class WriterRecords:
    """The record files of one app that is started in the current folder."""

    def __init__(self, app: str) -> None:
        name = sha256(os.fsencode(Path.cwd() / app)).hexdigest()[:16]
        self._folder = _root_folder() / name

    def read(self) -> dict[str, WriterRecord]:
        """The records, by the data's id."""
        return {record.data_id: record for record in _read_records(self._paths())}

    def write(self, record: WriterRecord) -> None:
        """Store a record, and delete the oldest ones. Does nothing if the folder cannot be written."""
        path = self._folder / f"{record.data_id}.json"
        with suppress(OSError, UnicodeError):
            make_folder(self._folder, 0o700)
            write_durably(path, msgspec.json.encode(record))
            for old in self._paths()[:-KEPT_COUNT]:
                old.unlink()

    def _paths(self) -> list[Path]:
        with suppress(OSError):
            return sorted(self._folder.glob("*.json"), key=os.path.getmtime)
        return []


def files_read_for(sink_ids: Collection[str], sources: Collection[str] | None = None) -> set[str]:
    """The files that were read for the sinks with these ids, wherever their app was started.

    `sources`: only those of the sources with these descriptions.
    """
    names: set[str] = set()
    with suppress(OSError):
        for record in _read_records(_root_folder().glob("*/*.json")):
            if not set(sink_ids).isdisjoint(record.sink_ids):
                for source in record.files if sources is None else sources:
                    names.update(record.files.get(source, ()))
    return names


def _root_folder() -> Path:
    state = os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state")
    return Path(state, "flowlog/writers")


def _read_records(paths: Iterable[Path]) -> Iterator[WriterRecord]:
    for path in paths:
        with suppress(OSError, msgspec.DecodeError):
            yield msgspec.json.decode(path.read_bytes(), type=WriterRecord)


def blank_record(record_dir: Path) -> WriterRecord:
    """An empty record for the data that has this folder. The data gets an id if it has none."""
    path = record_dir.absolute() / "data-id"
    if not (path.exists() and path.read_text()):
        write_durably(path, uuid.uuid4().hex.encode())
    return WriterRecord(path.read_text(), str(path))
