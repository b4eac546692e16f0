"""Web console API: lists, shows and deletes share groups. Each request asks the cluster anew."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

from flowlog.base.clock import SystemClock
from flowlog.client.cluster import Cluster
from flowlog.client.errors import GROUP_NOT_EMPTY, GROUP_NOT_FOUND, ClientError
from flowlog.client.groups import GroupDetail, GroupSummary, delete_group
from flowlog.client.lag import share_groups as admin
from flowlog.errors import FlowlogError

from ..catalog import CatalogCache
from ..context import Context
from ..endpoints import Change, Count, Limit, Name, paged
from .apps import THREADS


def list_share_groups(
    context: Context, search: str = "", offset: Count = 0, limit: Limit = 20
) -> dict[str, Any]:
    """Each row is as in `show_share_group`, or has only a name, a state and a `problem`."""
    listed = admin.list_share_groups(context.cluster)
    matching = [summary for summary in listed if search.casefold() in summary.group_id.casefold()]
    shown, page = paged(matching, offset, limit)
    # The rows share one reading of the metadata, and a silent broker delays them only briefly.
    cluster = CatalogCache(context.cluster.quick().settings)

    def row(group: GroupSummary) -> dict[str, Any]:
        try:
            return _document(cluster, _describe(cluster, group.group_id))
        except FlowlogError as error:
            return {"name": group.group_id, "state": group.state, "problem": str(error)}

    with closing(cluster.wire), ThreadPoolExecutor(THREADS, "flowlog-console") as pool:
        return {"groups": list(pool.map(row, shown)), **page}


def show_share_group(context: Context, name: Name) -> dict[str, Any]:
    """If the offsets cannot be read, a `problem` stands in place of the partitions and the lag."""
    return _document(context.cluster, _describe(context.cluster, name))


def delete(context: Context, name: Name) -> Change:
    if _describe(context.cluster, name).members:
        raise ClientError(f"cannot delete {name!r}: it has members", code=GROUP_NOT_EMPTY)

    def apply() -> str:
        delete_group(context.cluster, name)
        return f"Deleted the share group {name}."

    summary = f"This deletes the share group {name} and its record of what was delivered."
    return Change(summary, context.command("groups delete", name), apply)


def _describe(cluster: Cluster, name: str) -> GroupDetail:
    if found := admin.describe_share_group(cluster, name):
        return found
    raise ClientError(f"no share group {name!r}", code=GROUP_NOT_FOUND)


def _document(cluster: Cluster, group: GroupDetail) -> dict[str, Any]:
    """The totals are unknown if a partition's number is."""
    facts = {
        "name": group.group_id,
        "state": group.state,
        "assignor": group.assignor,
        "members": group.members,
    }
    try:
        rows, notes = admin.share_lag_rows(cluster, group, now_ms=SystemClock().now_ms())
    except FlowlogError as error:
        return {**facts, "problem": str(error)}
    lags, waits = ([row[name] for row in rows] for name in ("lag", "lag_seconds"))
    return {
        **facts,
        "partitions": rows,
        "notes": notes,
        "lag": sum(lags) if rows and None not in lags else None,
        "lag_seconds": max(waits) if rows and None not in waits else None,
        "deleted_unread": sum(row["deleted_unread"] or 0 for row in rows),
    }
