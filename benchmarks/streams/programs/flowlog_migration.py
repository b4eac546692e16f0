"""The job `restore` before and after a migration; see the package's docstring for the arguments.

It reports `restored` and `migrated`, each with wall and CPU seconds.
"""

from __future__ import annotations

import logging
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass
from unittest.mock import patch

import flowlog as fl
from benchmarks.streams.programs.model import Bid
from flowlog.streams.runtime.jobs.migration import ScanHold
from flowlog.streams.runtime.restoring.restorer import RestoreJob, Restorer

_began: dict[str, tuple[float, float]] = {}


@dataclass
class VisitsV1:
    n: int = 0


@dataclass
class Visits:
    count: int = 0


def build(job: str, source: str, target: str, name: str) -> fl.App:
    app = fl.App(name)
    bids = app.topic(source, value=Bid, ts="date_time")
    if job == "restore":

        @app.table(bids, name="visits")
        def before(state: VisitsV1, bid: Bid) -> VisitsV1:
            return VisitsV1(state.n + 1)

        return app

    @app.table(bids)
    def visits(state: Visits, bid: Bid) -> Visits:
        return Visits(state.count + 1)

    @visits.migrate
    def _(old: VisitsV1) -> Visits:
        if "migrated" not in _began:
            _begin("migrated")
        return Visits(old.n)

    @app.stream(visits, to=target)
    def counts(state: Visits) -> int:
        return state.count

    if job == "migrate-and-write":
        visits.to(f"{name}-rows")
    return app


def _begin(word: str) -> None:
    _began.setdefault(word, (time.monotonic(), time.process_time()))


def _report(word: str) -> None:
    wall_s, cpu_s = _began[word]
    print(word, time.monotonic() - wall_s, time.process_time() - cpu_s, flush=True)


def _time_the_worker() -> None:
    submit, finish, written = Restorer.submit, Restorer._finish, ScanHold.written

    def on_submit(restorer: Restorer, jobs: Sequence[RestoreJob]) -> None:
        _begin("restored")
        submit(restorer, jobs)

    def on_finish(restorer: Restorer, job: RestoreJob) -> None:
        _report("restored")
        finish(restorer, job)

    def on_written(scans: ScanHold) -> None:
        if scans.holds_input and not scans.pending:
            _report("migrated")
        written(scans)

    patch.multiple(Restorer, submit=on_submit, _finish=on_finish).start()
    patch.object(ScanHold, "written", on_written).start()


if __name__ == "__main__":
    logging.basicConfig(level=logging.WARNING)
    job, bootstrap, source, target, name, folder = sys.argv[1:]
    _time_the_worker()
    build(job, source, target, name).run(bootstrap, state_dir=folder, http=None)
