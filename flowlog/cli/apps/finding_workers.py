"""Finds the HTTP address that serves an app's table, for a command that was given no `--http`.

It asks the cluster for the app's workers, or looks in the local data folder that `--data` names.
"""

from __future__ import annotations

from typing import Final

import click
from click.core import ParameterSource

from flowlog.cli.common.options import Options
from flowlog.client.mismatch import probe
from flowlog.errors import FlowlogError
from flowlog.streams.activity.reading import read_apps
from flowlog.streams.control.logs.live_versions import live_names
from flowlog.streams.transports.direct.transport import admin_of
from flowlog.web.port_keys import without_fingerprint

PROBE_S: Final = 2.0


def worker_of_folder(chosen: Options, table: str | None) -> str:
    """The address that serves this table of the folder of --data, or any table.

    Raises:
        FlowlogError: no single app has the table, or it cannot be read now.
    """
    if click.get_current_context().get_parameter_source("http") is ParameterSource.COMMANDLINE:
        raise click.UsageError("--data finds the tables by itself: leave out --http")
    holder = chosen.folder().holder
    if holder.use == "run":
        raise FlowlogError(
            f"a run (pid {holder.pid}) is changing the tables of {chosen.data_dir}",
            code="NOT_READY",
            hint="ask again when it has ended",
        )
    if holder.use == "dev":
        missing = FlowlogError(f"no worker runs on {chosen.data_dir}", code="CANNOT_CONNECT")
        return holder.http or find_worker(chosen, table, missing)
    stored = chosen.stored_tables()
    tables_by_app = {
        candidate.app: candidate for candidate in stored.tables if table in (None, candidate.name)
    }
    if not tables_by_app:
        names = ", ".join(sorted({candidate.name for candidate in stored.tables}))
        raise FlowlogError(
            f"{chosen.data_dir} has no {'tables' if table is None else f'table {table!r}'}",
            code="NO_SUCH_TABLE",
            hint=f"it has {names}" if names else "a run computes them",
            try_command="" if names else "flowlog run APP",
        )
    if len(tables_by_app) > 1:
        raise FlowlogError(
            f"several apps have {'tables' if table is None else f'a table {table!r}'}: {', '.join(sorted(tables_by_app))}",
            code="CONFIG",
            hint="SQL names a table as APP.TABLE",
            try_command="flowlog sql 'show tables'",
        )
    [stored_table] = tables_by_app.values()
    if table is not None:
        stored.check(stored_table)
    return stored_table.address


def find_worker(
    chosen: Options, table: str | None, failure: FlowlogError, preferred: str = ""
) -> str:
    """The address of a worker of the one app that has this table, or any table.

    A worker at the `preferred` address goes first, whatever its tables are.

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
        for worker in (worker for app in apps for worker in app.workers):
            if worker.report and worker.place == preferred:
                return worker.address
        addresses = {
            app.app: worker.address
            for app in apps
            for worker in app.workers
            if worker.report
            and any(table in (None, served.name) for served in worker.report.graph.tables)
        }
        addresses = {app: address for app, address in addresses.items() if app in live} or addresses
        if len(addresses) == 1:
            return addresses.popitem()[1]
        wanted = "tables" if table is None else f"a table {table!r}"
        places = ", ".join(
            f"{app} at {without_fingerprint(address)}" for app, address in addresses.items()
        )
        why = (
            f"several apps have {wanted}: {places}"
            if addresses
            else f"no worker that answers has {wanted}"
        )
        if any(app.workers for app in apps):
            failure.try_command = ""
        if not addresses and (user := cluster.settings.user) not in ("", "ANONYMOUS"):
            why += f", or the ACLs hide it from {user}; flowlog acl grant-table allows a table"
    failure.hint = f"name a worker with --http HOST:PORT; {why}"
    raise failure
