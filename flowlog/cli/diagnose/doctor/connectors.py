"""`flowlog doctor`: has each of an app's connectors check its connection, its rights and its columns."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from concurrent.futures import wait
from dataclasses import replace
from functools import partial
from typing import Final

from flowlog.base.background import in_background
from flowlog.errors import FlowlogError
from flowlog.streams.connectors.protocols import DiagnosedConnector
from flowlog.streams.control.commands.connector_removal import refuse_removed
from flowlog.streams.control.commands.source_resync import is_snapshot_due
from flowlog.streams.control.logs.connector_log import ConnectorLog
from flowlog.streams.control.resources.connector_runs import hint_for, outside_run
from flowlog.streams.ports import Admin
from flowlog.streams.topology.graph.connectors import DeclaredConnector

from .findings import Finding, of_error

CHECK: Final = "connector-setup"
TIME_LIMIT_S: Final = 20.0


def diagnose_connectors(
    admin: Admin, connectors: Sequence[DeclaredConnector], limit_s: float = TIME_LIMIT_S
) -> Iterator[Finding]:
    """Run all connectors' checks at once. The thread of one that hangs ends with the process."""
    findings_of_each: list[list[Finding]] = [[] for _ in connectors]
    calls = [
        in_background(partial(_collect, admin, connector, findings), "flowlog-diagnose")
        for connector, findings in zip(connectors, findings_of_each, strict=True)
    ]
    late = wait(calls, limit_s).not_done
    for connector, findings, call in zip(connectors, findings_of_each, calls, strict=True):
        timeout = Finding(CHECK, "failed", f"no answer within {limit_s:g} s")
        for finding in findings + [timeout] * (call in late):
            needs_hint = finding.status in ("warning", "failed") and not finding.hint
            hint = f"check {connector.info.description}" if needs_hint else finding.hint
            yield finding._replace(
                message=f"{connector.kind} {connector.name}: {finding.message}", hint=hint
            )


def _collect(admin: Admin, connector: DeclaredConnector, findings: list[Finding]) -> None:
    try:
        log = ConnectorLog(admin, connector.app).read()
        refuse_removed(log, connector)
        outside, run = outside_run(admin, connector)
        if connector.kind == "source" and is_snapshot_due(admin, log, connector):
            findings.append(Finding(CHECK, "ok", "a resync waits for a worker"))
            run = replace(run, positions={}, is_resync=True)
        if not isinstance(outside, DiagnosedConnector):
            findings.append(Finding(CHECK, "skipped", "it has no checks of its own"))
            return
        findings.extend(
            Finding(CHECK, result.status, result.message, result.hint)
            for result in outside.diagnose(run)
        )
    except FlowlogError as error:
        findings.append(of_error(CHECK, error)._replace(hint=hint_for(connector, error)))
    except Exception as error:  # A connector's driver may raise anything.
        findings.append(Finding(CHECK, "failed", f"{type(error).__name__}: {error}"))
