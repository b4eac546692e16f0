"""Web console: finds the apps among the consumer groups, and reads their activity.

An app's *activity* is what its workers report over HTTP, such as tasks, rates and errors. It is
read when a page asks, and shared between pages.
"""

from __future__ import annotations

import json
import threading
import time
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from flowlog.client.access.people import Actor
from flowlog.client.cluster import Cluster
from flowlog.client.errors import ClientError
from flowlog.errors import FlowlogError
from flowlog.streams.activity.reading import (
    TIMEOUT_S,
    activity_of,
    connector_workers,
    other_addresses,
)
from flowlog.streams.activity.summary import AppActivity
from flowlog.streams.control.logs.app_logs import read_stale_tables
from flowlog.streams.stored.positions import decode_position
from flowlog.streams.topology.graph.names import name_and_version
from flowlog.streams.topology.identity.definition import Staleness
from flowlog.streams.transports.direct.transport import admin_of

from .sample import UNREADABLE_WHY, GroupSample, Sample
from .workers import ask_worker

SHARED_S: Final = 1.0
"""A reading serves all pages for so long."""
STALE_SHARED_S: Final = 15.0
"""Which tables are stale changes only with a deploy or a command."""
SPAN_S: Final = 7.0
"""Rates cover at most this time."""


class Activities:
    """A reader of what the workers of apps report, which keeps it briefly for other pages.

    Thread-safe. Its methods raise `ClientError` if the cluster does not respond.
    """

    def __init__(self, cluster: Cluster, workers: Sequence[str], actor: Actor) -> None:
        """`workers`: see `MountedConsole`."""
        self._cluster = cluster
        self._actor = actor
        self._workers = workers
        self._readings: dict[str, list[tuple[float, AppActivity]]] = {}
        self._stale: dict[str, tuple[float, Mapping[str, Staleness]]] = {}
        self._locks: defaultdict[str, threading.Lock] = defaultdict(threading.Lock)

    def apps(self, sample: Sample) -> dict[str, GroupSample]:
        """The groups that are apps. One without a commit is known only through its worker."""
        own = set()
        for address in self._workers:
            with suppress(FlowlogError, ValueError, KeyError, TypeError):
                settings = self._cluster.settings
                answer = ask_worker(settings, address, "/v1/topology", timeout_s=TIMEOUT_S)
                own.add(json.loads(answer)["app"])
        groups = sample.read_groups()
        apps = {name: group for name, group in groups.items() if group.is_app or name in own}
        known = tuple(f"{name_and_version(name).name}." for name in apps)
        others = [name for name in groups if not name.startswith(known)]
        with suppress(ClientError):  # A silent coordinator must not hide the other apps.
            for name in connector_workers(admin_of(self._cluster), others):
                apps[name] = groups.get(name) or _without_steps(name, groups)
        return apps

    def group_of(self, sample: Sample, app: str) -> GroupSample:
        """Raises APP_NOT_FOUND, or NOT_READY if the group's commits would tell and cannot be read."""
        group = sample.read_groups().get(app)
        if group is None or not group.is_app:
            group = self.apps(sample).get(app)
        if group is None and app in sample.unreadable_groups:
            message = f"cannot read the offsets of {app!r}"
            raise FlowlogError(message, code="NOT_READY", hint=UNREADABLE_WHY)
        if group is None:
            hint = "an app is listed once a worker has committed a record"
            raise FlowlogError(f"no app {app!r}", code="APP_NOT_FOUND", hint=hint)
        return group

    def stale_tables(self, app: str) -> Mapping[str, Staleness]:
        """The app's stale tables.

        Empty if the definition log cannot be read: other problems must still be shown.
        """
        with self._locks[app]:
            now_s = time.monotonic()
            if app not in self._stale or now_s - self._stale[app][0] > STALE_SHARED_S:
                found: Mapping[str, Staleness] = {}
                with suppress(FlowlogError):
                    found = read_stale_tables(admin_of(self._cluster), app)
                self._stale[app] = now_s, found
            return self._stale[app][1]

    def read(self, group: GroupSample) -> AppActivity:
        """What the app's workers report now. The first reading in a while has no rates."""
        app = group.summary.group_id
        with self._locks[app]:
            now_s = time.monotonic()
            kept = [
                reading for reading in self._readings.get(app, ()) if now_s - reading[0] < SPAN_S
            ]
            if kept and now_s - kept[-1][0] < SHARED_S:
                return kept[-1][1]
            members = admin_of(self._cluster).members(app)
            commits = (group.commits or {}).values() if members else ()
            positions = [
                p for commit in commits if (p := decode_position(commit.metadata, commit.offset))
            ]
            before = kept[0][1] if kept else None
            access = self._cluster.settings.http
            others = other_addresses(admin_of(self._cluster), app, members, positions)
            activity = activity_of(
                app,
                members,
                positions,
                before,
                others,
                access=access,
                candidates=self._workers,
                actor=self._actor,
            )
            self._readings[app] = [*kept, (time.monotonic(), activity)]
            return activity


def _without_steps(app: str, groups: Mapping[str, GroupSample]) -> GroupSample:
    """An app with only connectors has no group of its own. Its lag is that of its sinks."""
    own = [
        group for name, group in groups.items() if name.startswith(f"{name_and_version(app).name}.")
    ]
    sinks = [group for group in own if group.summary.group_id.endswith("-sink")]
    is_known = all(sink.lag().lag is not None for sink in sinks)
    lags = {part: lag for sink in sinks for part, lag in sink.lags.items() if is_known}
    return GroupSample(replace(own[0].summary, group_id=app), {}, lags, None)
