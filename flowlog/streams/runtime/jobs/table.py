"""The jobs of a worker, their priorities and their conflicts."""

from __future__ import annotations

from typing import Final

from .backfill import BackfillJob
from .backlog import BacklogJob
from .clock import ClockJob
from .due_results import DueResultsJob
from .ending import EndJob
from .erasure import ErasureJob
from .failure_reports import ReportJob
from .history import HistoryJob
from .index import IndexJob
from .layouts import LayoutJob
from .migration import MigrationJob
from .replay import ReplayJob
from .resync import ResyncJob
from .scheduler import JobTable

JOBS: Final[JobTable] = {
    LayoutJob: (),
    DueResultsJob: (LayoutJob,),
    MigrationJob: (LayoutJob, DueResultsJob),
    ErasureJob: (LayoutJob, DueResultsJob, MigrationJob),
    BackfillJob: (LayoutJob, DueResultsJob, MigrationJob, ErasureJob),
    HistoryJob: (LayoutJob, DueResultsJob, MigrationJob, ErasureJob, BackfillJob),
    ReplayJob: (LayoutJob, DueResultsJob, MigrationJob, ErasureJob, BackfillJob),
    ResyncJob: (LayoutJob, DueResultsJob, MigrationJob, ErasureJob),
    IndexJob: (),
    ClockJob: (LayoutJob, DueResultsJob, MigrationJob, ErasureJob, BackfillJob),
    ReportJob: (LayoutJob, DueResultsJob, MigrationJob, ErasureJob, BackfillJob),
    BacklogJob: (LayoutJob, DueResultsJob, MigrationJob, ErasureJob, BackfillJob),
    EndJob: (LayoutJob, DueResultsJob, MigrationJob, ErasureJob, BackfillJob),
}
"""A change of layouts, due results, a migration and an erasure go through stored rows once, so no other job may
change or emit rows meanwhile.
A backfill gives new tables the records in their order, so no letter may get between them, and no window
may close before the backfill has ended."""
