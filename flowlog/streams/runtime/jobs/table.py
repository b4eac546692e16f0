"""Lists a worker's kinds of long-running work (see `job`), with their priorities and conflicts."""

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
from .migration import MigrationJob
from .open_calls import OpenCallsJob
from .outboxes import OutboxJob
from .panes import PaneJob
from .replay import ReplayJob
from .resync import ResyncJob
from .scheduler import JobTable
from .transactions import TransactionJob
from .unknown_loads import UnknownLoadsJob

_FIRST: Final = OpenCallsJob, PaneJob, DueResultsJob

JOBS: Final[JobTable] = {
    OpenCallsJob: (),
    PaneJob: (OpenCallsJob,),
    DueResultsJob: (OpenCallsJob, PaneJob),
    MigrationJob: _FIRST,
    ErasureJob: (*_FIRST, MigrationJob),
    BackfillJob: (*_FIRST, MigrationJob, ErasureJob),
    HistoryJob: (*_FIRST, MigrationJob, ErasureJob, BackfillJob),
    ReplayJob: (*_FIRST, MigrationJob, ErasureJob, BackfillJob),
    ResyncJob: (*_FIRST, MigrationJob, ErasureJob),
    IndexJob: (),
    OutboxJob: (),
    UnknownLoadsJob: (*_FIRST, MigrationJob, ErasureJob),
    TransactionJob: (*_FIRST, MigrationJob, ErasureJob),
    ClockJob: (*_FIRST, MigrationJob, ErasureJob, BackfillJob),
    ReportJob: (*_FIRST, MigrationJob, ErasureJob, BackfillJob),
    BacklogJob: (*_FIRST, MigrationJob, ErasureJob, BackfillJob),
    EndJob: (*_FIRST, MigrationJob, ErasureJob, BackfillJob),
}
"""No step may run before it has its waiting records.
A change of layouts, due results, a migration and an erasure go through stored rows once, so no other job may
change or emit rows meanwhile.
A backfill gives new tables the records in their order, so no letter may get between them, and no window
may close before the backfill has ended."""
