"""Loads the app in a child process of `flowlog dev`, and keeps or recomputes its state.

A *recompute* deletes the state and processes the input again. Before that, a *trial* runs the new
code in memory to see whether it fails. After a trial, a fresh process, the *follower*, runs the
worker. The parent's side is in `processes/reloading.py`.
"""

from __future__ import annotations

import re
import sys
import time
from collections.abc import Collection
from concurrent.futures import wait
from contextlib import suppress
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from flowlog.base.background import in_background
from flowlog.base.debugger import DEBUGGER
from flowlog.base.text_values import listed, plural
from flowlog.cli.common import options
from flowlog.cli.common.loading import load_app_with_login
from flowlog.cli.common.progress import progress
from flowlog.cli.processes.dev_link import DevLink
from flowlog.config.sections import WorkerSettings
from flowlog.errors import FlowlogError
from flowlog.running.dev_targets import DevTargets
from flowlog.running.following import Following
from flowlog.running.read_files import ReadFiles
from flowlog.streams.control.commands.recompute.recompute import (
    Decision,
    Recompute,
    describe_target,
)
from flowlog.streams.control.commands.recompute.recompute_plan import (
    RecomputePlan,
    kept_records,
    repeated_calls,
    sinks_of,
)
from flowlog.streams.control.logs.connector_log import ConnectorLog
from flowlog.streams.ports import Admin
from flowlog.streams.topology.graph.names import name_and_version
from flowlog.streams.topology.identity.step_digests import StepDigests
from flowlog.streams.topology.identity.view_names import ViewNames
from flowlog.streams.topology.topology import Topology
from flowlog.streams.transports.direct.transport import admin_of

from .dev_following import DevFollowing, watching_after_failure

if TYPE_CHECKING:
    from flowlog.running.trial import Trial

POLL_S: Final = 0.25
REPORT_S: Final = 2.0
"""How often a line of progress is printed, if there is no terminal for a bar."""
_AFTER_FAILURE: Final = "Nothing was recomputed. To run this code on new records only, start flowlog dev with --keep-state"
_IS_HELD: Final = re.compile(r"\block(ed)?\b|in use|temporarily unavailable", re.IGNORECASE)


def prepare_worker(
    link: DevLink, target: str, own: WorkerSettings
) -> tuple[Any, DevFollowing] | None:
    """Return the app if this process is to run the worker; None after a trial.

    Raises:
        FlowlogError: the code fails, or does not fit the state that is kept.
    """
    started_s = time.monotonic()
    files = ReadFiles()
    try:
        with watching_after_failure(link, files), files.importing():
            app = load_app_with_login(target)
    except FlowlogError as error:
        if link.role == "follow" or _IS_HELD.search(str(error.__cause__)):
            link.request("busy")
        raise
    admin = admin_of(options.current().cluster())
    topology = app.topology()
    files.keep_in(link.record_dir, name_and_version(topology.app).name)
    targets: DevTargets | None
    if link.role == "follow":
        _warm_up(app, admin)
        link.request("run")
        targets = DevTargets(app, admin, link.record_dir, partial(_ask, link), asks_at_start=False)
    else:
        with watching_after_failure(link, files, topology):
            targets = _bring_up_to_date(link, app, admin, own, files, started_s)
    if targets is None:
        return None
    following = Following(admin, topology, link.record_dir)
    return app, DevFollowing(link, topology, files, following, targets)


def _ask(link: DevLink, question: str) -> bool:
    return link.request("ask", question) == "yes"


def _bring_up_to_date(
    link: DevLink, app: Any, admin: Admin, own: WorkerSettings, files: ReadFiles, started_s: float
) -> DevTargets | None:
    """Keep or recompute the state for this code. Return None if the follower runs the worker."""
    digests = StepDigests(app.topology())  # Asking a source or a sink may change its fields.
    targets = DevTargets(app, admin, link.record_dir, partial(_ask, link))
    recompute = Recompute(
        admin,
        app.topology(),
        record_dir=link.record_dir,
        state_dir=Path(own.state_dir or ""),
        earlier_ids=targets.earlier.ids,
        digests=digests,
        code_files=files.changed,
    )
    question = _Question(link, recompute)
    edit = recompute.edit
    is_rebuilt = link.role == "switch" and edit.change.can_start
    decision = Decision("restart") if is_rebuilt else question.decide()
    for connector in edit.edited_connectors:
        if connector.kind == "source":
            link.request("say", f"warning: {kept_records(connector)}")
    may_try = link.role == "save" and edit.code_reason and not repeated_calls(app.topology())
    trial = None
    if decision.action == "recompute" or (may_try and decision.plan is not None):
        if decision.plan is not None and decision.plan.risks:  # The question takes no time.
            started_s = time.monotonic()
        trial = _try(link, app, admin, decision)
    link.request("stop")
    decision = question.decide_again(decision)
    question.confirm_replacing(decision)
    if decision.action == "recompute":
        targets.note_incomplete_tables()
    recompute.apply(decision)
    files.remember_as_current(ignored=decision.ignored_files)
    if decision.warning:
        link.request("say", f"warning: {decision.warning}")
    if trial is None:
        link.request("run")
        return targets
    if decision.action == "recompute":
        link.request("start", "the state is deleted, and the app computes it again")
        _report(link, app, admin, decision, trial, started_s)
    else:
        link.request("start")
    return None


def _warm_up(app: Any, admin: Admin) -> None:
    """While the trial runs, load the worker's modules and the drivers of its sinks."""
    import_module("flowlog.running.workers")
    for sink in sinks_of(app.topology()):
        with suppress(FlowlogError):
            describe_target(admin, sink, ())


class _Question:
    """The prompt that asks the user of `flowlog dev` to agree to a recompute that has risks.

    It is asked at the terminal.
    """

    def __init__(self, link: DevLink, recompute: Recompute) -> None:
        self._link = link
        self._recompute = recompute
        self._answer = ""

    def decide(self) -> Decision:
        is_save = self._link.role == "save"
        return self._explained(self._recompute.decide(self._agrees, is_save=is_save))

    def decide_again(self, decision: Decision) -> Decision:
        again = self._recompute.decide_again(decision, self._agrees)
        return again if again.action == decision.action else self._explained(again)

    def confirm_replacing(self, decision: Decision) -> None:
        """Ask again if an unfinished recompute has gained risks since the user agreed.

        Raises FlowlogError if an earlier recompute cannot be finished.
        """
        risks = self._recompute.added_since_consent(decision)
        reason = "the last recompute has not ended"
        if risks and not self._agrees(reason, risks):
            hint = "move them to another table; or start it again at a terminal, and agree"
            message = f"{reason}, and finishing it would {'; '.join(risks)}"
            raise FlowlogError(message, code="CONFIRMATION_NEEDED", hint=hint)

    def _agrees(self, reason: str, risks: Collection[str]) -> bool:
        lines = [f"{reason}. Recomputing would:", *(f"  - {risk}" for risk in risks)]
        self._answer = self._link.request("ask", "\n".join([*lines, "Recompute? [y/N]"]))
        return self._answer == "yes"

    def _explained(self, decision: Decision) -> Decision:
        """Tell the user why the state is kept, if it is, and return the decision.

        Raises FlowlogError if the code cannot run on the state that is kept.
        """
        if decision.action != "keep":
            return decision
        line = f"kept the state, although {decision.reason}"
        if decision.plan is not None and (self._answer == "nobody" or decision.is_optional):
            nobody = "there is no terminal to ask at, and " if self._answer == "nobody" else ""
            line += f": {nobody}recomputing would {'; '.join(decision.plan.risks)}"
        self._link.request("say", line)
        for finding in self._recompute.edit.change.findings:
            if finding.code:
                hint = "undo the edit; or save it again at a terminal, and agree to the recompute"
                raise FlowlogError(finding.message, code=finding.code, hint=hint)
        return decision


def _report(
    link: DevLink, app: Any, admin: Admin, decision: Decision, trial: Trial, started_s: float
) -> None:
    """Wait until the follower has recomputed the state, and say so."""
    plan = decision.plan
    rereads = decision.rereads or {}
    assert plan is not None, "a recompute has a plan"
    _watch(
        link,
        app,
        admin,
        trial.record_count,
        {topic: reread.row_count for topic, reread in rereads.items()},
    )
    duration_s = time.monotonic() - started_s
    line = summary(app.topology(), decision.reason, plan, trial.record_count, duration_s)
    if trial.failed_count:
        line += f"; {plural(trial.failed_count, 'record')} failed"
    link.request("done", line)
    for note in plan.notes:
        link.request("say", f"warning: {note}")


def _try(link: DevLink, app: Any, admin: Admin, decision: Decision) -> Trial:
    """Try the new code on the input.

    Raises FlowlogError if the code fails. Afterwards, only the follower may run the worker.
    """
    assert decision.plan is not None, "the plan names the input"
    link.request("trial")
    from flowlog.running.trial import Trial

    rows = {name: reread.rows for name, reread in (decision.rereads or {}).items()}
    kept = decision.plan.kept
    new_trial = partial(Trial, app, admin, decision.plan.inputs, rows, kept.steps if kept else ())
    trial = new_trial()
    try:
        with progress("trying the new code", lambda: trial.record_count, None), DEBUGGER.skipping():
            trial.run()
    except FlowlogError as error:
        if DEBUGGER.has_skipped:  # No worker will run this code, and stop there.
            link.request("say", "the new code fails; trying it again with its breakpoints")
            with suppress(FlowlogError):
                new_trial().run()
        error.hint = ". ".join(filter(None, (error.hint, _AFTER_FAILURE)))
        raise
    return trial


def summary(
    topology: Topology, reason: str, plan: RecomputePlan, record_count: int, duration_s: float
) -> str:
    """The line that says what a recompute has done."""
    names = ViewNames(topology).shown(node.name for _, node in topology.tables())
    tables = listed(names or [topology.app])
    line = (
        f"{reason}: recomputed {tables} from {plural(record_count, 'record')} in {duration_s:.1f} s"
    )
    outputs = [
        *(f"topic {topic}" for topic in plan.outputs),
        *(sink.info.description for sink in plan.cleared),
    ]
    return f"{line}, and rewrote {listed(list(dict.fromkeys(outputs)))}" if outputs else line


def _watch(link: DevLink, app: Any, admin: Admin, total: int, reread: dict[str, int]) -> None:
    """Return when the worker has caught up. If it fails, `flowlog dev` ends this process."""
    topology = app.topology()
    done = 0
    inputs = set(topology.source_topics()) - topology.own_topics()
    # A sink that gathers rows for a minute must not hold up the line.
    has_quick_sinks = all(
        connector.kind == "source" or connector.info.batch_s <= 1
        for connector in topology.connectors
    )

    def wait_for_worker() -> None:
        for topic, count in reread.items():
            while sum(admin.end_offsets(admin.partitions([topic])).values()) < count:
                time.sleep(POLL_S / 4)
        with app.connect(admin.settings.bootstrap, settings=admin.settings.properties) as client:
            client.caught_up(timeout="7d", sinks=has_quick_sinks)
        events = ConnectorLog(admin, topology.app)
        while events.read().is_recomputing:
            time.sleep(POLL_S / 4)

    waiting = in_background(wait_for_worker, "flowlog-recompute")
    report_s = time.monotonic()
    if DEBUGGER.has_skipped:  # The worker will stop there, and progress would overwrite its prompt.
        waiting.result()
        return
    with progress("recomputing", lambda: done, total):
        while not wait([waiting], POLL_S).done:
            with suppress(FlowlogError):  # The group may not exist yet.
                offsets = (
                    commit.offset
                    for commit in admin.commits(topology.app)
                    if commit.topic in inputs
                )
                done = min(total, sum(max(0, offset) for offset in offsets))
            if not sys.stderr.isatty() and time.monotonic() >= report_s + REPORT_S:
                link.request("say", f"recomputing: {done:,} of {plural(total, 'record')}")
                report_s = time.monotonic()
    waiting.result()
