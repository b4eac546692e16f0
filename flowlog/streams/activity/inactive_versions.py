"""Monitoring: finds the versions of an app that have a consumer group but are not the live one.

A rebuild runs a new version beside the live one. The lag of inactive versions is expected.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator
from typing import Literal

from msgspec import Struct

from flowlog.base.text_values import format_time
from flowlog.client.errors import NOT_ALLOWED, ClientError
from flowlog.streams.control.logs.app_logs import VersionLog
from flowlog.streams.ports import Admin
from flowlog.streams.stored.versions import Versions
from flowlog.streams.topology.graph.names import application_id, name_and_version

InactiveState = Literal["building", "held", "kept", "replaced"]


class InactiveVersion(Struct, frozen=True):
    """A version of an app that has a consumer group but is not the live one.

    `app` and `live` are application ids. `text` tells the user what the version is.
    """

    app: str
    live: str
    state: InactiveState
    text: str


def inactive_versions(name: str, versions: Versions, now_ms: int) -> dict[str, InactiveVersion]:
    """The versions that are not live, by application id."""
    inactive = {}
    live = application_id(name, versions.live)
    for version, state, text in _states(versions, now_ms):
        app = application_id(name, version)
        inactive[app] = InactiveVersion(app, live, state, f"version {version} of {name} {text}")
    return inactive


def read_inactive(admin: Admin, app: str) -> dict[str, InactiveVersion]:
    """The inactive versions of the app that has this application id; none if the ACLs hide its
    versions.
    """
    name = name_and_version(app).name
    try:
        return inactive_versions(name, VersionLog(admin, name).refresh(), admin.clock.now_ms())
    except ClientError as error:
        if error.code != NOT_ALLOWED:
            raise
        return {}


def inactive_among(admin: Admin, groups: Collection[str]) -> dict[str, InactiveVersion]:
    """The inactive versions among these groups.

    It asks only about the apps that have several of these groups.
    """
    inactive: dict[str, InactiveVersion] = {}
    for name, count in Counter(name_and_version(group).name for group in groups).items():
        if count > 1:
            inactive |= read_inactive(admin, name)
    return inactive


def _states(versions: Versions, now_ms: int) -> Iterator[tuple[int, InactiveState, str]]:
    if versions.is_rollback:
        yield versions.next, "building", "is catching up for a rollback"
    elif versions.is_held:
        yield versions.next, "held", "is held until it is promoted or its rebuild is aborted"
    elif versions.next:
        yield versions.next, "building", "is being built, or waits to be promoted"
    if (previous := versions.previous) and previous.version != versions.next:
        if previous.until_ms > now_ms:
            until = format_time(previous.until_ms // 1000 * 1000)
            yield previous.version, "kept", f"is kept for a rollback until {until}"
        else:
            yield previous.version, "replaced", "has been replaced, and is waiting to be deleted"
