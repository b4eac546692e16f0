"""What `flowlog dev` and `flowlog run` remember of the code that computed an app's state. A stored format.

It is a file in the data folder. Workers and commands neither read nor need it.

A *recompute* deletes an app's state after its code or files have changed, and processes the input again.
"""

from __future__ import annotations

import threading
from pathlib import Path
from typing import Final

import msgspec

from flowlog.base.durable_files import write_durably
from flowlog.streams.stored.kept_results import KeptResults

_UPDATING: Final = threading.Lock()


class CodeRecord(msgspec.Struct, frozen=True):
    """The stored description of the code that computed one app's state.

    digests: a hash of each part's code; "" if its results come from several versions of that.
    wall_clock: the steps whose results depend on when they ran.
    outputs: by a sink's description, whether its target was empty when the app got it.
    sinks: their topics, by name.
    sink_ids: those that the sinks had before their topics were deleted.
    declined: the id of the code for which the state was kept after a question.
    begun: the id of the code for which the state is being deleted.
    digested_by: the versions of flowlog and Python. The digests of others cannot be compared.
    lineages: by the name of an `Outlet`, the digest of all that has computed its results.
    kept: of the last recompute, until the app is where it was before.
    replacing: by sink, the target that still has the results from before a recompute.
    accepted: by source, the changed files that the next worker may read.
    accepts_late: the state was kept although rows had come late, so more of them start no recompute.
    lacking_files: the sources whose missing files were a reason to keep the state.
    views: by step, the view that it is a part of.
    """

    digests: dict[str, str] = {}
    wall_clock: tuple[str, ...] = ()
    outputs: dict[str, bool] = {}
    sinks: dict[str, str] = {}
    sink_ids: tuple[str, ...] = ()
    declined: str = ""
    begun: str = ""
    digested_by: str = ""
    lineages: dict[str, str] = {}
    kept: KeptResults | None = None
    replacing: dict[str, str] = {}
    accepted: dict[str, list[str]] = {}
    accepts_late: bool = False
    views: dict[str, str] = {}
    lacking_files: tuple[str, ...] = ()


class RecordFile:
    """The file of an app's `CodeRecord`.

    It is replaced as a whole, so a kill leaves the old record or the new one.
    """

    def __init__(self, folder: Path, app: str) -> None:
        self._path = folder / f"{app}.json"

    def read(self) -> CodeRecord | None:
        """The record; None for data that only `flowlog worker` has written."""
        try:
            return msgspec.json.decode(self._path.read_bytes(), type=CodeRecord)
        except FileNotFoundError, msgspec.DecodeError:
            return None

    def update(self, **fields: object) -> None:
        """Change these fields of the record. Any thread may call it."""
        with _UPDATING:
            self.write(msgspec.structs.replace(self.read() or CodeRecord(), **fields))

    def write(self, record: CodeRecord) -> None:
        write_durably(self._path, msgspec.json.encode(record))


def has_unfinished(folder: Path) -> bool:
    """Whether a record shows a recompute that has not ended."""
    records = (RecordFile(folder, path.stem).read() for path in folder.glob("*.json"))
    return any(record and (record.begun or record.replacing) for record in records)


def unsafe_for_workers(folder: Path) -> list[str]:
    """The apps whose earlier results a worker that does not read the records would write again."""
    records = {path.stem: RecordFile(folder, path.stem).read() for path in folder.glob("*.json")}
    return [app for app, record in records.items() if record and (record.kept or record.replacing)]
