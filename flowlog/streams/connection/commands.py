"""The client side of event sourcing: sends commands to an `app.aggregate`, and reads its states.

The blocking methods come first; async ones wrap them.

An *outcome* is the record with which a worker answers a command.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from typing import Any, Final
from uuid import uuid4

import msgspec

from flowlog.base.awaiting import result_of
from flowlog.base.background import in_background, new_future
from flowlog.client.records import OutgoingRecord, ReceivedRecord
from flowlog.streams.durations import Duration
from flowlog.streams.errors import (
    CommandError,
    OutcomeUnknown,
    Reject,
    StateError,
    VersionConflict,
)
from flowlog.streams.operators.event_sourcing import command_records as records
from flowlog.streams.operators.event_sourcing import sealed_events as sealed
from flowlog.streams.operators.event_sourcing.metadata import metadata_headers
from flowlog.streams.queries.event_history import EventHistory, HistoryEntry
from flowlog.streams.queries.live_tables import LiveTables
from flowlog.streams.queries.local import QueryService
from flowlog.streams.queries.reading import Reader, encode_key, naming_versions, read_options
from flowlog.streams.queries.texts import Time, time_span
from flowlog.streams.queries.write_tokens import Write, checksum_of
from flowlog.streams.serdes.round_trip import ENCODING_ERRORS
from flowlog.streams.topology.graph.nodes import DeciderNode

from .connection import Connection
from .following import Batch
from .records import Sent

KNOWN_KEYS: Final = 10_000
"""A connection remembers the latest version of so many keys, to read its own writes."""
STORE_WAIT_S: Final = 5.0
"""A worker writes its stores just after the commit that has the outcome."""
STORE_CHECK_S: Final = 0.002
ERASED_AFTER_S: Final = 0.05
"""If a store lacks a version for this long, the key may have been erased."""
_UNREADABLE: Final = StateError, ValueError, msgspec.DecodeError
"""The errors of an event that does not fit the code."""


@dataclass(frozen=True)
class Outcome[S]:
    """The result of a command that was accepted.

    Attributes:
        events: its events; there may be none. An event whose class only newer code has is a dict.
        version: how many events the key has had, with these.
        state: the state after them.
        is_repeated: whether its id was known, so that this is the outcome of an earlier command.
        token: a text for the `after=` of a read, also in another process or over HTTP.
    """

    events: list[Any]
    version: int
    state: S
    is_repeated: bool = False
    token: str = field(default="", compare=False, repr=False)


class Commands:
    """A client that sends one aggregate's commands on a connection, and reads its states.

    Any thread may use it.
    """

    def __init__(self, connection: Connection, node: DeciderNode) -> None:
        self._connection = connection
        self._node = node
        self._model = node.model
        self._state_serde = node.user_serde(connection.topology.app)
        self._lock = threading.Lock()
        self._following: Future[object] | None = None
        self._token = uuid4().hex.encode()
        self._numbers = count()
        self._waiting: dict[bytes, Future[ReceivedRecord]] = {}
        self._versions: dict[bytes, tuple[int, int]] = {}
        """By key, its erasure epoch and its version, which begins again after an erasure."""
        self._history = EventHistory(
            node,
            connection.admin,
            lambda: connection.identity(node.events.topic).partition_count,
            known_version=self._known_version,
            check=connection.check_open,
        )
        self._secrets = self._history.secrets
        queries = connection.queries
        self._live = queries if isinstance(queries, LiveTables) else None

    # Commands

    def request(
        self,
        key: Any,
        command: object,
        id: str | None,
        expected_version: int | None,
        metadata: Mapping[str, str] | None = None,
    ) -> OutgoingRecord:
        """The record of a command. Raises CommandError or ConfigError for one that cannot be sent."""
        reply = b"%s-%d" % (self._token, next(self._numbers))
        try:
            headers = records.command_headers(id=id, expected_version=expected_version, reply=reply)
            headers += tuple(metadata_headers(metadata))
            value = self._model.commands.encode(command)
        except (*ENCODING_ERRORS, StateError) as error:
            raise CommandError(str(error)) from None
        return OutgoingRecord(self._key_bytes(key), value, headers)

    def execute(self, request: OutgoingRecord, timeout_s: float) -> Outcome[Any]:
        """See `Aggregate.execute`."""
        end_s = time.monotonic() + timeout_s
        with self._naming_versions():
            with self._awaiting(request, timeout_s):
                self._follow().result(timeout_s)
                answer = self._send(request).result(end_s - time.monotonic())
            return self._outcome_of_any_version(answer)

    async def execute_async(self, request: OutgoingRecord, timeout_s: float) -> Outcome[Any]:
        """See `Aggregate.execute`."""
        end_s = time.monotonic() + timeout_s
        with self._naming_versions():
            with self._awaiting(request, timeout_s):
                await result_of(self._follow(), timeout_s)
                for pinned in self._connection.starting_feeds():  # They get this command's changes.
                    await result_of(pinned, end_s - time.monotonic())
                answer = await result_of(self._send(request), end_s - time.monotonic())
            is_own = self._live is None or self._live.versions.is_own_for_sure()
            if is_own and (outcome := self._outcome(answer)) is not None:
                return outcome
            return await result_of(
                in_background(partial(self._outcome_of_any_version, answer), "flowlog-history")
            )

    @contextmanager
    def _awaiting(self, request: OutgoingRecord, timeout_s: float) -> Iterator[None]:
        """The context in which a command is sent, and its outcome is waited for."""
        if self._live is not None:
            self._live.versions.last_known()  # The version log is read while the worker decides.
        try:
            yield
        except OutcomeUnknown:  # It is a TimeoutError, and has a better reason.
            raise
        except TimeoutError:
            raise self._unknown(request, timeout_s) from None
        finally:
            self._forget(request)

    def _naming_versions(self) -> AbstractContextManager[None]:
        """The live version may lack a command, or have events that this code does not know."""
        return naming_versions(self._connection.queries, CommandError, OutcomeUnknown, *_UNREADABLE)

    def _follow(self) -> Future[object]:
        """Done when the outcomes are being read. After a failure the next call starts again."""
        with self._lock:
            known = self._following
            if known is None or (known.done() and known.exception() is not None):
                topics = [self._model.topics.outcomes]
                follow = self._connection.follow
                known = self._following = in_background(
                    lambda: follow(topics, self._on_outcomes, self._on_error), "flowlog-outcomes"
                )
            return known

    def _send(self, request: OutgoingRecord) -> Future[ReceivedRecord]:
        reply = _reply_of(request)
        answer: Future[ReceivedRecord] = new_future()
        self._waiting[reply] = answer
        if self._following is None:  # `_on_error` has just run.
            self._connection.check_open()
            raise OutcomeUnknown(f"the outcomes of {self._model.name} cannot be read")

        def on_sent(sent: Future[Sent]) -> None:
            error = sent.exception()
            if error is not None and self._waiting.pop(reply, None) is not None:
                answer.set_exception(error)

        self._connection.send(self._model.topics.commands, request).add_done_callback(on_sent)
        return answer

    def _forget(self, request: OutgoingRecord) -> None:
        self._waiting.pop(_reply_of(request), None)

    def _on_outcomes(self, batch: Batch) -> None:
        for record in batch.records:
            for name, value in record.headers:
                if name == records.REPLY and (answer := self._waiting.pop(value or b"", None)):
                    answer.set_result(record)

    def _on_error(self, error: Exception) -> None:
        with self._lock:
            self._following = None
        with suppress(KeyError):
            while True:
                _, answer = self._waiting.popitem()
                answer.set_exception(OutcomeUnknown(f"no outcome has come, and {error}"))

    def _unknown(self, request: OutgoingRecord, timeout_s: float) -> OutcomeUnknown:
        key = self._node.state_key_serde.decode(request.key or b"")
        return OutcomeUnknown(f"{self._model.name} gave no outcome for {key!r} in {timeout_s:g} s")

    def _outcome_of_any_version(self, answer: ReceivedRecord) -> Outcome[Any]:
        """The outcome that an answer holds. If its state does not fit the code, the events give one."""
        outcome = self._outcome(answer)
        if outcome is None or (self._live and self._live.is_known_misfit(self._node.name)):
            return self._outcome_from_events(answer)
        return outcome

    def _outcome(self, answer: ReceivedRecord) -> Outcome[Any] | None:
        """The outcome that an answer holds.

        None if the state has to be made from the events: it is large, or of an earlier type.
        """
        verdict = records.decode_verdict(answer.value or b"")
        self._note_version(
            answer.key or b"", sealed.erasure_epoch_in(dict(answer.headers)), verdict.version
        )
        if verdict.status == "rejected":
            raise Reject(verdict.reason)
        if verdict.status == "conflict":
            raise VersionConflict(verdict.reason, verdict.version)
        if verdict.status == "invalid":
            raise CommandError(
                f"the worker cannot read the command, so nothing has changed: {verdict.reason}",
                hint="it runs other code than this program. Deploy the workers before the programs"
                " that send a new command. Then send it again; the same id= is safe",
            )
        if verdict.status != "accepted":
            raise CommandError(
                verdict.reason,
                hint="nothing has changed, and the worker's log has the traceback. Correct the"
                " command or its function, and send it again; the same id= is safe",
            )
        for name, value in answer.headers:
            if name == records.STATE and value is not None:
                with suppress(StateError):
                    return self._accepted(answer, verdict, self._state_serde.decode(value))
        return None

    def _outcome_from_events(self, answer: ReceivedRecord) -> Outcome[Any]:
        verdict = records.decode_verdict(answer.value or b"")
        key = answer.key or b""
        queries = self._connection.queries
        _, state = self._history.state_at(key, queries, version=verdict.version)
        return self._accepted(answer, verdict, state)

    def _accepted[S](
        self, answer: ReceivedRecord, verdict: records.Verdict, state: S
    ) -> Outcome[S]:
        decode = self._model.events.decode_any
        stored = (value or b"" for name, value in answer.headers if name == records.EVENT)
        try:
            events = list(map(decode, stored))
        except _UNREADABLE as error:
            error.args = (f"the command was accepted, but its events cannot be read: {error}",)
            raise
        return Outcome(events, verdict.version, state, verdict.repeated, self._token_of(answer))

    def _token_of(self, answer: ReceivedRecord) -> str:
        """An outcome has the same partition number as its command."""
        topic = self._model.topics.commands
        offset = dict(answer.headers).get(records.COMMAND_OFFSET)
        checksum = checksum_of(self._connection.known_topic_id(topic))
        return Write(topic, answer.partition, int(offset or -1), checksum, is_decided=True).token

    def _note_version(self, key: bytes, erasure_epoch: int, version: int) -> None:
        with self._lock:
            self._versions[key] = max((erasure_epoch, version), self._versions.pop(key, (0, 0)))
            if len(self._versions) > KNOWN_KEYS:
                del self._versions[next(iter(self._versions))]

    def _known_version(self, key: bytes) -> int:
        """The version of the key's last outcome; 0 if the key has been erased since."""
        erasure_epoch, version = self._versions.get(key, (0, 0))
        return 0 if self._secrets and self._secrets.is_destroyed(key, erasure_epoch) else version

    # Reading

    def get_earlier(
        self, key: Any, at: Time | None, version: int | None, queries: QueryService
    ) -> Any:
        """See `Aggregate.get` with `at=` or `version=`."""
        at_ms = None if at is None else time_span(at, None, self._connection.now_ms())[0]
        wanted = self._key_bytes(key)
        with self._naming_versions():
            return self._history.state_at(wanted, queries, at_ms=at_ms, version=version)[1]

    def states(self, keys: Sequence[Any], queries: QueryService, wait: Duration) -> list[Any]:
        """Like `state` for each key. Only those whose store is behind are read one by one."""
        states = []
        stored = stored_states(self._node, keys, queries, wait)
        for key, (version, state) in zip(keys, stored, strict=True):
            is_behind = version < self._known_version(self._key_bytes(key))
            states.append(self.state(key, queries, wait) if is_behind else state)
        return states

    def state(self, key: Any, queries: QueryService, wait: Duration) -> Any:
        """The state in the key's worker, and at least that of the outcomes so far."""
        wanted = self._known_version(self._key_bytes(key))
        end_s = time.monotonic() + STORE_WAIT_S
        while True:
            [(version, state)] = stored_states(self._node, [key], queries, wait)
            if (
                version < wanted
                and self._secrets
                and time.monotonic() > end_s - STORE_WAIT_S + ERASED_AFTER_S
            ):
                self._secrets.read()
                wanted = self._known_version(self._key_bytes(key))
            if version >= wanted:
                return state
            if time.monotonic() > end_s:
                return self._history.state_at(self._key_bytes(key), queries)[1]
            time.sleep(STORE_CHECK_S)

    def history(
        self, key: Any, queries: QueryService, after: int, limit: int | None
    ) -> Iterator[HistoryEntry]:
        """See `Aggregate.history`. It has at least the events of the outcomes so far."""
        entries = self._history.entries(self._key_bytes(key), queries, after=after, limit=limit)

        def with_versions() -> Iterator[HistoryEntry]:
            with self._naming_versions():
                yield from entries

        return with_versions()

    def _key_bytes(self, key: Any) -> bytes:
        return encode_key(self._node, key)


def stored_states(
    node: DeciderNode, keys: Sequence[Any], queries: QueryService, wait: Duration
) -> list[tuple[int, Any]]:
    """Each key's version and state, from the worker that has it."""
    reader: Reader[Any, tuple[int, Any]] = Reader(node, queries)
    stored_values = reader.values(keys, read_options(wait, False))
    return [stored or (0, node.model.init()) for stored in stored_values]


def _reply_of(request: OutgoingRecord) -> bytes:
    return request.headers[0][1] or b""


def commands_of(connection: Connection, node: DeciderNode) -> Commands:
    """The aggregate's `Commands` on this connection, created on first use."""
    commands: Commands | None = connection.aggregates.get(node)
    if commands is None:
        commands = connection.aggregates.setdefault(node, Commands(connection, node))
    return commands
