"""The routes that describe a worker: its topology, tasks, metrics and health."""

from __future__ import annotations

from collections.abc import Mapping
from functools import cached_property
from typing import Any, get_args

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from flowlog.client.access.people import NeededRight
from flowlog.streams.activity.rights import (
    app_right,
    report_for,
)
from flowlog.streams.queries.local import position_of
from flowlog.streams.runtime.results.counters import Outcome, TaskCounts
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.runtime.tasks.task_set import describe_job
from flowlog.streams.topology.describe import describe
from flowlog.web.gate import caller_of

from .json_answers import json_answer
from .served_worker import ServedWorker


class StatusRoutes:
    """The handlers of the status routes."""

    def __init__(self, worker: ServedWorker) -> None:
        self._worker = worker

    def app_rule(self, _given: Mapping[str, Any]) -> NeededRight:
        return app_right(self._worker.topology.app)

    def topology(self, _request: Request) -> Response:
        return json_answer(describe(self._worker.topology))

    def tasks(self, _request: Request) -> Response:
        tasks = sorted(self._worker.running().values(), key=lambda task: task.id)
        counts = self._worker.counts()
        rows = [_describe_task(task, counts.get(task.id, TaskCounts())) for task in tasks]
        rows += [
            {**describe_job(job), "state": "restoring"}
            for job in self._worker.state.restoring_jobs()
        ]
        standbys = {
            "partitions": self._worker.standby_count(),
            "lag": self._worker.standby_lag(),
        }
        restored = self._worker.state.restored_count
        return json_answer({"tasks": rows, "restored": restored, "standbys": standbys})

    async def activity(self, request: Request) -> Response:
        caller = caller_of(request.scope)
        return json_answer(
            await caller.in_thread(lambda: report_for(caller.actor, self._worker.report()))
        )

    def metrics(self, request: Request) -> Response:
        response: Response = self._metrics.endpoint(request)
        return response

    @cached_property
    def _metrics(self) -> Route:
        """Made at the first scrape: importing prometheus-client would delay the worker's start."""
        from flowlog.streams.runtime.reporting.lag import LagCollector
        from flowlog.streams.runtime.reporting.metrics import worker_registry
        from flowlog.web.metrics import metrics_route

        registry = worker_registry(self._worker.report)
        registry.register(LagCollector(self._worker.topology.app, self._worker.lags))
        return metrics_route(registry, self.app_rule)

    def health(self, _request: Request) -> Response:
        if self._worker.is_stuck():
            return json_answer({"status": "stuck", "error": "the task thread is stuck"}, 503)
        return json_answer({"status": "ok"})

    def ready(self, _request: Request) -> Response:
        reason = self._worker.unready_reason()
        if reason is None:
            return json_answer({"status": "ready"})
        return json_answer({"status": "not ready", "error": reason}, 503)


def _describe_task(task: Task, counts: TaskCounts) -> dict[str, Any]:
    return {
        "id": str(task.id),
        "state": "running",
        "position": position_of(task),
        "stores": sorted(task.stores),
        "stream_time": task.stream_time_ms,
        **{outcome: counts.total(outcome) for outcome in get_args(Outcome)},
        "steps": dict(counts.steps),
    }
