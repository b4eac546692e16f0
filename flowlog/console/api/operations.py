"""Web console API: the progress of an app's long operations, such as a rebuild or a backfill.

It also compares the tables of a held version with those of the live one.

A *held* version is one that `flowlog app rebuild --hold` has computed, but has not made live.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from flowlog.errors import FlowlogError
from flowlog.streams.activity.inactive_versions import inactive_versions
from flowlog.streams.activity.operations import read_operations
from flowlog.streams.control.commands.rebuild.version_diff import (
    VersionDiff,
    build_progress,
    diff_versions,
)
from flowlog.streams.topology.graph.names import name_and_version
from flowlog.streams.transports.direct.transport import admin_of

from ..context import Context
from ..endpoints import Name


def list_operations(context: Context, app: Name) -> dict[str, Any]:
    """An app's operations and inactive versions.

    The answer is the same for each version of an app.
    """
    admin = admin_of(context.catalog)
    name = _name_of(context, app)
    build = build_progress(admin, name)
    return {
        "operations": read_operations(admin, name, build),
        "versions": list(inactive_versions(name, build.versions, admin.clock.now_ms()).values()),
        "held_at_ms": build.versions.cut and build.versions.cut.at_ms,
    }


def diff(context: Context, is_cancelled: Callable[[], bool], app: Name) -> VersionDiff:
    """Compare the held version with the live one.

    It reads both versions' changelogs with the caller's login, into a temporary file.
    """

    def check() -> None:
        if is_cancelled():
            raise FlowlogError("the comparison was cancelled", code="NOT_READY")

    name = _name_of(context, app)
    if not context.diff_lock.acquire(blocking=False):
        message = "this console is already comparing two versions"
        raise FlowlogError(message, code="NOT_READY", hint="try again when it has finished")
    try:
        return diff_versions(admin_of(context.cluster), name, on_record=check)
    finally:
        context.diff_lock.release()


def _name_of(context: Context, app: str) -> str:
    """Raises APP_NOT_FOUND, as the routes of tables do, unless the login can see the app."""
    context.activities.group_of(context.sampler.latest(), app)
    return name_and_version(app).name
