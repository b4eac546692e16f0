"""The metrics of tiered storage. A broker without a store has no series of them."""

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
        for one in report.partitions:
            is_failing |= bool(one.problem)
            label = one.topic if one.topic in topics or len(topics) < SERIES_MAX else OTHER
            topics.setdefault(label, []).append(one)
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
            "remote_pending_bytes": sum(one.pending_bytes for one in led),
            "remote_upload_lag_seconds": max(one.upload_lag_seconds for one in led),
        }
        if all(one.remote_bytes is not None for one in led):
            values["remote_size_bytes"] = sum(one.remote_bytes or 0 for one in led)
            values["remote_set_aside_bytes"] = sum(one.aside_bytes for one in led)
        for name, value in values.items():
            found.setdefault(name, []).append(((topic,), value))
    return found
