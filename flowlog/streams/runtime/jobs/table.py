"""The jobs of a worker, their priorities and their conflicts."""

from __future__ import annotations

from typing import Final

from .backfill import BackfillJob
from .due_results import DueResultsJob
from .erasure import ErasureJob
from .history import HistoryJob
from .index import IndexJob
from .layouts import LayoutJob
from .migration import MigrationJob
from .replay import ReplayJob
from .resync import ResyncJob
from .scheduler import JobTable

JOBS: Final[JobTable] = {
    DueResultsJob: (),
    MigrationJob: (DueResultsJob,),
    ErasureJob: (DueResultsJob, MigrationJob),
    BackfillJob: (DueResultsJob, MigrationJob, ErasureJob),
    HistoryJob: (DueResultsJob, MigrationJob, ErasureJob, BackfillJob),
    ReplayJob: (DueResultsJob, MigrationJob, ErasureJob, BackfillJob),
    ResyncJob: (DueResultsJob, MigrationJob, ErasureJob),
    IndexJob: (),
    LayoutJob: (),
}
"""Due results, a migration and an erasure go through stored rows once, so no other job may change or emit rows meanwhile.
A backfill gives new tables the records in their order, so no letter may get between them, and no window
may close before the backfill has ended."""
