"""`flowlog doctor`: checks for data that an app lacks, or will soon lack, although no worker has stopped.

It reports losses that workers have noticed, records that steps have left out, and dead letters
that are still open.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from flowlog.cli.common.text import plural, short_duration
from flowlog.client.configs import retention_ms
from flowlog.streams.activity.summary import AppActivity
from flowlog.streams.control.resources.letters import AppLetters
from flowlog.streams.losses import MEANINGS
from flowlog.streams.ports import Admin
from flowlog.streams.topology.topology import Topology

from .findings import Finding, listed

LETTER_OFFSETS: Final = 10_000
"""How many of the oldest offsets are searched in each partition of a dead-letter topic."""
_LEFT_OUT: Final = {
    "late": "late",
    "set_aside": "too far ahead",
    "unmatched": "without a match",
    "dropped": "dropped",
}


def check_losses(activity: AppActivity) -> Iterator[Finding]:
    """One finding for each kind of loss that a worker has noticed since its start."""
    for worker in activity.workers:
        if worker.report:
            for kind in worker.report.losses:
                hint = f"the log of the worker at {worker.place} has the details"
                yield Finding("losses", "warning", MEANINGS.get(kind, kind), hint)


def check_left_out(activity: AppActivity) -> Iterator[Finding]:
    """Count the records that steps have left out, without a warning.

    `check_losses` warns of late records that no `late=` topic keeps.
    """
    counts = [
        f"{count:,} {text} in {step.name}"
        for outcome, text in _LEFT_OUT.items()
        for step in activity.steps
        if (count := step.outcomes.get(outcome))
    ]
    if counts:
        yield Finding("left-out", "ok", f"records that steps have left out: {listed(counts)}")
    for step in activity.steps:
        if count := step.outcomes.get("newer_rows"):
            message = f"{step.name} has joined {plural(count, 'record')} with a newer row"
            hint = "that is right if rows do not change. history= joins the row as it was"
            yield Finding("newer-rows", "ok", message, hint)


def check_letters(admin: Admin, app: str, topology: Topology | None) -> Iterator[Finding]:
    """One finding for each topic with open dead letters; a warning once half of its retention has passed."""
    store = AppLetters(admin, app, topology)
    now_ms = admin.clock.now_ms()
    letters = store.read(offsets_max=LETTER_OFFSETS) if store.topics else []
    records = [letter.record for letter in letters if not letter.is_settled]
    for topic in sorted({record.topic for record in records}):
        kept_ms = retention_ms(admin.topic_settings(topic))
        ages = [now_ms - record.timestamp_ms for record in records if record.topic == topic]
        command = f"flowlog dlq list {store.app} --topic {topic}"
        if kept_ms is not None and (old := [age_ms for age_ms in ages if age_ms > kept_ms / 2]):
            left_s = (kept_ms - max(old)) / 1000
            when = f"in {short_duration(left_s)}" if left_s > 0 else "at any moment"
            yield Finding(
                "dead-letters",
                "warning",
                f"{plural(len(old), 'open dead letter')} in {topic} will expire, the first {when}",
                "replay or drop them, or raise the topic's retention.ms",
                command,
            )
        else:
            message = f"{topic} has open dead letters, whose records the results lack"
            yield Finding("dead-letters", "note", message, "replay or drop them", command)
