"""Clicks gathered into visits: a visit ends when its user has not clicked for half an hour.

flowlog dev examples/visits.py
echo '{"user": "ada", "page": "/", "at": "2026-01-05T12:00:00Z"}' | flowlog produce clicks
flowlog consume visits --from start        # a minute later, if no more clicks arrive
"""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime

import flowlog as fl


@dataclass
class Click:
    user: str
    page: str
    at: datetime


@dataclass
class Visit:
    pages: list[str] = field(default_factory=list[str])


app = fl.App("visits")
clicks = app.topic("clicks", value=Click, ts="at")


@app.table(
    clicks,
    by="user",
    window=fl.session("30m", grace="1m"),
    emit="close",
    idle_close="1m",
)
def visit(so_far: Visit, click: Click) -> Visit:
    so_far.pages.append(click.page)
    return so_far


@visit.merge
def one_visit(earlier: Visit, later: Visit) -> Visit:
    """A late click may show that two visits were one."""
    return Visit(earlier.pages + later.pages)


visits = app.topic("visits", key=fl.Windowed[str], value=Visit)
visit.to(visits)
