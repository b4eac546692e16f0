"""Web console API. The first page: whether all is well, and if not, where to look."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final, Literal, NamedTuple

from flowlog.base.text_values import plural
from flowlog.client.admin.cluster_admin import Problem
from flowlog.streams.activity.report import STUCK
from flowlog.streams.activity.summary import AppActivity
from flowlog.streams.losses import MEANINGS

from ..catalog import is_internal
from ..context import Context
from ..sample import UNREADABLE_WHY, GroupSample, Sample
from .apps import THREADS, UnknownActivity, app_row, read_all
from .brokers import state_of
from .groups import group_row

ROWS: Final = 5
APPS_MAX: Final = 50
"""Of so many apps the workers are asked."""
BEHIND_S: Final = 60
RECENT_MS: Final = 600_000
_OF_PARTITIONS: Final = {"offline": "no leader", "under-replicated": "a replica out of sync"}

Severity = Literal["error", "warning"]


class Finding(NamedTuple):
    """A problem that the console's first page lists.

    `page` and `name` say where the console shows more.
    """

    severity: Severity
    text: str
    detail: str
    page: str
    name: str = ""


def home(context: Context) -> dict[str, Any]:
    sample = context.sampler.latest()
    apps = {} if sample.groups_error else context.activities.apps(sample)
    asked = list(apps.values())[:APPS_MAX]
    activities = read_all(context, asked)
    findings = [*_of_cluster(sample.problems), *_of_groups(sample, apps)]
    findings += [found for activity in activities for found in _of_workers(activity, sample.at_ms)]
    findings += _of_stale_tables(
        context, [app.summary.group_id for app in asked if not app.inactive]
    )
    if late_s := context.sampler.late_s():
        detail = f"No answer for {late_s:.0f} s. What you see is from before."
        findings.append(Finding("error", "The cluster is slow to respond", detail, "brokers"))
    findings.sort(key=lambda finding: finding.severity != "error")
    active = (sampled for sampled in sample.groups.values() if not sampled.inactive)
    behind = [sampled for sampled in active if sampled.lag().lag or sampled.lag().deleted_unread]
    behind.sort(
        key=lambda sampled: (sampled.lag().lag_seconds or 0.0, sampled.lag().lag or 0), reverse=True
    )
    busy = [topic for topic, rate in sample.rates.items() if rate and not is_internal(topic)]
    busy.sort(key=lambda topic: -sample.rates[topic])
    return {
        "health": findings[0].severity if findings else "ok",
        "verdict": _verdict(sample, findings),
        "problems": [finding._asdict() for finding in findings[:50]],
        "broker_count": sum(state_of(sample, broker) == "up" for broker in sample.state.brokers),
        "topic_count": sum(not is_internal(name) for name in sample.catalog.topics),
        "partition_count": len(sample.state.partitions),
        "group_count": None if sample.groups_error else len(sample.groups),
        "apps": [app_row(context, *pair) for pair in zip(asked, activities, strict=True)][:ROWS],
        "is_measuring": not sample.rates and bool(sample.ends),
        "knows_rates": bool(sample.ends) or not sample.state.partitions,
        "knows_lags": not sample.groups_error
        and all(sampled.lag().lag is not None for sampled in sample.groups.values()),
        "lags": [group_row(context, group) for group in behind[:ROWS]],
        "topics": [
            {"name": t, **sample.rate_of(t), "trend": context.sampler.trend(("written", t))}
            for t in busy[:ROWS]
        ],
        "history": context.sampler.chart(
            written=("written", ""),
            read=("all_read", ""),
            written_is_bound=("written_is_bound", ""),
            read_is_bound=("read_is_bound", ""),
        ),
    }


def _verdict(sample: Sample, findings: Sequence[Finding]) -> str:
    if findings and findings[0].severity == "warning":
        return f"Every partition is available, but there {_are(len(findings), 'warning')}."
    if len(findings) > 1:
        return f"{findings[0].text}, and there {_are(len(findings) - 1, 'more problem')}."
    if findings:
        return f"{findings[0].text}."
    count = len(sample.state.brokers)
    brokers = "the broker is" if count == 1 else f"all {count} brokers are"
    return f"All is well: {brokers} up, and every partition is in sync."


def _are(count: int, noun: str) -> str:
    return f"{'is' if count == 1 else 'are'} {plural(count, noun)}"


def _of_cluster(problems: Sequence[Problem]) -> Iterator[Finding]:
    """The partitions with one kind of problem make one finding."""
    partitions: defaultdict[str, list[Problem]] = defaultdict(list)
    for problem in problems:
        if problem.problem in _OF_PARTITIONS:
            partitions[problem.problem].append(problem)
        elif problem.problem == "no-controller":
            yield Finding("error", "The cluster has no controller", problem.detail, "brokers")
        elif problem.problem == "unreadable":
            yield Finding(
                "error", f"The {problem.subject} cannot be read", problem.detail, "brokers"
            )
        elif problem.problem == "unreachable":
            text = f"{problem.subject.capitalize()} cannot be reached"
            yield Finding("error", text, problem.detail, "brokers")
        elif problem.problem == "remote-storage":
            yield Finding(
                "error", f"Remote storage fails for {problem.subject}", problem.detail, "brokers"
            )
        elif problem.problem in ("set-aside", "remote-set-aside"):
            text = f"Records of {problem.subject} are set aside"
            yield Finding("error", text, problem.detail, "brokers")
        elif problem.problem == "broker-away":
            yield Finding(
                "error", f"{problem.subject.capitalize()} is down", problem.detail, "brokers"
            )
        else:
            text = f"{problem.subject.capitalize()} is missing from the quorum"
            yield Finding("warning", text, problem.detail, "brokers")
    for kind, (first, *more) in partitions.items():
        subject = f"{len(more) + 1:,} partitions have" if more else "1 partition has"
        yield Finding(
            "error" if kind == "offline" else "warning",
            f"{subject} {_OF_PARTITIONS[kind]}",
            f"{first.subject}: {first.detail}",
            "brokers",
        )


def _of_groups(sample: Sample, apps: Mapping[str, GroupSample]) -> Iterator[Finding]:
    """A plain group without members is no problem: many are left over, or run now and then."""
    if not sample.groups_error and (unreadable := sample.unreadable_groups):
        text = f"The offsets of {plural(len(unreadable), 'group')} cannot be read"
        yield Finding("warning", text, f"{unreadable[0]}: {UNREADABLE_WHY}", "groups")
    for name, group in sample.groups.items():
        records, seconds, _, deleted = group.lag()
        if version := group.inactive:
            if deleted and version.state in ("held", "kept"):
                text = f"The {version.state} version {name} has missed {plural(deleted, 'record')}"
                detail = "A switch to this version may need --accept-missing-input."
                yield Finding("warning", text, detail, "apps", name)
            continue
        noun, page = ("The app", "apps") if name in apps else ("The group", "groups")
        waiting = f"There {_are(records or 0, 'unread record')}."
        if records is None:
            waiting = "Its lag is not known."
        if deleted:
            text = f"{noun} {name} has missed {plural(deleted, 'record')}"
            topics = sorted({part.topic for part, unread in group.lags.items() if unread.deleted})
            detail = f"They were deleted before it read them. Check the retention of {', '.join(topics)}."
            severity: Severity = "error" if name in apps or group.has_members else "warning"
            yield Finding(severity, text, detail, page, name)
        if in_calls := group.waiting_count():
            waiting += f" There {_are(in_calls, 'record')} waiting for calls."
        if name in apps and not group.has_members:
            detail = f"It has no worker. {waiting}"
            yield Finding("warning", f"{noun} {name} is stopped", detail, page, name)
        elif group.has_members and seconds is not None and seconds >= BEHIND_S:
            text = f"{noun} {name} is {seconds / 60:,.0f} min behind"
            yield Finding("warning", text, waiting, page, name)


def _of_stale_tables(context: Context, apps: Sequence[str]) -> Iterator[Finding]:
    with ThreadPoolExecutor(THREADS, "flowlog-console") as pool:
        found = list(pool.map(context.activities.stale_tables, apps))
    for app, stale in zip(apps, found, strict=True):
        for table, why in sorted(stale.items()):
            detail = (
                f"{why.reason.capitalize()}. flowlog app plan says how to recompute or accept it."
            )
            yield Finding("warning", f"The table {table} of {app} is stale", detail, "apps", app)


def _of_workers(activity: AppActivity, now_ms: int) -> Iterator[Finding]:
    app = activity.app
    if isinstance(activity, UnknownActivity):
        yield Finding(
            "warning", f"The workers of {app} are not known", activity.problem, "apps", app
        )
    for worker in activity.workers:
        if worker.status == "unreachable":
            text = f"A worker of {app} cannot be reached"
            yield Finding("warning", text, worker.problem, "apps", app)
        elif worker.report and worker.report.unready_reason == STUCK:
            detail = f"A call does not return. The log of {worker.place} has its line."
            yield Finding("error", f"A worker of {app} is stuck", detail, "apps", app)
        for task in worker.report.tasks if worker.report else ():
            if task.wait_reason == "source":
                detail = f"Their task waits for {task.waits_for}."
                yield Finding("warning", f"Views of {app} wait for a source", detail, "apps", app)
    losses = {
        kind: reporter.place
        for reporter in activity.workers
        if reporter.report
        for kind in reporter.report.losses
    }
    for kind, address in losses.items():
        detail = f"Since its start, the worker at {address} has noticed that"
        detail += f" {MEANINGS.get(kind, kind)}. Its log has the details."
        yield Finding("warning", f"The app {app} has lost data", detail, "apps", app)
    for calls in activity.calls:
        step = f"The step {calls.step} of {app}"
        if calls.pause_s:
            yield Finding("warning", f"{step} is paused", calls.pause_reason, "apps", app)
        elif calls.waited_s >= BEHIND_S:
            text = f"{step} is {calls.waited_s / 60:,.0f} min behind"
            detail = f"There {_are(calls.waiting, 'record')} waiting for its calls."
            yield Finding("warning", text, detail, "apps", app)
    for connector in activity.connectors:
        if connector.state in ("retrying", "failed"):
            text = f"The {connector.kind} {connector.name} of {app} is {connector.state}"
            yield Finding("error", text, connector.error, "apps", app)
    for error in activity.errors[:1]:
        if now_ms - error.at_ms < RECENT_MS:
            text = f"The step {error.step} of {app} has failed in the last 10 minutes"
            yield Finding("warning", text, error.error, "errors", app)
