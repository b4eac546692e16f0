"""Collects the metrics of tiered storage. A broker without remote storage reports none."""

from __future__ import annotations

from flowlog.broker.handlers.common.context import Services
from flowlog.broker.tiering.report import report_tiers
from flowlog.wire.tiers import PartitionTiers

from .catalogue import OTHER, SERIES_MAX, Snapshot
from .slices import Slices


async def tier_metrics(services: Services, slices: Slices) -> Snapshot:
    if (tiering := services.tiering) is None:
        return {}
    topics: dict[str, list[PartitionTiers]] = {}
    is_failing = bool(tiering.problem)
    async for replica in slices.of(services.partitions.local_replicas()):
        report = report_tiers(tiering, [replica])
        is_failing |= bool(report.problems)
        for tiers in report.partitions:
            is_failing |= bool(tiers.problem)
            label = tiers.topic if tiers.topic in topics or len(topics) < SERIES_MAX else OTHER
            topics.setdefault(label, []).append(tiers)
    found: Snapshot = {
        "remote_failing": [((), int(is_failing))],
        "remote_uploaded_bytes_total": [((), tiering.counters.uploaded_bytes)],
        "remote_downloaded_bytes_total": [((), tiering.reader.downloads.downloaded_bytes)],
        "remote_errors_total": [
            (("read",), tiering.reader.error_count),
            (("write",), tiering.counters.error_count),
        ],
    }
    async for topic, led in slices.of(topics.items()):
        values = {
            "remote_pending_bytes": sum(tiers.pending_bytes for tiers in led),
            "remote_upload_lag_seconds": max(tiers.upload_lag_seconds for tiers in led),
        }
        if all(tiers.remote_bytes is not None for tiers in led):
            values["remote_size_bytes"] = sum(tiers.remote_bytes or 0 for tiers in led)
            values["remote_set_aside_bytes"] = sum(tiers.aside_bytes for tiers in led)
        for name, value in values.items():
            found.setdefault(name, []).append(((topic,), value))
    return found
