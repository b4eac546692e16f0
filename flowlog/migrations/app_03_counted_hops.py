"""Records as stale the tables whose hopping windows a release up to 0.2.0 has counted several times.

Such a table groups closed hopping windows by the same window. Only a rebuild can correct it.
"""

from __future__ import annotations

from typing import Final

from .stored_app import StoredApp

_REASON: Final = "an earlier release counted each of its hopping windows several times"


def run(app: StoredApp) -> None:
    """The definitions of these releases have no list of stale tables."""
    last = app.last_definition()
    if "stale" in last:
        return
    stale = {
        node.name: {"reason": _REASON}
        for _, node in app.topology.stores()
        if node.time.groups_own_hops and node.name in last.get("stores", ())
    }
    offsets = {commit.offset for commit in app.admin.commits(app.name)}
    if stale and offsets != {0}:
        app.append_definition(last | {"stale": stale})
