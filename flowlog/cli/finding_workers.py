"""Finds a worker to query through the cluster, when no address is given."""

from __future__ import annotations

from typing import Final

from flowlog.client.mismatch import probe
from flowlog.errors import FlowlogError
from flowlog.streams.activity.reading import read_apps
from flowlog.streams.control.logs.live_versions import live_names
from flowlog.streams.transports.direct.transport import admin_of

from .options import Options

PROBE_S: Final = 2.0


def find_worker(chosen: Options, table: str | None, failure: FlowlogError) -> str:
    """The address of a worker of the one app that has this table, or any table.

    Raises:
        FlowlogError: `failure`, that of the default address, with a hint that says why not.
    """
    try:
        cluster = chosen.cluster()
        probe(cluster.settings.addresses(), PROBE_S)
        apps = read_apps(admin_of(cluster))
        live = live_names(admin_of(cluster), [app.app for app in apps if app.workers])
    except FlowlogError as error:
        why = f"the cluster cannot be asked for one ({error})"
    else:
        found = {
            app.app: worker.address
            for app in apps
            for worker in app.workers
            if worker.report and any(table in (None, t.name) for t in worker.report.graph.tables)
        }
        found = {app: address for app, address in found.items() if app in live} or found
        if len(found) == 1:
            return found.popitem()[1]
        wanted = "tables" if table is None else f"a table {table!r}"
        places = ", ".join(f"{app} at {address}" for app, address in found.items())
        why = (
            f"several apps have {wanted}: {places}"
            if found
            else f"no worker that answers has {wanted}"
        )
        if any(app.workers for app in apps):
            failure.try_command = ""
    failure.hint = f"name a worker with --http HOST:PORT; {why}"
    raise failure
