"""What `flowlog dev` remembers of the code that computed an app's state. A stored format.

It is a file in the data folder. Workers and commands neither read nor need it.
"""

from __future__ import annotations

import os
from pathlib import Path

import msgspec


class CodeRecord(msgspec.Struct, frozen=True):
    """One app's record.

    digests: see `step_digests`; "" for a part whose results come from several versions of its code.
    wall_clock: the steps whose results depend on when they ran.
    outputs: by a sink's description, whether its target was empty when the app got it.
    sinks: their topics, by name.
    sink_ids: those that the sinks had before their topics were deleted.
    declined: the id of the code for which the state was kept after a question.
    begun: the id of the code for which the state is being deleted.
    """

    digests: dict[str, str] = {}
    wall_clock: tuple[str, ...] = ()
    outputs: dict[str, bool] = {}
    sinks: dict[str, str] = {}
    sink_ids: tuple[str, ...] = ()
    declined: str = ""
    begun: str = ""


class RecordFile:
    """It is replaced as a whole, so a kill leaves the old record or the new one."""

    def __init__(self, folder: Path, app: str) -> None:
        self._path = folder / f"{app}.json"

    def read(self) -> CodeRecord | None:
        """None for data that only `flowlog worker` or an earlier release has written."""
        try:
            return msgspec.json.decode(self._path.read_bytes(), type=CodeRecord)
        except (FileNotFoundError, msgspec.DecodeError):
            return None

    def write(self, record: CodeRecord) -> None:
        self._path.parent.mkdir(parents=True, exist_ok=True)
        draft = self._path.with_suffix(".draft")
        with draft.open("wb") as file:
            file.write(msgspec.json.encode(record))
            file.flush()
            os.fsync(file.fileno())
        draft.replace(self._path)
