"""Handles changes of input files under `flowlog dev` and `flowlog run --data`, for their worker.

It leaves a change unread that needs a recompute, and tells its owner, who then asks `Recompute`.

A *recompute* deletes an app's state after its code or files have changed, and processes the input again.
"""

from __future__ import annotations

import logging
import shlex
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from flowlog.base.text_values import listed
from flowlog.streams.connectors.corrections import SourceChange
from flowlog.streams.control.commands.recompute.code_record import CodeRecord, RecordFile
from flowlog.streams.control.commands.recompute.input_changes import shown_path
from flowlog.streams.control.commands.recompute.withdrawals import Withdrawals
from flowlog.streams.losses import note_loss
from flowlog.streams.ports import Admin
from flowlog.streams.runtime.jobs.job import Backlog
from flowlog.streams.topology.graph.names import name_and_version
from flowlog.streams.topology.topology import Topology
from flowlog.streams.topology.upkeep.file_inputs import FileInputs

if TYPE_CHECKING:
    from flowlog.streams.runtime.worker import Worker

log: Final = logging.getLogger("flowlog.run")

_OUT_OF_ORDER: Final = (
    "%s comes after files that sort later. Its rows count, but in the order in which they came: a"
    " recompute would lose the rows of the files that were moved away"
)
_STILL_COUNTED: Final = (
    "the results still count the rows of %s, which source %s no longer finds. To count only the files"
    " that are there, run: flowlog source resync APP %s --data %s"
)


class Following:
    """The policy that decides which changes of input files one worker may read.

    Make it after `Recompute.apply`, and give the worker its `backlog`.

    deferred_count: how many changes the sources have left unread so far.
    has_files_back: the missing files are back for whose sake the state was kept.
    """

    def __init__(
        self, admin: Admin, topology: Topology, record_dir: Path, *, keeps_state: bool = False
    ) -> None:
        """`keeps_state`: no recompute will follow, so the worker goes on as on a cluster."""
        app = name_and_version(topology.app).name
        self.record_file = RecordFile(record_dir, app)
        self._data_folder = record_dir.parent
        self._data_argument = shlex.quote(shown_path(str(record_dir.parent)))
        self._withdrawals = Withdrawals(record_dir, app)
        self._withdrawn_at_start = self._withdrawals.read()
        record = self.record_file.read() or CodeRecord()
        self._inputs = FileInputs(topology)
        self._keeps_state = keeps_state
        self._accepted = {
            (source, name) for source, names in record.accepted.items() for name in names
        }
        self._is_fresh = not any(
            position.offset > 0 for position in admin.positions(topology.app).values()
        )
        self.deferred_count = 0
        self.has_files_back = False
        self._lacking_files = record.lacking_files
        self._missing: dict[str, set[str]] = {}
        self.backlog = Backlog(
            record.kept,
            partial(self.record_file.update, kept=None),
            notes_late=not keeps_state,
            recomputes_late=not (keeps_state or record.accepts_late),
        )

    def follow(self, worker: Worker) -> None:
        """Give the worker's sources their orders, before it starts."""
        if self._keeps_state:
            return
        for name in self._inputs.sources:
            orders = worker.connectors.orders[name]
            orders.data_folder = self._data_folder
            orders.defers = partial(self._defers, worker, name)
            orders.report_missing = partial(self._note_missing, name)

    def has_new_withdrawals(self) -> bool:
        """Whether files were withdrawn since the worker has started."""
        withdrawn = self._withdrawals.read()
        return bool(withdrawn) and withdrawn != self._withdrawn_at_start

    def _note_missing(self, source: str, names: list[str]) -> None:
        if not self._missing.get(source, set()).issuperset(names):
            log.warning(
                _STILL_COUNTED,
                listed([*map(shown_path, names)]),
                source,
                source,
                self._data_argument,
            )
        self._missing[source] = set(names)
        if not names and source in self._lacking_files:
            self.has_files_back = True

    def _defers(self, worker: Worker, source: str, change: SourceChange) -> bool:
        inputs = self._inputs
        name = shown_path(change.name)
        is_accepted = (source, change.name) in self._accepted
        self._accepted.discard((source, change.name))
        if not inputs.needs_recompute(source, change):
            if change.kind == "earlier" and inputs.needs_order(source):
                log.warning(_OUT_OF_ORDER, name)
            return False
        is_first = self._is_fresh and worker.connectors.are_reading_to_end
        if is_accepted:
            if inputs.can_apply(source, change):
                return False
            note_loss("source")
            log.warning("%s was corrected, but the results keep its earlier rows", name)
            return True
        if is_first and inputs.can_apply(source, change):
            return False
        self.deferred_count += 1
        return True
