"""The Prometheus alert rules for brokers and workers, which `flowlog monitoring alerts` prints.

They depend on no job name: a target is known by the metrics that it had.
"""

from __future__ import annotations

import json
from typing import Final, Literal, NamedTuple


class Alert(NamedTuple):
    """A Prometheus alert rule.

    It fires once `expression` has had a result for `duration`. `remedy` is one line.
    """

    name: str
    severity: Literal["critical", "warning"]
    duration: str
    expression: str
    summary: str
    remedy: str


def quantile(share: float, histogram: str, *, by: str, over: str = "5m", only: str = "") -> str:
    """PromQL for a quantile of a histogram. `only`: a label matcher, in braces."""
    return (
        f"histogram_quantile({share}, sum by (le, {by}) (rate({histogram}_bucket{only}[{over}])))"
    )


def _named(series: str) -> str:
    """PromQL that adds the label `name`: the `app` without its version."""
    return f'label_replace({series}, "name", "$1", "app", "(.+?)(?:[.]v[0-9]+)?")'


def _counted(counter: str, *, within: str = "15m") -> str:
    """PromQL for the series of a counter that have counted something within this time.

    `increase` misses what a process counts before its first scrape. The series is new then, or has the
    value of the process before it, and only the reset of a busier counter shows the restart.
    """
    is_of_worker = counter.startswith("flowlog_stream_")
    busy = "flowlog_stream_commits_total" if is_of_worker else "flowlog_broker_cpu_seconds_total"
    return (
        f"increase({counter}[{within}]) > 0"
        # With a range, a few failed scrapes do not make a series look new.
        f" or (last_over_time({counter}[{within}]) > 0"
        f" unless last_over_time({counter}[5m] offset {within}))"
        f" or ({counter} > 0 and on (job, instance) resets({busy}[{within}]) > 0)"
    )


_INACTIVE: Final = "flowlog_stream_inactive_version"
_UNLESS_INACTIVE: Final = f'unless on (app) label_replace(group without (app) ({_INACTIVE}), "app", "$1", "group", "(.*)")'
_LAST_BACKUP: Final = "max by (job) (last_over_time(flowlog_last_backup_timestamp_seconds[15m]))"
"""PromQL for the time of the last backup, which keeps its value while the brokers restart."""
_DEAD_LETTERS: Final = 'flowlog_stream_records_total{outcome="dead_letters"}'
_BAD_ROWS: Final = 'flowlog_stream_connector_records_total{outcome!="processed"}'
_CERTIFICATE: Final = "The certificate of {{ $labels.subject }} on {{ $labels.instance }}"

ALERTS: Final = (
    Alert(
        "FlowlogBrokerDown",
        "critical",
        "1m",
        "up == 0 and on (job, instance) last_over_time(flowlog_broker_ready[7d])",
        "Broker {{ $labels.instance }} does not answer.",
        "Read the end of its log, and start it again with the same data directory.",
    ),
    Alert(
        "FlowlogBrokerFenced",
        "warning",
        "5m",
        "max by (job) (flowlog_brokers_fenced) > 0",
        "{{ $value }} broker(s) are down or cut off.",
        "`flowlog cluster info` names them. Start them, or unregister those that are gone for good.",
    ),
    Alert(
        "FlowlogNoController",
        "critical",
        "1m",
        "max by (job) (flowlog_controller_active) == 0",
        "No broker is the active controller.",
        "Start a majority of the voters, and check that they reach each other.",
    ),
    Alert(
        "FlowlogPartitionsOffline",
        "critical",
        "1m",
        "max by (job) (flowlog_partitions_offline) > 0",
        "{{ $value }} partition(s) cannot be read or written.",
        "`flowlog cluster health` names them. Start their brokers; look for `storage.damage` in the logs.",
    ),
    Alert(
        "FlowlogUnderMinIsr",
        "critical",
        "1m",
        "sum by (job) (flowlog_partitions_under_min_isr) > 0",
        "{{ $value }} partition(s) refuse writes with acks=all.",
        "Bring back the brokers that `flowlog cluster health` names.",
    ),
    Alert(
        "FlowlogUnderReplicated",
        "warning",
        "10m",
        "sum by (job) (flowlog_partitions_under_replicated) > 0",
        "{{ $value }} partition(s) have a replica out of sync.",
        "Restart no other broker. Check the disk, network and throttle of the one that is behind.",
    ),
    Alert(
        "FlowlogUncleanElection",
        "critical",
        "0m",
        _counted('flowlog_elections_total{clean="false"}'),
        "A replica that was out of sync became a leader.",
        "Acknowledged records may be lost. Start the other replicas: they set aside what the leader lacks.",
    ),
    Alert(
        "FlowlogRecordsSetAside",
        "critical",
        "0m",
        "flowlog_set_aside_records > 0",
        "{{ $labels.instance }} has {{ $value }} record(s) that their partition's leader lacks.",
        "`flowlog cluster health` names the folders. Export and discard them with `flowlog log aside`.",
    ),
    Alert(
        "FlowlogLogDirOffline",
        "critical",
        "0m",
        "flowlog_log_dirs_offline > 0",
        "A data directory of {{ $labels.instance }} has failed.",
        "Its log has the cause under `storage.offline`. Repair or replace the disk, and restart the broker.",
    ),
    Alert(
        "FlowlogBrokerTaskFailing",
        "warning",
        "0m",
        _counted("flowlog_task_failures_total"),
        "A background task of {{ $labels.instance }} has failed, and is tried again.",
        "Its log has the traceback under `task.failed`; please report it. If the alert stays, restart the broker.",
    ),
    Alert(
        "FlowlogDiskFilling",
        "warning",
        "5m",
        "flowlog_disk_free_bytes / flowlog_disk_size_bytes < 0.15",
        "Under 15% of {{ $labels.dir }} on {{ $labels.instance }} is free.",
        "Lower the retention of the topics with the largest `flowlog_log_size_bytes`, or add space.",
    ),
    Alert(
        "FlowlogHoldReleased",
        "critical",
        "0m",
        _counted("flowlog_holds_released_total"),
        "A disk of {{ $labels.instance }} ran short, so it gave up records of {{ $labels.topic }} that {{ $labels.group }} had not read.",
        "Add space, and start that group or delete it. The log line `retention.released` has the offsets.",
    ),
    Alert(
        "FlowlogUploadsLagging",
        "warning",
        "5m",
        "max by (job, topic) (flowlog_remote_upload_lag_seconds) > 900",
        "A segment of {{ $labels.topic }} has waited over 15 minutes for its upload.",
        "The disks fill meanwhile. `flowlog topics describe` shows the error. Without one, look for an open transaction or a low upload rate.",
    ),
    Alert(
        "FlowlogRemoteStorageFailing",
        "warning",
        "5m",
        'sum without (operation) (increase(flowlog_remote_errors_total{operation="read"}[3m])) > 0'
        " or flowlog_remote_failing > 0",
        "{{ $labels.instance }} keeps failing to use its remote storage.",
        "Old records may be unreadable. `flowlog cluster health` or the `tiering.` lines of its log have the cause.",
    ),
    Alert(
        "FlowlogRemoteRecordsSetAside",
        "critical",
        "0m",
        "sum by (job, topic) (flowlog_remote_set_aside_bytes) > 0",
        "Remote storage has records of {{ $labels.topic }} that their partition's leader lacks.",
        "The log line `tiering.aside` names the objects. Save them with `flowlog log dump`, and discard them as it says.",
    ),
    Alert(
        "FlowlogSlowDisk",
        "warning",
        "10m",
        quantile(0.99, "flowlog_fsync_duration_seconds", by="job, instance") + " > 1",
        "Flushes on {{ $labels.instance }} take over a second.",
        "Check the disk's health, its limits, and what else writes to it.",
    ),
    Alert(
        "FlowlogBrokerOverloaded",
        "warning",
        "10m",
        quantile(0.99, "flowlog_event_loop_delay_seconds", by="job, instance") + " > 0.1",
        "Requests to {{ $labels.instance }} wait over 100 ms for their turn.",
        "Let producers send larger batches (`linger.ms`), or add brokers: each uses one core.",
    ),
    Alert(
        "FlowlogHangingTransaction",
        "warning",
        "5m",
        "flowlog_transactions_late > 0",
        "A transaction on {{ $labels.instance }} is open past every timeout.",
        "`flowlog txn find-hanging` finds it, and says how to end it. If it was committed, an abort loses its records.",
    ),
    Alert(
        "FlowlogBackupOld",
        "critical",
        "5m",
        f"time() - ({_LAST_BACKUP} > 0) > 26 * 3600",
        "The last completed backup is {{ $value | humanizeDuration }} old.",
        "Check that the job which runs `flowlog backup` still starts, and read its log. A restored cluster needs a new target.",
    ),
    Alert(
        "FlowlogNoBackup",
        "warning",
        "5m",
        f"{_LAST_BACKUP} == 0 and on (job) last_over_time(flowlog_last_backup_timestamp_seconds[1d] offset 26h)",
        "The cluster has run for over a day, and no backup has completed.",
        "Run `flowlog backup` at least daily. If the cluster needs no backups, remove this rule.",
    ),
    Alert(
        "FlowlogCertificateExpiring",
        "warning",
        "5m",
        "flowlog_certificate_expiry_timestamp_seconds - time() > 0"
        " and flowlog_certificate_renewal_timestamp_seconds < time()",
        _CERTIFICATE + " expires in {{ $value | humanizeDuration }}.",
        "Renew the file that the label `store` names. If the alert stays, look for `tls:` in the log: the new file was refused, or has not arrived.",
    ),
    Alert(
        "FlowlogCertificateExpired",
        "critical",
        "0m",
        "flowlog_certificate_expiry_timestamp_seconds <= time()"
        " or (last_over_time(flowlog_certificate_expiry_timestamp_seconds[1d]) <= time()"
        " and on (job, instance) up == 0)",
        _CERTIFICATE + " has expired.",
        "New connections fail, and so may scrapes. Renew the file that the label `store` names.",
    ),
    Alert(
        "FlowlogGroupLagging",
        "warning",
        "5m",
        "(max by (job, group, topic) (flowlog_group_lag_seconds) > 300"
        # Only the workers count the records that wait for calls.
        " or on (group, topic) max by (job, group, topic)"
        ' (label_replace(flowlog_stream_lag_seconds, "group", "$1", "app", "(.*)")) > 300)'
        f" unless on (group) last_over_time({_INACTIVE}[5m])",
        "Records of {{ $labels.topic }} have waited over 5 minutes for {{ $labels.group }}.",
        "`flowlog groups describe` shows whether it has members. For an app, `flowlog app top` names the slow step.",
    ),
    Alert(
        "FlowlogGroupLagUnknown",
        "warning",
        "10m",
        "flowlog_group_lag_unknown > 0",
        "{{ $labels.instance }} reports no lag for {{ $value }} pair(s) of group and topic.",
        "No lag alert fires for them. Check `flowlog cluster health`, and that brokers may describe all topics. Above 10,000 pairs, delete unused groups.",
    ),
    Alert(
        "FlowlogRecordsDeletedUnread",
        "critical",
        "0m",
        "max by (group, topic) (max_over_time(flowlog_group_deleted_unread_records[1h])"
        " or label_replace(max_over_time(flowlog_stream_deleted_unread_records[1h]),"
        ' "group", "$1", "app", "(.*)")) > 0'
        f" unless on (group) last_over_time({_INACTIVE}[1h])",
        "{{ $value }} records of {{ $labels.topic }} were deleted before {{ $labels.group }} read them.",
        "Raise the topic's retention, and send them again.",
    ),
    Alert(
        "FlowlogDataLoss",
        "warning",
        "0m",
        _counted("flowlog_stream_losses_total", within="1h"),
        "Worker {{ $labels.instance }} of {{ $labels.app }} has noticed lost data: {{ $labels.kind }}.",
        "`flowlog doctor APP` explains the kind of loss, and the worker's log names the topic, step or connector.",
    ),
    Alert(
        "FlowlogTimeHeld",
        "warning",
        "10m",
        # A partition that has had no usable record is behind by no known time.
        "max by (app, partition) (flowlog_stream_time_held_seconds > 300"
        f" unless flowlog_stream_time_behind_seconds < 300) {_UNLESS_INACTIVE}",
        "Windows and timers of {{ $labels.app }} wait for {{ $labels.partition }}, which is over 5 minutes behind.",
        "State grows until it catches up. `flowlog doctor APP` says what it waits for; also check the clocks of its producers.",
    ),
    Alert(
        "FlowlogWorkerDown",
        "warning",
        "2m",
        "up == 0 and on (job, instance)"
        f" (last_over_time(flowlog_stream_ready[7d]) {_UNLESS_INACTIVE})",
        "Worker {{ $labels.instance }} does not answer.",
        "Its log ends with an error code; `flowlog errors CODE` has the remedy. Start it again.",
    ),
    Alert(
        "FlowlogAppStopped",
        "critical",
        "2m",
        f"group by (app) ({_named('last_over_time(flowlog_stream_ready[1d])')}"
        f" unless on (name) {_named(f'flowlog_stream_ready {_UNLESS_INACTIVE}')}) {_UNLESS_INACTIVE}",
        "No worker of {{ $labels.app }} is running.",
        "`flowlog app describe` says what keeps it from starting. If you retired it, the alert ends after a day.",
    ),
    Alert(
        "FlowlogWorkerNotReady",
        "warning",
        "15m",
        f"flowlog_stream_ready == 0 {_UNLESS_INACTIVE}",
        "Worker {{ $labels.instance }} of {{ $labels.app }} is not ready.",
        "Its `/readyz` gives the reason. A restore is progressing if `flowlog_stream_restore_remaining_records` falls.",
    ),
    Alert(
        "FlowlogDeadLetters",
        "warning",
        "0m",
        f"sum by (app, step) ({_counted(_DEAD_LETTERS)})",
        "Step {{ $labels.step }} of {{ $labels.app }} has new dead letters.",
        "See them with `flowlog dlq list`, fix the cause, then run `flowlog dlq replay`.",
    ),
    Alert(
        "FlowlogConnectorRetrying",
        "warning",
        "5m",
        'max by (app, connector) (flowlog_stream_connector_state{state="retrying"}) == 1'
        " or max by (app, connector) (flowlog_stream_connector_failing_seconds) > 0",
        "Connector {{ $labels.connector }} of {{ $labels.app }} keeps failing.",
        "`flowlog app top` shows its error. It goes on by itself when the other side is back.",
    ),
    Alert(
        "FlowlogSinkStalled",
        "warning",
        "1m",
        "max by (app, connector) (flowlog_stream_connector_stalled_seconds) > 60",
        "Sink {{ $labels.connector }} of {{ $labels.app }} makes no progress.",
        "`flowlog doctor APP` names the target that it waits for. Look there for a lock, a slow statement or a cut link.",
    ),
    Alert(
        "FlowlogSourceHoldsLog",
        "warning",
        "15m",
        "max by (app, connector) (flowlog_stream_connector_held_bytes) > 2^30",
        "Source {{ $labels.connector }} of {{ $labels.app }} holds over 1 GiB of its server's log.",
        "That server's disk may fill. Run `flowlog doctor`, and look for a long transaction there.",
    ),
    Alert(
        "FlowlogConnectorBadRows",
        "warning",
        "0m",
        f"sum by (app, connector) ({_counted(_BAD_ROWS)})",
        "Connector {{ $labels.connector }} of {{ $labels.app }} has left out bad rows.",
        "The worker's log names them, and `flowlog dlq list` has those that were kept.",
    ),
)


def rules_file() -> str:
    """The rules as a YAML file. Strings are quoted as JSON, which is valid YAML."""
    lines = ["groups:", "  - name: flowlog", "    rules:"]
    for alert in ALERTS:
        lines += [
            f"      - alert: {alert.name}",
            f"        expr: {json.dumps(alert.expression)}",
            f"        for: {alert.duration}",
            "        labels:",
            f"          severity: {alert.severity}",
            "        annotations:",
            f"          summary: {json.dumps(alert.summary)}",
            f"          description: {json.dumps(alert.remedy)}",
        ]
    return "\n".join(lines) + "\n"
