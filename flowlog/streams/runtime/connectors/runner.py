"""Gives each connector a thread, and starts it again after errors that may pass."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Sequence
from math import inf
from typing import Final

import msgspec

from flowlog.base.logs import shortened
from flowlog.client.cluster import Cluster
from flowlog.client.errors import TOPIC_NOT_FOUND, ClientError, is_transient
from flowlog.client.settings import ClientSettings
from flowlog.errors import FlowlogError
from flowlog.registry.errors import RegistryError
from flowlog.streams.activity.connector_status import ConnectorStatus, member_client_id
from flowlog.streams.connectors.protocols import ConnectorError, RetryLaterError
from flowlog.streams.ports import CommitRefusedError
from flowlog.streams.runtime.results.failures import line_of_user
from flowlog.streams.topology.connectors import DeclaredConnector, DeclaredSink, DeclaredSource

from .endpoint import Endpoint
from .member import ConnectorMember
from .positions import prepare_positions
from .sinking import run_sink
from .sourcing import run_source
from .turn import Turn

log: Final = logging.getLogger("flowlog.streams.connectors")

RETRY_PAUSE_S: Final = 0.2, 10.0
"""The first pause, which doubles up to the longest."""
ASKED_PAUSE_MAX_S: Final = 3_600.0
CLOSE_WAIT_S: Final = 10.0
_ERROR_CHARACTERS: Final = 500
_BUGS: Final = (
    ArithmeticError,
    AssertionError,
    AttributeError,
    ImportError,
    LookupError,
    NameError,
    NotImplementedError,
    TypeError,
    ValueError,
)


class Connectors:
    """A worker's connectors. They outlast its sessions, and hold up no task."""

    def __init__(self, settings: ClientSettings, declared: Sequence[DeclaredConnector]) -> None:
        """Nothing connects yet."""
        self._stop = threading.Event()
        self._threads = [_ConnectorThread(settings, one, self._stop) for one in declared]
        self._has_started = False
        self.endpoints = [one.endpoint for one in self._threads if one.endpoint.path]
        """What the worker's HTTP port has to serve."""

    def follow(self, *, app: str, address: str, is_live: bool) -> None:
        """Start them once the app's version is live. Raises the error of one that has failed.

        `address`: of the worker's HTTP port, or "".
        """
        if is_live and not self._has_started:
            self._has_started = True
            for thread in self._threads:
                thread.client_id = member_client_id(app, address)
                thread.start()
        for thread in self._threads:
            if thread.failure is not None:
                raise thread.failure

    def statuses(self) -> list[ConnectorStatus]:
        """Copies; for any thread."""
        return [msgspec.structs.replace(thread.status) for thread in self._threads]

    def close(self) -> None:
        """Let them write what they have. One that hangs is left behind; its successor fences it."""
        self._stop.set()
        end_s = time.monotonic() + CLOSE_WAIT_S
        for thread in self._threads if self._has_started else ():
            thread.join(max(0.0, end_s - time.monotonic()))
            if thread.is_alive():
                log.warning("%s has not stopped in %d s", thread.status.name, CLOSE_WAIT_S)


class _ConnectorThread(threading.Thread):
    def __init__(
        self, settings: ClientSettings, connector: DeclaredConnector, stop: threading.Event
    ) -> None:
        super().__init__(name=f"flowlog-{connector.name}", daemon=True)
        self.status = _new_status(connector)
        self.failure: FlowlogError | None = None
        self.client_id = ""
        self.endpoint = Endpoint(connector.info if isinstance(connector, DeclaredSource) else None)
        self._cluster = Cluster(settings)
        self._connector = connector
        self._stopping = stop
        self._member: ConnectorMember | None = None
        self._pause_s, self._failed_s = RETRY_PAUSE_S[0], -inf

    def run(self) -> None:
        try:
            while not self._stopping.is_set():
                try:
                    self._take_turn()
                except Exception as error:
                    self._note_error(error)
        except FlowlogError as error:
            self.status.state, self.status.error = "failed", _text(error)
            self.failure = error
            if self._stopping.is_set():  # Nobody asks for it any more.
                log.error("%s", error)
        finally:
            self._leave()

    def _take_turn(self) -> None:
        connector, status = self._connector, self.status
        member = self._member = self._member or self._join()
        turn = Turn(self._cluster, member, self._stopping)
        if status.state == "retrying":
            turn.wait(self._pause_s)
        if turn.is_over:
            return
        if member is not None and not member.partitions:
            status.state, status.error = "standby", ""
            turn.wait(inf)
        elif isinstance(connector, DeclaredSink):
            run_sink(connector, turn, status)
        else:
            run_source(connector, turn, status, self.endpoint)

    def _join(self) -> ConnectorMember | None:
        connector, settings = self._connector, self._cluster.settings
        if self.status.state == "retrying":
            self._stopping.wait(RETRY_PAUSE_S[0])
        if isinstance(connector, DeclaredSink):
            return ConnectorMember(settings, connector.group, connector.topic.name, self.client_id)
        if connector.info.on_every_worker:
            return None
        prepare_positions(self._cluster, connector)
        return ConnectorMember(settings, connector.group, connector.positions_topic, self.client_id)

    def _note_error(self, error: Exception) -> None:
        """Raises FlowlogError if no retry would help."""
        status, connector = self.status, self._connector
        what = f"{status.kind} {connector.app}/{status.name}"
        if isinstance(error, _BUGS) and not isinstance(error, OSError):
            place = line_of_user(error)
            raise ConnectorError(
                f"{what}: {_text(error)}", hint=place and f"raised at {place}"
            ) from error
        if isinstance(error, ConnectorError):
            raise ConnectorError(f"{what}: {error}", hint=error.hint) from error
        if isinstance(error, FlowlogError) and not _may_pass(error):
            raise error
        first_s, longest_s = RETRY_PAUSE_S
        before_s, self._failed_s = self._failed_s, time.monotonic()
        is_repeated = self._failed_s - before_s < 3 * longest_s
        self._pause_s = min(longest_s, 2 * self._pause_s) if is_repeated else first_s
        if isinstance(error, RetryLaterError):
            self._pause_s = min(ASKED_PAUSE_MAX_S, max(first_s, error.after_s))
        status.state, status.error = "retrying", _text(error)
        status.retries += 1
        log.debug("%s failed", what, exc_info=error)
        log.warning("%s: %s; trying again in %g s", what, status.error, self._pause_s)
        if isinstance(error, ClientError):
            self._cluster.reconnect()

    def _leave(self) -> None:
        if self._member is not None:
            self._member.close()


def _may_pass(error: FlowlogError) -> bool:
    if isinstance(error, ClientError):  # A new topic may be unknown to some broker.
        return is_transient(error) or error.code == TOPIC_NOT_FOUND
    if isinstance(error, RegistryError):
        return error.may_pass
    return isinstance(error, CommitRefusedError)


def _text(error: Exception) -> str:
    is_plain = isinstance(error, FlowlogError | RetryLaterError)
    text = str(error) if is_plain else f"{type(error).__name__}: {error}"
    return shortened(" ".join(text.split()), _ERROR_CHARACTERS)


def _new_status(connector: DeclaredConnector) -> ConnectorStatus:
    info = connector.info
    return ConnectorStatus(
        name=connector.name,
        kind=connector.kind,
        description=info.description,
        guarantee=info.guarantee,
        topic=connector.topic.name,
        group=connector.group,
    )
