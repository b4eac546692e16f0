"""SQL and dataframes: finds the tables of the running apps, and a worker to ask for each."""

from __future__ import annotations

from flowlog.client.cluster import Cluster
from flowlog.streams.activity.reading import read_apps
from flowlog.streams.control.logs.live_versions import live_names
from flowlog.streams.topology.graph.names import name_and_version
from flowlog.streams.transports.direct.transport import admin_of


def find_tables(cluster: Cluster) -> tuple[dict[tuple[str, str], tuple[str, str]], dict[str, str]]:
    """A worker's application id and address, by app and table; and by app, why no worker answers.

    An app's name stands for its live version. Versions from 2 on are also there as `shop.v2`.
    """
    if stored := cluster.settings.stored_tables:
        return {(kept.app, kept.name): (kept.app_id, kept.address) for kept in stored}, {}
    apps = [app for app in read_apps(admin_of(cluster)) if app.workers]
    live = live_names(admin_of(cluster), [app.app for app in apps])
    named = {app.app: app for app in apps if name_and_version(app.app).version > 1}
    named |= {live[app.app]: app for app in apps if app.app in live}
    addresses = {
        (name, table.name): (app.app, worker.address)
        for name, app in named.items()
        for worker in app.workers
        if worker.report
        for table in worker.report.graph.listed_tables
    }
    silent = [
        name for name, app in named.items() if not any(member.report for member in app.workers)
    ]
    return addresses, {name: named[name].workers[0].problem for name in silent}
