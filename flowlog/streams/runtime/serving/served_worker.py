"""What other threads may ask of a worker: its queries, its reports and its health."""

from __future__ import annotations

import threading
from collections.abc import Mapping
from dataclasses import replace
from typing import TYPE_CHECKING

from flowlog.client.cluster import Cluster
from flowlog.client.lag.group_offsets import PartitionLag, group_lag, partition_lags
from flowlog.config.sections import HttpSettings
from flowlog.streams.activity.report import WorkerReport
from flowlog.streams.errors import NotHereError
from flowlog.streams.ports import Admin
from flowlog.streams.queries.owners import Owners
from flowlog.streams.queries.remote import RoutedTables
from flowlog.streams.runnable import RunnableApp
from flowlog.streams.runtime.connectors.runner import Connectors
from flowlog.streams.runtime.readiness import is_stuck, unready_reason
from flowlog.streams.runtime.reporting.reporter import Reporter
from flowlog.streams.runtime.restoring.global_tables import GlobalRows
from flowlog.streams.runtime.results.counters import TaskCounts
from flowlog.streams.runtime.session import Session
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.runtime.tasks.task_set import TaskSet
from flowlog.streams.state.store import Store
from flowlog.streams.topology.topology import SubTopology, TaskId, Topology
from flowlog.streams.transports.kafka.login_watch import LoginWatch

if TYPE_CHECKING:
    from flowlog.streams.connection.connection import Connection


class ServedWorker:
    """The base class of a worker, which answers other threads' queries, report requests and health checks.

    `Worker` extends it, and sets its attributes.
    """

    access: HttpSettings
    connectors: Connectors
    owners: Owners
    own_address = ""
    """HOST:PORT or https://HOST:PORT of this worker's HTTP server; "" without one."""
    has_started = False
    has_all_rows: threading.Event
    """Cleared while `flowlog dev` recomputes the tables. Queries from outside wait for it."""
    _app: RunnableApp
    _logins: LoginWatch
    _quick_cluster: Cluster
    _reporter: Reporter
    _session: Session
    """The current one, or between two the last."""
    _tables: RoutedTables | None
    """None after a session has ended, unless the next one follows at once."""

    @property
    def topology(self) -> Topology:
        return self._session.topology

    @property
    def global_rows(self) -> GlobalRows:
        """Raises `NotHereError` while nothing keeps them current."""
        if self._tables is None:
            raise NotHereError(self.unready_reason() or "the worker is stopping")
        return self._session.global_rows

    @property
    def admin(self) -> Admin:
        return self._session.context.admin

    @property
    def state(self) -> TaskSet:
        """The tasks."""
        return self._session.tasks

    def running(self) -> Mapping[TaskId, Task]:
        return self._session.tasks.running

    def counts(self) -> Mapping[TaskId, TaskCounts]:
        """What its tasks have committed since it started; a snapshot that never changes."""
        return self._session.tasks.counters.snapshot() if self.has_started else {}

    def report(self) -> WorkerReport:
        """What it is doing. Time is sampled only in a worker with an HTTP port."""
        return self._reporter.report(self._session, self.connectors.statuses())

    def lags(self) -> tuple[PartitionLag, ...]:
        """The whole app's lag, from its first records that are unread or wait for a call.

        Blocks while it asks the cluster; raises ClientError.
        """
        cluster = self._quick_cluster
        app = self.topology.app
        now_ms = self.now_ms()
        lags = {
            lag.partition: lag for lag in group_lag(cluster, app, now_ms=now_ms, read_timeout_s=1.0)
        }
        positions = self._session.context.quick_admin.positions(app)
        settled = {
            part: position.settled_offset(part.topic, lag.committed_offset or 0)
            for part, lag in lags.items()
            if (position := positions.get((part.topic, part.number))) and position.settled
        }
        if settled:
            for lag in partition_lags(cluster, settled, {}, now_ms=now_ms, read_timeout_s=1.0):
                # A waiting record is stored, so it is no loss if its topic has deleted it.
                lags[lag.partition] = replace(lag, deleted=lags[lag.partition].deleted)
        return tuple(lags.values())

    def member_id(self) -> str:
        """This worker's id in the app's group."""
        return self._session.context.input.member_id()

    def standby_count(self) -> int:
        """The number of standbys that this worker keeps."""
        return len(self._session.standbys.offsets())

    def standby_lag(self) -> int | None:
        """The standbys' total lag in changelog records, markers included; None if it is unknown."""
        return self._session.standbys.lag()

    def partition_count(self, sub_topology: SubTopology) -> int:
        return sub_topology.task_count(self._session.context.topics.counts)

    def known_owner_of(self, task_id: TaskId) -> str | None:
        return self.owners.get(task_id)

    def standby_of(self, table: str, partition: int) -> tuple[Store, int] | None:
        """A local standby of another worker's table; see `Standbys.standby_of`."""
        return self._session.standbys.standby_of(table, partition)

    def topic_id(self, topic: str) -> str:
        """The id of a topic that the app reads; "" where the cluster has none."""
        return self._session.context.topics.ids.get(topic, "")

    def now_ms(self) -> int:
        return self._session.context.clock.now_ms()

    def is_stuck(self) -> bool:
        """Whether the task loop has stalled because a function does not return."""
        return is_stuck(self._session)

    def query_refusal_reason(self) -> str | None:
        """Why external queries are refused; None if they are served."""
        return self._session.context.guard.query_refusal_reason()

    def unready_reason(self) -> str | None:
        """Why the worker is not ready; None if it is."""
        if self._logins.refusal:
            return "the brokers refuse its login"
        return unready_reason(self._session)

    def connect(self) -> Connection:
        """A new connection to the worker's cluster."""
        from flowlog.streams.connection.kafka import KafkaConnection

        return KafkaConnection(self._app, self._session.context.admin.settings)
