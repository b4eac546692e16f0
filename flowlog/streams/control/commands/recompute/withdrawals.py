"""Lets the user take the rows of deleted input files out of an app's results (*withdraw* them).

`flowlog source resync --data DIR` only notes their names in the data folder. The next run, or a running
`flowlog dev`, then recomputes the results as it does after a correction.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path

import msgspec

from flowlog.base.durable_files import write_durably
from flowlog.streams.connectors.corrections import CorrectedSource, missing_names
from flowlog.streams.control.commands.driver import PlannedCommand
from flowlog.streams.control.logs.erasure_log import ErasureLog
from flowlog.streams.control.resources.connector_runs import outside_errors, source_run
from flowlog.streams.errors import StateError
from flowlog.streams.ports import Admin
from flowlog.streams.topology.graph.connectors import DeclaredSource


class Withdrawals:
    """The names of an app's withdrawn files, by source, until a recompute. A stored format.

    They are not in the `CodeRecord`, because the worker of `flowlog dev` rewrites that at any time.
    """

    def __init__(self, record_dir: Path, app: str) -> None:
        self._path = record_dir / f"{app}.withdrawn"

    def read(self) -> dict[str, list[str]]:
        try:
            return msgspec.json.decode(self._path.read_bytes(), type=dict[str, list[str]])
        except FileNotFoundError, msgspec.DecodeError:
            return {}

    def add(self, source: str, names: Sequence[str]) -> None:
        self._write({**self.read(), source: names})

    def remove(self, done: Mapping[str, Sequence[str]]) -> None:
        """Forget what an earlier `read` has returned, and keep what was added since."""
        if done:
            stored = self.read().items()
            self._write({source: names for source, names in stored if done.get(source) != names})

    def _write(self, names: Mapping[str, Sequence[str]]) -> None:
        write_durably(self._path, msgspec.json.encode(names))


def prepare_withdrawal(
    admin: Admin, source: DeclaredSource, record_dir: Path
) -> PlannedCommand[list[str], None]:
    """The command that withdraws all missing files. Its plan is their names.

    Raises:
        StateError: CANNOT_RESYNC; reading the other files again would bring erased keys back.
    """
    assert isinstance(source.source, CorrectedSource), source.name
    with outside_errors(source):
        missing = missing_names(source.source.changes(source_run(admin, source, record_dir.parent)))
    if missing and ErasureLog(admin, source.app).read().requests:
        raise StateError(
            f"reading the files of {source.name} again would bring erased keys back",
            code="CANNOT_RESYNC",
            hint="remove the erased keys from all files, and start with a new data folder",
        )
    withdrawals = Withdrawals(record_dir, source.app)
    return PlannedCommand(missing, lambda names: withdrawals.add(source.name, names))
