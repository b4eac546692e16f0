"""docs/reference/metrics.md, from the collectors and the alert rules."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from flowlog.broker.metrics.catalogue import METRICS, OTHER, SERIES_MAX, Metric
from flowlog.cli.diagnose.monitoring.alerts import ALERTS
from flowlog.client.lag.group_offsets import PartitionLag
from flowlog.client.offsets import Partition
from flowlog.security import expiry_metrics
from flowlog.streams.activity.connector_status import ConnectorStatus
from flowlog.streams.activity.report import Graph, GraphStep, StepReport, TaskReport, WorkerReport
from flowlog.streams.runtime.reporting.lag import LagCollector
from flowlog.streams.runtime.reporting.metrics import worker_registry

from .markdown import code, prose, table


def worker_metrics() -> list[Metric]:
    """What a worker with one step, one topic and one sink reports."""
    report = WorkerReport(
        app="app",
        run_id="",
        graph=Graph(steps=(GraphStep("step:a", "a", "map", 0, concurrency=1),)),
        steps=(StepReport("a", {}),),
        topics={"topic": 0},
        tasks=(TaskReport("0_0", "running", held_by=("topic-0",), behind_s=0.0),),
        thread_s={"steps": 0.0},
        standby_lag=0,
        inactive_versions={"app.v2": "held"},
        connectors=(
            ConnectorStatus(
                name="a",
                kind="sink",
                description="",
                guarantee="",
                topic="",
                group="",
                held_bytes=0,
                unreadable=0,
            ),
        ),
    )
    registry = worker_registry(lambda: report)
    lags = [PartitionLag(Partition("topic", 0), 0, 0, 0, 0.0, "")]
    registry.register(LagCollector("app", lambda: lags))
    return [
        Metric(one.samples[0].name, one.type, tuple(one.samples[0].labels), one.documentation)
        for one in registry.collect()
        if one.name.startswith("flowlog_") and one.name not in expiry_metrics.HELP
    ]


def blocks() -> Iterator[str]:
    yield "# Metrics and alerts"
    yield "[Watch an app](../operating/watch.md) shows how to set them up."
    yield "## Brokers"
    yield _table(METRICS)
    yield (
        f"A metric has at most {SERIES_MAX:,} topics; further ones are summed up as {code(OTHER)}."
        f" Of more than {SERIES_MAX:,} pairs of group and topic, those that waited longest are kept."
    )
    yield "## Workers"
    yield _table(worker_metrics())
    yield f"Workers also report {' and '.join(map(code, expiry_metrics.HELP))}, as brokers do."
    yield "## Alerts"
    yield table(
        ("alert", "severity", "condition", "for", "what to do"),
        (
            (code(one.name), one.severity, code(one.expression), one.duration, prose(one.remedy))
            for one in ALERTS
        ),
    )


def _table(metrics: Iterable[Metric]) -> str:
    rows = (
        (code(one.name), one.kind, ", ".join(map(code, one.labels)), prose(one.help))
        for one in metrics
    )
    return table(("metric", "type", "labels", "meaning"), rows)
