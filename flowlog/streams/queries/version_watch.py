"""Keeps a client informed of which version of its app is live, without a request for each query.

A replaced worker that hangs goes on answering with its last rows. So an answer counts only if the
version log has named its version within a lease, which is shorter than a rebuild needs to switch.
"""

from __future__ import annotations

import logging
import threading
import time
from concurrent.futures import Future, wait
from math import inf
from typing import Final, NamedTuple

from flowlog.base.background import in_background
from flowlog.base.logs import PERIOD_S
from flowlog.client.errors import NOT_ALLOWED, ClientError
from flowlog.errors import FlowlogError
from flowlog.streams.control.logs.app_logs import VersionLog
from flowlog.streams.ports import Admin
from flowlog.streams.stored.versions import Versions
from flowlog.streams.topology.graph.names import application_id, name_and_version

log: Final = logging.getLogger("flowlog.streams.connection")

LEASE_S: Final = 1.0
BUILDING_LEASE_S: Final = 0.5
"""While a version is being built. Once the live one is asked to stop, there is no lease."""
HIDDEN_LEASE_S: Final = 60.0
"""If the ACLs hide the version log. A broker may log each refusal."""
READ_WAIT_S: Final = 1.0
"""How long a query waits for the version log before it goes by the last known version."""


class LiveVersion(NamedTuple):
    """A version for as long as it is live. After a rollback, its number may come again.

    since: the number of the log entry that made it live.
    """

    app: str
    since: int = 0


class _Lease(NamedTuple):
    """The result of one read of the version log."""

    live: LiveVersion
    read_s: float
    duration_s: float

    def covers(self, time_s: float) -> bool:
        return time_s - self.read_s <= self.duration_s


class _SwitchLog(VersionLog):
    """A version log that also remembers the entry of the last switch."""

    switch_number = 0

    def take(self, offset: int, entry: Versions) -> None:
        before = self.versions.live
        super().take(offset, entry)
        if self.versions.live != before:
            self.switch_number = self.versions.number

    def forget(self) -> None:
        self.versions = Versions()
        self.switch_number = 0


class VersionWatch:
    """A cache of the live version of a client's app. Any thread may use it.

    It reads the version log only while it is used. If the ACLs hide that log, the client's own
    version counts as live.
    """

    def __init__(self, admin: Admin, own_app: str) -> None:
        """`own_app`: the application id of the client's code."""
        self.own_app = own_app
        self.is_hidden = False
        """Whether the ACLs have hidden the version log from the last read."""
        self._name, self._own_version = name_and_version(own_app)
        self._log = _SwitchLog(admin, self._name, refuses_hidden=True)
        self._lock = threading.Lock()
        self._lease: _Lease | None = None
        self._reading: Future[None] | None = None
        self._started_s = self._next_warning_s = -inf
        self._problem = ""
        """Why the last read has failed, if it has."""

    def last_known(self) -> LiveVersion | None:
        """The version of the last read, or None before the first. It does not block."""
        lease = self._lease
        now_s = time.monotonic()
        if lease is None or now_s - self._started_s > lease.duration_s / 2:
            self._start_read()
        return None if lease is None else lease.live

    def is_own_for_sure(self) -> bool:
        """Whether `current` would return the client's own version at once."""
        lease = self._lease
        return bool(lease and lease.live.app == self.own_app and lease.covers(time.monotonic()))

    def current(self, asked_s: float | None = None) -> LiveVersion:
        """A version that has been live at or after `asked_s`, which is now by default.

        If the cluster is away, that is the last known one, unless a switch was under way.

        Raises:
            FlowlogError: the version log cannot be read, and no known version can stand in.
        """
        asked_s = time.monotonic() if asked_s is None else asked_s
        while (lease := self._lease) is None or not lease.covers(asked_s):
            reading = self._start_read()
            if lease is None or not lease.duration_s:
                reading.result()
                continue
            left_s = 0.0 if self._problem else self._started_s + READ_WAIT_S - time.monotonic()
            if not wait([reading], max(0.0, left_s)).done or reading.exception():
                self._warn(lease.live)
                break
        return lease.live

    @property
    def topic(self) -> str:
        """The name of the version log."""
        return self._log.part.topic

    def both_versions(self, live: LiveVersion) -> str:
        """The part of an error that names the live version and the client's."""
        number = name_and_version(live.app).version
        return (
            f"version {number} of {self._name} is live, and this code has version"
            f" {self._own_version}"
        )

    def _start_read(self) -> Future[None]:
        """The read that is under way, or a new one. A failed one stands for a moment."""
        with self._lock:
            last = self._reading
            now_s = time.monotonic()
            is_paused = self._problem and now_s - self._started_s < READ_WAIT_S
            if last is None or (last.done() and not is_paused):
                self._started_s = now_s
                last = self._reading = in_background(lambda: self._read(now_s), "flowlog-version")
            return last

    def _read(self, started_s: float) -> None:
        try:
            versions = self._log.refresh()
        except FlowlogError as error:
            self.is_hidden = isinstance(error, ClientError) and error.code == NOT_ALLOWED
            if not self.is_hidden:
                self._problem = str(error)
                raise
            live = self._lease.live if self._lease else LiveVersion(self.own_app)
            self._lease = _Lease(live, started_s, HIDDEN_LEASE_S)
        else:
            live = LiveVersion(application_id(self._name, versions.live), self._log.switch_number)
            self._lease = _Lease(live, started_s, _lease_s(versions))
            self.is_hidden = False
        self._problem = ""

    def _warn(self, live: LiveVersion) -> None:
        if time.monotonic() >= self._next_warning_s:  # A program's own logging has no limit.
            self._next_warning_s = time.monotonic() + PERIOD_S
            problem = self._problem or "the cluster does not respond"
            log.warning("cannot check that %s is still the live version: %s", live.app, problem)


def _lease_s(versions: Versions) -> float:
    if versions.step in ("stopping", "handover"):
        return 0.0
    return BUILDING_LEASE_S if versions.next else LEASE_S
