"""Finds which running version of an app is live, so that the name "shop" can stand for "shop.v2"."""

from __future__ import annotations

from collections.abc import Collection

from flowlog.client.errors import NOT_ALLOWED, ClientError
from flowlog.streams.ports import Admin
from flowlog.streams.topology.graph.names import application_id, name_and_version

from .app_logs import VersionLog


def live_names(admin: Admin, running: Collection[str]) -> dict[str, str]:
    """The app's name for each of these application ids that is live, such as {"shop.v2": "shop"}.

    If the ACLs hide an app's versions, the name stands for version 1.

    Raises:
        ClientError: the cluster does not respond.
    """
    live = {name_and_version(app).name: 1 for app in running}
    for name in {name for name, version in map(name_and_version, running) if version > 1}:
        try:
            live[name] = VersionLog(admin, name).refresh().live
        except ClientError as error:
            if error.code != NOT_ALLOWED:
                raise
    names = {application_id(name, version): name for name, version in live.items()}
    return {app: names[app] for app in running if app in names}
