"""The jobs of a worker, their priorities and their conflicts."""

from __future__ import annotations

from typing import Final

from .backfill import BackfillJob
from .erasure import ErasureJob
from .history import HistoryJob
from .index import IndexJob
from .migration import MigrationJob
from .replay import ReplayJob
from .resync import ResyncJob
from .scheduler import JobTable

JOBS: Final[JobTable] = {
    MigrationJob: (),
    ErasureJob: (MigrationJob,),
    BackfillJob: (MigrationJob, ErasureJob),
    HistoryJob: (MigrationJob, ErasureJob, BackfillJob),
    ReplayJob: (MigrationJob, ErasureJob, BackfillJob),
    ResyncJob: (MigrationJob, ErasureJob),
    IndexJob: (),
}
"""A migration and an erasure read each stored row once, so no other job may change or emit rows meanwhile.
A backfill gives new tables the records in their order, so no letter may get between them, and no window
may close before the backfill has ended."""
