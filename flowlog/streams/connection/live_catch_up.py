"""`app.caught_up` for a client, which waits for whichever version of its app is live.

The wait needs that version's graph. So if the client has other code, a worker waits in its place.
"""

from __future__ import annotations

import time
from concurrent import futures
from typing import Annotated, Final

import msgspec

from flowlog.base.background import in_background
from flowlog.client.errors import TIMED_OUT, ClientError, is_transient
from flowlog.errors import FlowlogError
from flowlog.streams.errors import StateError
from flowlog.streams.queries.local import PAUSE_S, QueryService
from flowlog.streams.queries.version_tables import OtherVersionTables, VersionTables
from flowlog.web.client import open_request

from .catching_up import CatchUp
from .kafka import KafkaConnection

PATH: Final = "/v1/waits"
"""The endpoint at which a worker waits for a client."""
WAIT_MAX_S: Final = 86_400.0
GRACE_S: Final = 15.0
"""A worker may answer this long after the timeout; see `Settling.extra_s`."""


class CatchUpRequest(msgspec.Struct, frozen=True):
    """A client's request to a worker of the version with the application id `app`."""

    app: str
    timeout_s: Annotated[float, msgspec.Meta(ge=0, le=WAIT_MAX_S)]
    sinks: bool


class CatchUpAnswer(msgspec.Struct, frozen=True):
    """A worker's answer: what it still waited for at the timeout; "" if the app has caught up."""

    waits_for: str


class LiveCatchUp(CatchUp):
    """One wait for the live version to catch up. After a switch, it waits for the new one."""

    def __init__(
        self, connection: KafkaConnection, queries: QueryService, timeout_s: float, *, sinks: bool
    ) -> None:
        super().__init__(connection, queries, timeout_s, sinks=sinks)
        self._service = connection.live_tables
        self._has_sinks = sinks
        self._end_s = time.monotonic() + timeout_s
        self._tables: VersionTables | None = None

    def run(self) -> None:
        while not self.cancelled.is_set():
            try:
                self._tables = tables = self._service.tables_of(self._service.versions.current())
            except ClientError as error:
                if not is_transient(error):
                    raise
                self.cancelled.wait(PAUSE_S)
                continue
            try:
                if isinstance(tables, OtherVersionTables):
                    return self._let_workers_wait(tables)
                return super().run()
            except FlowlogError:
                self._connection.check_open()
                if self._service.versions.current() == tables.live:
                    raise

    def _maybe_check_version(self) -> None:
        assert self._tables is not None
        self._tables.check_live()

    def _let_workers_wait(self, tables: OtherVersionTables) -> None:
        note = self._service.version_note()
        self.waits_for = f"a worker that serves queries{note}"
        while not self.cancelled.is_set():
            tables.owners.refresh()
            for address in sorted(tables.owners.addresses()):
                answer = self._answer_of(address, tables)
                if isinstance(answer, str):
                    self.waits_for = f"a worker: {answer}{note}"
                elif answer.waits_for:
                    self.waits_for = answer.waits_for + note
                    raise self.timeout_error()
                else:
                    return
            self._check_still_wanted()
            self.cancelled.wait(PAUSE_S)

    def _answer_of(self, address: str, tables: OtherVersionTables) -> CatchUpAnswer | str:
        """Ask one worker. If it hangs, a switch still ends the wait."""
        if self.cancelled.is_set():
            return "the wait was cancelled"
        asking = in_background(lambda: self._ask(address, tables), "flowlog-catch-up")
        self._extra_s = GRACE_S
        try:
            while not futures.wait([asking], PAUSE_S).done:
                self._check_still_wanted()
                if self.cancelled.is_set():
                    return "the wait was cancelled"
            return asking.result()
        finally:
            self._extra_s = 0.0

    def _check_still_wanted(self) -> None:
        self._connection.check_open()
        self._maybe_check_version()

    def _ask(self, address: str, tables: OtherVersionTables) -> CatchUpAnswer | str:
        left_s = min(max(0.0, self._end_s - time.monotonic()), WAIT_MAX_S)
        body = msgspec.json.encode(CatchUpRequest(tables.live.app, left_s, self._has_sinks))
        access = self._connection.cluster.settings.http
        try:
            with open_request(
                access, address, "POST", PATH, body, timeout_s=left_s + GRACE_S
            ) as response:
                answer = response.read()
            if response.status == 200:
                return msgspec.json.decode(answer, type=CatchUpAnswer)
        except (OSError, msgspec.MsgspecError) as error:
            return f"{address} does not respond: {error}"
        return f"{address} says: {answer[:500].decode(errors='replace')}"


def wait_for_client(
    connection: KafkaConnection, queries: QueryService, request: CatchUpRequest
) -> CatchUpAnswer:
    """Carry out a client's request in a worker. It blocks, and raises as `CatchUp.run`."""
    if request.app != connection.topology.app:
        raise StateError(f"this is a worker of {connection.topology.app}, not {request.app}")
    wait = CatchUp(connection, queries, request.timeout_s, sinks=request.sinks)
    try:
        wait.run_in_time()
    except ClientError as error:
        if error.code != TIMED_OUT:
            raise
        return CatchUpAnswer(wait.waits_for)
    finally:
        wait.cancelled.set()
    return CatchUpAnswer("")
