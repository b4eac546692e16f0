"""`flowlog run --data`: before each start of its worker, recomputes stale results, or says why not.

To *recompute* is to delete an app's state after its code or files have changed, and to process the
input again. If that could lose rows or repeat calls, it needs the user's consent.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Final
from weakref import WeakKeyDictionary

from flowlog.base.durable_files import write_durably
from flowlog.streams.control.commands.recompute.code_record import CodeRecord, RecordFile
from flowlog.streams.control.commands.recompute.recompute import Decision, Recompute
from flowlog.streams.control.commands.recompute.recompute_plan import kept_records, sinks_of
from flowlog.streams.control.logs.connector_log import note_recompute
from flowlog.streams.errors import StateError
from flowlog.streams.ports import Admin
from flowlog.streams.runnable import RunnableApp
from flowlog.streams.topology.graph.names import name_and_version
from flowlog.streams.topology.identity.step_digests import StepDigests

from .data_folder import DataFolder
from .following import Following
from .read_files import ReadFiles

log: Final = logging.getLogger("flowlog.run")

_AFTER_RUNS: Final = WeakKeyDictionary[RunnableApp, tuple[StepDigests, StepDigests]]()
"""For each app, the digests before and after its last run in this process."""
_ALSO_OTHER_VALUES: Final = (
    ". Only the new results show which rows of an SQL table go, so {} also deletes what others have"
    " put into those rows, and what a foreign key deletes with them"
)


@dataclass(frozen=True, slots=True)
class Consent:
    """The options `--yes` and `--keep-state`, by which the user allows or declines a recompute.

    `command` repeats the run; "" if Python has called it.
    """

    yes: bool = False
    keep_state: bool = False
    command: str = ""

    def option(self, name: str) -> str:
        """An option as the user writes it."""
        return f"--{name.replace('_', '-')}" if self.command else f"{name}=True"

    @property
    def with_yes(self) -> str:
        return self.command and f"{self.command} --yes"

    def confirm_replacing(self, risks: Sequence[str]) -> None:
        """Raises StateError unless the run may destroy what is not recorded as its sinks' own."""
        if not self.yes:
            raise StateError(
                f"replacing the rows of the last run would {'; '.join(risks)}. No row was replaced",
                code="CONFIRMATION_NEEDED",
                hint=f"move those values to another table, or run again with {self.option('yes')}",
                try_command=self.with_yes,
            )
        log.warning("%s allows this run to %s", self.option("yes"), "; ".join(risks))


class DataRun:
    """One run on a data folder, which keeps its results in step with the app's code and files.

    recomputed: why it has recomputed the results; "" if it has not.
    lacks_late_rows: rows have come late, and the recompute that would count them needs consent.
    """

    def __init__(
        self, app: RunnableApp, admin: Admin, folder: DataFolder, consent: Consent, files: ReadFiles
    ) -> None:
        self._app = app
        self._admin = admin
        self._consent = consent
        self._files = files
        self._topology = app.topology()
        self._folder = folder
        self.record_dir = folder.path / "code"
        name = name_and_version(app.topology().app).name
        self.record_file = RecordFile(self.record_dir, name)
        files.keep_in(self.record_dir, name)
        files.watch()
        self._digests = StepDigests(self._topology)
        if app in _AFTER_RUNS:
            self._digests.undo_run(*_AFTER_RUNS[app])
        self.recomputed = ""
        self.lacks_late_rows = False
        self._last_warning = ""

    @property
    def record(self) -> CodeRecord:
        return self.record_file.read() or CodeRecord()

    def prepare(self, earlier_ids: Collection[str]) -> tuple[Following, Decision]:
        """Return what the next worker needs, and what has become of the state.

        Raises:
            StateError: CONFIRMATION_NEEDED; nothing has changed.
        """
        consent = self._consent
        recompute = Recompute(
            self._admin,
            self._topology,
            record_dir=self.record_dir,
            state_dir=self._folder.state_dir,
            earlier_ids=earlier_ids,
            digests=self._digests,
            code_files=self._files.changed,
            is_run=True,
        )
        edit = recompute.edit
        if consent.keep_state:
            decision = Decision("keep" if edit.reason else "restart")
        else:
            decision = recompute.decide(
                lambda *_: consent.yes, is_save=True, asks_always=consent.yes
            )
        self.lacks_late_rows = False
        if decision.action == "keep" and decision.plan is not None:
            self._explain(recompute, decision)
        if not consent.yes and (risks := recompute.added_since_consent(decision)):
            raise StateError(
                f"finishing the last recompute would {'; '.join(risks)}. Nothing has changed",
                code="CONFIRMATION_NEEDED",
                hint=f"move them to another table, or run again with {consent.option('yes')}",
                try_command=consent.with_yes,
            )
        write_durably(self._folder.unfinished_run)
        recompute.apply(decision)
        self._files.remember_as_current(ignored=decision.ignored_files)
        notes = [
            kept_records(connector)
            for connector in edit.edited_connectors
            if connector.kind == "source"
        ]
        if decision.action == "recompute" and decision.plan is not None:
            self.recomputed = self.recomputed or decision.reason
            notes += decision.plan.notes
        elif edit.record.replacing:
            self.recomputed = self.recomputed or "the last recompute had not ended"
        if decision.warning not in ("", self._last_warning):  # Each pass decides again.
            notes.append(decision.warning)
        self._last_warning = decision.warning
        for note in notes:
            log.warning("%s", note)
        keeps_state = consent.keep_state
        following = Following(self._admin, self._topology, self.record_dir, keeps_state=keeps_state)
        return following, decision

    def note_finished(self) -> None:
        """Record that the sinks' targets have all results."""
        if self.record.replacing:
            self.record_file.update(replacing={})
        note_recompute(self._admin, self._topology.app, is_done=True)
        self._folder.unfinished_run.unlink(missing_ok=True)

    def close(self) -> None:
        self._files.remember()
        if not self._consent.command:
            _AFTER_RUNS[self._app] = self._digests, StepDigests(self._topology)

    def _explain(self, recompute: Recompute, decision: Decision) -> None:
        """Say why the results are not recomputed. Raises StateError unless a worker would go on."""
        assert decision.plan is not None, "the plan has the risks"
        consent = self._consent
        edit = recompute.edit
        problem = f"{decision.reason}, and recomputing would {'; '.join(decision.plan.risks)}"
        hint = f"to recompute anyway, run again with {consent.option('yes')}"
        if any(reread.gone for reread in (decision.rereads or {}).values()):
            hint = f"put those files back; or, {hint}"
        if edit.change.can_start and edit.inputs.can_keep_state:
            goal = (
                "accept the results as they are"
                if decision.is_optional
                else "change only new results"
            )
            hint += f"; to {goal}, with {consent.option('keep_state')}"
        if any(connector.info.kind == "sql" for connector in sinks_of(self._topology)):
            hint += _ALSO_OTHER_VALUES.format(consent.option("yes"))
        if not decision.is_optional:
            raise StateError(
                f"{problem}. Nothing has changed",
                code="CONFIRMATION_NEEDED",
                hint=hint,
                try_command=consent.with_yes,
            )
        self.lacks_late_rows = bool(edit.inputs.late_steps)
        if self.lacks_late_rows:
            log.warning("%s, so the results lack those rows. Hint: %s", problem, hint)
        else:
            log.warning("%s, so the earlier results stay as they are", problem)
