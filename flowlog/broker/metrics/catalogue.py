"""Every metric of a broker. The reference in the manual is made from this list."""

from __future__ import annotations

from typing import Final, Literal, NamedTuple

from flowlog.security import expiry_metrics

SERIES_MAX: Final = 10_000
"""For each metric. Further topics are summed up as `OTHER`; the smallest lags are left out."""
OTHER: Final = "(other)"
"""No topic can have this name."""

Row = tuple[tuple[str, ...], float | list[float]]
"""Label values and a value. A histogram has its counts by bucket, followed by their sum."""
Snapshot = dict[str, list[Row]]
"""By the metric's name."""


class Metric(NamedTuple):
    """A metric, by the name that Prometheus shows."""

    name: str
    kind: Literal["counter", "gauge", "histogram"]
    labels: tuple[str, ...]
    help: str


def _metric(name: str, help: str, *labels: str) -> Metric:
    """The end of the name gives the kind."""
    if name.endswith(("_duration_seconds", "_delay_seconds")):
        return Metric(f"flowlog_{name}", "histogram", labels, help)
    return Metric(
        f"flowlog_{name}", "counter" if name.endswith("_total") else "gauge", labels, help
    )


# fmt: off
METRICS: Final = (
    _metric("broker_info", "Always 1.", "node_id", "cluster_id"),
    _metric("broker_ready", "1 if /readyz answers 200, else 0."),
    _metric("records_in_total", "Records that producers wrote to this broker.", "topic"),
    _metric("bytes_in_total", "Bytes of those records, as stored.", "topic"),
    _metric("bytes_out_total", "Bytes of records that consumers fetched, except in share groups.", "topic"),
    _metric("log_size_bytes", "Size of this broker's replicas on its disks.", "topic"),
    _metric("remote_size_bytes", "Size in remote storage of the partitions led here.", "topic"),
    _metric("remote_pending_bytes", "Size of their closed segments that are not uploaded yet.", "topic"),
    _metric("remote_upload_lag_seconds", "How long the oldest of those segments has waited under this leader.", "topic"),
    _metric("remote_set_aside_bytes", "Remote records that are kept but not served, because the leader's log does not continue them.", "topic"),
    _metric("remote_uploaded_bytes_total", "Bytes of segments that this broker has uploaded."),
    _metric("remote_downloaded_bytes_total", "Bytes of records that this broker has read from remote storage."),
    _metric("remote_errors_total", "Failed reads of remote records, and failed uploads, deletions and checks.", "operation"),
    _metric("remote_failing", "1 if this broker keeps failing to use its remote storage, for any of its replicas; else 0."),
    _metric("group_lag_records", "Records that a group has not read. Reported by its coordinator.", "group", "topic"),
    _metric("group_lag_seconds", "How long the oldest of those records has waited.", "group", "topic"),
    _metric("group_deleted_unread_records", "Records that were deleted before the group read them. It is 0 again when the group commits past them.", "group", "topic"),
    _metric("holds_released_total", "Times that this broker gave up records that a group held, because a disk ran short.", "group", "topic"),
    _metric("group_lag_unknown", "Pairs of group and topic without a lag: a leader did not answer, or there are too many."),
    _metric("groups", "Groups that this broker coordinates.", "state"),
    _metric("partitions_led", "Partitions that this broker leads."),
    _metric("partitions_under_replicated", "Partitions led here that have a replica out of sync."),
    _metric("partitions_under_min_isr", "Partitions led here that refuse writes with acks=all."),
    _metric("partitions_offline", "Partitions without a leader in the cluster, or that this broker cannot serve as their leader."),
    _metric("isr_shrinks_total", "Times that a partition lost an in-sync replica. Counted by the active controller."),
    _metric("elections_total", "Partition leaders elected; an unclean election may lose records. Counted by the active controller.", "clean"),
    _metric("controller_active", "1 on the active controller and on a single broker, else 0."),
    _metric("brokers_live", "Brokers that serve clients, as this one knows."),
    _metric("brokers_fenced", "Registered brokers that are down or cut off, as this one knows."),
    _metric("metadata_offset", "How far this broker has applied the metadata log."),
    _metric("transactions_late", "Partitions led here with a transaction that is open for longer than transaction.max.timeout.ms."),
    _metric("lso_lag_seconds", "How long the oldest open transaction in a partition led here has held back read_committed consumers."),
    _metric("disk_free_bytes", "Free space on the disk of a data directory.", "dir"),
    _metric("disk_size_bytes", "Size of that disk.", "dir"),
    _metric("log_dirs_offline", "Data directories that have failed."),
    _metric("task_failures_total", "Unexpected errors of background tasks, which were then tried again. The log has each under task.failed."),
    _metric("set_aside_records", "Records that this broker has set aside, because their partition's leader lacks them. It counts offsets, until they are discarded."),
    _metric("fsync_duration_seconds", "Time to flush a log to the disk."),
    _metric("request_duration_seconds", "Time from handling a request to its response. Includes waits for replicas, records and group members.", "api"),
    _metric("event_loop_delay_seconds", "How late a timer of the event loop runs. Every request is delayed as much."),
    _metric("throttled_seconds_total", "Time for which connections were held back because they exceeded a quota.", "quota"),
    _metric("connections", "Open connections of clients and other brokers."),
    _metric("broker_cpu_seconds_total", "Processor time of the broker's process. Its event loop can use one core."),
    _metric("last_backup_timestamp_seconds", "The time of the cut of the cluster's last completed backup, or 0 if there is none."),
    *(Metric(name, "gauge", expiry_metrics.LABELS, text) for name, text in expiry_metrics.HELP.items()),
)
# fmt: on


def with_certificates(snapshot: Snapshot) -> Snapshot:
    """Add the certificates of this process. The broker and its HTTP process each add theirs."""
    return snapshot | {
        name: list({**values, **dict(snapshot.get(name, []))}.items())
        for name, values in expiry_metrics.expiry_values().items()
    }
