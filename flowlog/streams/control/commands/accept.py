"""`flowlog app accept`: the user declares that stale tables may keep their rows.

A table is *stale* if its rows may differ from those that a fresh run of the current code would give.
"""

from __future__ import annotations

from collections.abc import Collection

from msgspec.structs import replace

from flowlog.errors import ConfigError
from flowlog.streams.control.checks.stale_tables import logged_stale
from flowlog.streams.control.logs.app_logs import VersionLog, record_definition
from flowlog.streams.control.planning.change_survey import live_inventory
from flowlog.streams.ports import Admin
from flowlog.streams.refusals import unfinished_reset
from flowlog.streams.topology.graph.names import name_and_version


def accept_tables(admin: Admin, app: str, tables: Collection[str]) -> list[str]:
    """Accept these tables of the live version, and return the ones that were stale.

    The workers may run meanwhile.

    Raises:
        ConfigError: the live version lacks one of the tables.
        StateError: a reset or a repartitioning is not finished.
    """
    name = name_and_version(app).name
    live = live_inventory(admin, name, VersionLog(admin, name, refuses_hidden=True).refresh().live)
    if live.is_resetting:
        raise unfinished_reset(live.app, live.moving_to)
    last = live.last_logged
    stale = logged_stale(live)
    if unknown := sorted(set(tables) - last.stores.keys()):
        raise ConfigError(
            f"{live.app} has no table {unknown[0]!r}",
            hint=f"its stale tables: {', '.join(sorted(stale)) or 'none'}",
        )
    if accepted := sorted(stale.keys() & tables):
        left = {table: staleness for table, staleness in stale.items() if table not in accepted}
        record_definition(admin, live.app, replace(last, stale=left), live.definitions)
    return accepted
