"""`flowlog app accept`: the user declares that stale tables may keep their rows, or that input is lost.

A table is *stale* if its rows may differ from those that a fresh run of the current code would give.
A *gap* is a range of input that was deleted before the app read it.
"""

from __future__ import annotations

from collections.abc import Collection

from msgspec.structs import replace

from flowlog.errors import ConfigError
from flowlog.streams.control.checks.input_gaps import Gap, find_gaps
from flowlog.streams.control.checks.stale_tables import logged_stale
from flowlog.streams.control.logs.app_logs import VersionLog, record_definition
from flowlog.streams.control.planning.change_survey import live_inventory
from flowlog.streams.control.resources.inventory import Inventory
from flowlog.streams.ports import Admin
from flowlog.streams.refusals import unfinished_reset
from flowlog.streams.stored.positions import encode_position
from flowlog.streams.topology.graph.names import name_and_version

from .reset import refuse_running


def accept_tables(admin: Admin, app: str, tables: Collection[str]) -> list[str]:
    """Accept these tables of the live version, and return the ones that were stale.

    The workers may run meanwhile.

    Raises:
        ConfigError: the live version lacks one of the tables.
        StateError: a reset or a repartitioning is not finished.
    """
    live = _live_version(admin, app)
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


def accept_gaps(admin: Admin, app: str) -> list[Gap]:
    """Move the live version's offsets past its present gaps, and return those. Its state stays.

    Raises:
        StateError: a worker runs, or a reset or a repartitioning is not finished.
    """
    live = _live_version(admin, app)
    if live.awaits_migration or not find_gaps(admin, live.app, live.positions):
        return []
    refuse_running(live, admin.members(live.app))
    for producer in live.producers:  # A worker that was killed may have left a transaction open.
        admin.end_transaction_of(producer)
    positions = admin.positions(live.app)
    gaps = find_gaps(admin, live.app, positions)
    metadata = {
        gap.part: encode_position(
            replace(positions[gap.part.topic, gap.part.number], offset=gap.end, log_start=0)
        )
        for gap in gaps
    }
    if gaps:
        admin.set_offsets(live.app, {gap.part: gap.end for gap in gaps}, metadata)
    return gaps


def _live_version(admin: Admin, app: str) -> Inventory:
    name = name_and_version(app).name
    live = live_inventory(admin, name, VersionLog(admin, name, refuses_hidden=True).refresh().live)
    if live.is_resetting:
        raise unfinished_reset(live.app, live.moving_to)
    return live
