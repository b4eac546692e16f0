"""The Grafana dashboard that `flowlog monitoring dashboard` prints: health first, then details."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from .alerts import quantile

GRID_WIDTH: Final = 24
DATA_SOURCE: Final = {"type": "prometheus", "uid": "${source}"}
INTERVAL: Final = "$__rate_interval"
HEALTH: Final = "Health"
_WAITING_APIS: Final = '{api!~"fetch|share_fetch|join_group|sync_group"}'


class Panel(NamedTuple):
    """One chart or number on the dashboard.

    `unit` is Grafana's. A number under `HEALTH` turns red at `red_from`.
    """

    title: str
    unit: str
    expression: str
    legend: str = ""
    red_from: float | None = None


def _rate(title: str, unit: str, counter: str, *by: str) -> Panel:
    """The 20 largest rates of a counter."""
    expression = f"topk(20, sum by ({', '.join(by)}) (rate({counter}[{INTERVAL}])))"
    return Panel(title, unit, expression, _legend(*by))


def _top(title: str, unit: str, combine: str, gauge: str, *by: str) -> Panel:
    """The 20 largest values of a gauge."""
    return Panel(title, unit, f"topk(20, {combine} by ({', '.join(by)}) ({gauge}))", _legend(*by))


def _p99(title: str, histogram: str, by: str, only: str = "") -> Panel:
    expression = quantile(0.99, histogram, by=by, over=INTERVAL, only=only)
    return Panel(f"{title}, p99", "s", expression, _legend(by))


def _legend(*labels: str) -> str:
    return " ".join("{{" + label + "}}" for label in labels)


# fmt: off
ROWS: Final = {
    HEALTH: (
        Panel("Brokers ready", "none", "sum(flowlog_broker_ready)"),
        Panel("Brokers down", "none", "max(flowlog_brokers_fenced)", red_from=1),
        Panel("Offline partitions", "none", "max(flowlog_partitions_offline)", red_from=1),
        Panel("Under-replicated", "none", "sum(flowlog_partitions_under_replicated)", red_from=1),
        Panel("Longest wait", "s", "max(flowlog_group_lag_seconds or flowlog_stream_lag_seconds)", red_from=300),
        Panel("Workers ready", "none", "sum(flowlog_stream_ready)"),
        Panel("Age of the backup", "s", "time() - min(max by (job) (flowlog_last_backup_timestamp_seconds) > 0)", red_from=26 * 3600),
        Panel("Certificates to renew", "none", "count(flowlog_certificate_renewal_timestamp_seconds < time()) or vector(0)", red_from=1),
    ),
    "Traffic": (
        _rate("Records in", "cps", "flowlog_records_in_total", "topic"),
        _rate("Bytes in", "Bps", "flowlog_bytes_in_total", "topic"),
        _rate("Bytes out", "Bps", "flowlog_bytes_out_total", "topic"),
    ),
    "Latency": (
        _p99("Requests", "flowlog_request_duration_seconds", "api", _WAITING_APIS),
        _p99("Event loop delay", "flowlog_event_loop_delay_seconds", "instance"),
        _p99("Flushes", "flowlog_fsync_duration_seconds", "instance"),
    ),
    "Replication": (
        _top("Partitions led", "none", "sum", "flowlog_partitions_led", "instance"),
        _top("Partitions under min ISR", "none", "sum", "flowlog_partitions_under_min_isr", "instance"),
        _rate("ISR shrinks", "cps", "flowlog_isr_shrinks_total", "job"),
        _rate("Elections", "cps", "flowlog_elections_total", "clean"),
    ),
    "Resources": (
        _rate("Processor", "percentunit", "flowlog_broker_cpu_seconds_total", "instance"),
        _top("Connections", "none", "sum", "flowlog_connections", "instance"),
        _top("Size of all replicas", "bytes", "sum", "flowlog_log_size_bytes", "topic"),
        Panel("Free disk space", "bytes", "min by (instance, dir) (flowlog_disk_free_bytes)", _legend("instance", "dir")),
    ),
    "Tiered storage": (
        _top("Remote size", "bytes", "sum", "flowlog_remote_size_bytes", "topic"),
        _top("Upload lag", "s", "max", "flowlog_remote_upload_lag_seconds", "topic"),
        _rate("Uploads", "Bps", "flowlog_remote_uploaded_bytes_total", "instance"),
        _rate("Downloads", "Bps", "flowlog_remote_downloaded_bytes_total", "instance"),
    ),
    "Groups": (
        _top("Lag in seconds", "s", "max", "flowlog_group_lag_seconds", "group", "topic"),
        _top("Lag in records", "short", "max", "flowlog_group_lag_records", "group", "topic"),
        _top("Deleted unread", "short", "max", "flowlog_group_deleted_unread_records", "group", "topic"),
        _top("Oldest open transaction", "s", "max", "flowlog_lso_lag_seconds", "instance"),
    ),
    "Apps": (
        _rate("Records by step", "cps", 'flowlog_stream_records_total{outcome="processed"}', "app", "step"),
        _rate("Share of the time by step", "percentunit", "flowlog_stream_step_busy_seconds_total", "app", "step"),
        _rate("Records left out", "cps", 'flowlog_stream_records_total{outcome!="processed"}', "app", "step", "outcome"),
        _top("Lag in records", "short", "max", "flowlog_stream_lag_records", "app", "topic"),
    ),
    "Workers": (
        _top("Tasks", "none", "sum", "flowlog_stream_tasks", "app", "state"),
        _top("Waiting tasks", "none", "sum", "flowlog_stream_tasks_waiting", "app", "reason"),
        _top("Records to restore", "short", "sum", "flowlog_stream_restore_remaining_records", "app"),
        _rate("Rebalances", "cps", "flowlog_stream_rebalances_total", "app"),
    ),
}
# fmt: on


def dashboard() -> dict[str, Any]:
    """Grafana's JSON model. The reader chooses the data source and the jobs."""
    jobs = 'label_values({__name__=~"flowlog_broker_ready|flowlog_stream_ready"}, job)'
    return {
        "uid": "flowlog",
        "title": "flowlog",
        "schemaVersion": 39,
        "refresh": "30s",
        "time": {"from": "now-1h", "to": "now"},
        "templating": {
            "list": [
                {"name": "source", "type": "datasource", "query": "prometheus"},
                {
                    "name": "job",
                    "type": "query",
                    "datasource": DATA_SOURCE,
                    "query": jobs,
                    "refresh": 2,
                    "multi": True,
                    "includeAll": True,
                    "allValue": ".*",
                    "current": {"text": "All", "value": "$__all"},
                },
            ]
        },
        "panels": [{"id": number, **panel} for number, panel in enumerate(_panels(), 1)],
    }


def _panels() -> Iterator[dict[str, Any]]:
    top = 0
    for title, panels in ROWS.items():
        yield {
            "type": "row",
            "title": title,
            "gridPos": {"x": 0, "y": top, "w": GRID_WIDTH, "h": 1},
        }
        kind, height = ("stat", 4) if title == HEALTH else ("timeseries", 8)
        width = GRID_WIDTH // len(panels)
        for number, panel in enumerate(panels):
            steps: list[dict[str, Any]] = [{"color": "green", "value": None}]
            if panel.red_from is not None:
                steps.append({"color": "red", "value": panel.red_from})
            thresholds = {"mode": "absolute", "steps": steps}
            target = {
                "refId": "A",
                "expr": _of_chosen_jobs(panel.expression),
                "legendFormat": panel.legend,
                "instant": kind == "stat",  # Else it shows the last value of a target that is gone.
            }
            yield {
                "type": kind,
                "title": panel.title,
                "gridPos": {"x": number * width, "y": top + 1, "w": width, "h": height},
                "datasource": DATA_SOURCE,
                "targets": [target],
                "fieldConfig": {
                    "defaults": {"unit": panel.unit, "min": 0, "thresholds": thresholds},
                    "overrides": [],
                },
            }
        top += 1 + height


def _of_chosen_jobs(expression: str) -> str:
    return re.sub(
        r"(flowlog_\w+)(\{?)",
        lambda match: match[1] + '{job=~"$job"' + (", " if match[2] else "}"),
        expression,
    )
