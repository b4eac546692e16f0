"""Monitoring: adds up the reports of an app's workers, and computes rates from two samples. No I/O."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Final, Literal

from msgspec import Struct, structs

from flowlog.web.port_keys import without_fingerprint

from .connector_status import ConnectorStatus
from .report import CallsReport, ErrorReport, Graph, StepReport, WorkerReport

ERRORS_SHOWN: Final = 50
NOTABLE_SHARE: Final = 0.02
"""A step with less of the time is never called the busiest."""
ALWAYS_BUSY: Final = 0.9
_STATES: Final = "standby", "finished", "running", "retrying", "failed"
"""Of a connector's states on several workers, the last of these is shown."""

WorkerStatus = Literal["ok", "no_http", "unreachable", "unknown"]


class WorkerActivity(Struct, frozen=True):
    """The status and report of one worker, a member of the app's group.

    status: "ok" if it has a `report`. Otherwise `problem` says why not: it runs without an HTTP port,
        does not answer, or has committed nothing, so that its address is "unknown".
    busy_share: the part of the time in which its task thread was not polling; None without rates.
    """

    member_id: str
    host: str
    address: str
    status: WorkerStatus
    problem: str = ""
    report: WorkerReport | None = None
    busy_share: float | None = None

    @property
    def place(self) -> str:
        """Its address as people read it, or its host if it has none."""
        return without_fingerprint(self.address) or self.host


class StepActivity(Struct, frozen=True):
    """One step's counts and rates, over all workers that answered. See `StepReport`.

    rates: by outcome, in records per second; empty without an earlier reading.
    busy_share: from 0 to 1, on the worker where it is highest; None without an earlier reading.
    running_calls: the mean number of its async calls that ran at once.
    record_s: the time for one record; None if it got none.
    """

    name: str
    outcomes: dict[str, int]
    busy_s: float
    rates: dict[str, float] = {}
    busy_share: float | None = None
    running_calls: float = 0.0
    record_s: float | None = None


class ConnectorActivity(ConnectorStatus, kw_only=True):
    """One connector's status, added up over all workers that answered.

    `rate`: records per second, or None.
    """

    rate: float | None = None


class AppActivity(Struct, frozen=True):
    """The monitoring summary of one app. Its tasks, commits and rebalances are in the workers' reports.

    graph: empty if no worker answered.
    topic_rates: records per second read of each topic; empty without an earlier reading.
    busiest_step: the name of the step with the highest `busy_share`; None if all are idle.
    errors: the last ones of all workers, and the last one of each step; newest first.
    """

    app: str
    workers: tuple[WorkerActivity, ...] = ()
    graph: Graph = Graph()
    steps: tuple[StepActivity, ...] = ()
    topic_rates: dict[str, float] = {}
    busiest_step: str | None = None
    errors: tuple[ErrorReport, ...] = ()
    connectors: tuple[ConnectorActivity, ...] = ()
    calls: tuple[CallsReport, ...] = ()


Span = tuple[WorkerReport, WorkerReport]
"""An earlier and a later report of one worker."""


def summarize(
    app: str, workers: Sequence[WorkerActivity], before: AppActivity | None = None
) -> AppActivity:
    """Add up the workers. Rates cover the time since `before`, for the workers that are in both."""
    reports = _reports(workers)
    earlier = {report.run_id: report for report in _reports(before.workers if before else ())}
    spans = {
        report.run_id: (earlier[report.run_id], report)
        for report in reports
        if report.run_id in earlier and report.uptime_s > earlier[report.run_id].uptime_s
    }
    names = dict.fromkeys(step.name for report in reports for step in report.steps)
    steps = tuple(_step(name, reports, list(spans.values())) for name in names)
    topic_rates: dict[str, float] = {}
    for span in spans.values():
        _add_rates(topic_rates, span[0].topics, span[1].topics, _length_s(span))
    busiest = max(steps, key=_load, default=None)
    return AppActivity(
        app,
        tuple(_with_share(worker, spans) for worker in workers),
        min(reports, key=lambda report: report.uptime_s).graph if reports else Graph(),
        steps,
        topic_rates,
        busiest.name if busiest and (busiest.busy_share or 0.0) >= NOTABLE_SHARE else None,
        _last_errors(reports),
        tuple(
            _connector(name, reports, list(spans.values()))
            for name in dict.fromkeys(
                status.name for report in reports for status in report.connectors
            )
        ),
        calls_by_step(calls for report in reports for calls in report.calls),
    )


def calls_by_step(parts: Iterable[CallsReport]) -> tuple[CallsReport, ...]:
    """One report for each step, with all its waiting records, and the longest of each time."""
    totals: dict[str, CallsReport] = {}
    for part in parts:
        total = totals.get(part.step, CallsReport(part.step))
        ages_s = [age_s for age_s in (total.oldest_call_s, part.oldest_call_s) if age_s is not None]
        totals[part.step] = structs.replace(
            part if part.pause_s > total.pause_s else total,
            waiting=total.waiting + part.waiting,
            waited_s=max(total.waited_s, part.waited_s),
            oldest_call_s=max(ages_s, default=None),
        )
    return tuple(totals[step] for step in sorted(totals))


def _last_errors(reports: Sequence[WorkerReport]) -> tuple[ErrorReport, ...]:
    errors = sorted(
        (error for report in reports for error in report.errors), key=lambda error: -error.at_ms
    )
    shown = errors[:ERRORS_SHOWN]
    for error in errors[ERRORS_SHOWN:]:
        if all(other.step != error.step for other in shown):
            shown.append(error)
    return tuple(shown)


def _connector(
    name: str, reports: Sequence[WorkerReport], spans: Sequence[Span]
) -> ConnectorActivity:
    statuses = [status for report in reports for status in report.connectors if status.name == name]
    fields = structs.asdict(max(statuses, key=lambda status: _STATES.index(status.state)))
    for count in "records", "skipped", "dead_letters", "retries":
        fields[count] = sum(getattr(status, count) for status in statuses)
    fields["failing_s"] = max(status.failing_s for status in statuses)
    fields["stalled_s"] = max(status.stalled_s for status in statuses)
    rates = [
        (new.records - old.records) / _length_s(span)
        for span in spans
        for old, new in zip(span[0].connectors, span[1].connectors, strict=True)
        if new.name == name
    ]
    return ConnectorActivity(**fields, rate=sum(rates) if rates else None)


def _load(step: StepActivity) -> tuple[float, float, float]:
    """The key by which the busiest step is chosen.

    Several async steps may be busy nearly all the time. Then the most calls decide.
    """
    share = step.busy_share or 0.0
    return min(share, ALWAYS_BUSY), step.running_calls, share


def _reports(workers: Iterable[WorkerActivity]) -> list[WorkerReport]:
    return [worker.report for worker in workers if worker.report is not None]


def _step(name: str, reports: Sequence[WorkerReport], spans: Sequence[Span]) -> StepActivity:
    totals = [_step_in(report, name) for report in reports]
    outcomes: Counter[str] = Counter()
    for step in totals:
        outcomes.update(step.outcomes)
    rates: dict[str, float] = {}
    shares = []
    running_calls = 0.0
    committed_share = 0.0
    for span in spans:
        old = _step_in(span[0], name)
        new = _step_in(span[1], name)
        length_s = _length_s(span)
        _add_rates(rates, old.outcomes, new.outcomes, length_s)
        shares.append((new.busy_s - old.busy_s) / length_s)
        running_calls += (new.call_s - old.call_s) / length_s
        committed_share += (new.committed_s - old.committed_s) / length_s
    rate = rates.get("processed")
    return StepActivity(
        name,
        dict(outcomes),
        sum(step.busy_s for step in totals),
        rates,
        min(1.0, max(shares)) if shares else None,
        running_calls,
        committed_share / rate if rate else None,
    )


def _step_in(report: WorkerReport, name: str) -> StepReport:
    return next((step for step in report.steps if step.name == name), StepReport(name, {}))


def _length_s(span: Span) -> float:
    return span[1].uptime_s - span[0].uptime_s


def _add_rates(
    rates: dict[str, float], old: dict[str, int], new: dict[str, int], length_s: float
) -> None:
    for name, count in new.items():
        rates[name] = rates.get(name, 0.0) + (count - old.get(name, 0)) / length_s


def _with_share(worker: WorkerActivity, spans: dict[str, Span]) -> WorkerActivity:
    if worker.report is None or (span := spans.get(worker.report.run_id)) is None:
        return worker
    old_s, new_s = (
        sum(report.thread_s.values()) - report.thread_s.get("polling", 0.0) for report in span
    )
    return structs.replace(worker, busy_share=min(1.0, max(0.0, new_s - old_s) / _length_s(span)))
