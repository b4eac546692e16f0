"""`WireClient`: a blocking, thread-safe client for Kafka admin requests, with retries.

The *router* is `Brokers`, the part of flowlog's own Kafka client that finds the broker for a request.

A call borrows a `Brokers` from a pool and pumps it, so threads do not wait for each other.
"""

from __future__ import annotations

import os
import time
import weakref
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from math import inf
from typing import Any, Final

from kio.schema.errors import ErrorCode

from .direct.brokers import Brokers, CoordinatorOf, LeaderOf, Target
from .direct.call import Attempt
from .direct.connection import Range
from .direct.rows import Check, checking, grouped, raise_worst
from .errors import (
    AUTH_FAILED,
    CANNOT_CONNECT,
    NO_COORDINATOR,
    TIMED_OUT,
    WRONG_CLUSTER,
    ClientError,
    UnreachableError,
    is_transient,
    refusal,
)
from .permissions import Permission, for_user
from .pin import ClusterPin
from .polling import TopicPart
from .remedies import has_remedy
from .settings import Address, ClientSettings

_IDLE_MAX: Final = 8
_TURN_S: Final = 0.25
_RETRY_PAUSE_S: Final = 0.05
_REPORT_AFTER_S: Final = 2.0


class WireClient:
    """A blocking client that sends requests to a cluster, and waits for the responses.

    Any thread may use it. It connects on first use, and closes when it is dropped.

    Its methods raise `ClientError`, or `ConfigError` if the settings for TLS or the login cannot be
    used. `versions` are inclusive, and `action` completes "cannot ..." in an error.
    """

    def __init__(
        self,
        settings: ClientSettings,
        *,
        on_wait: Callable[[str], None] | None = None,
        retries_timeouts: bool = False,
    ) -> None:
        """See `Cluster` for the options."""
        self.settings = settings.pinned()
        self._given = settings
        self.has_connected = False
        """Until then, addresses that refuse connections are an error at once."""
        self._on_wait = on_wait
        self._retries_timeouts = retries_timeouts
        self._idle: dict[int, list[Brokers]] = {}
        """By process id: a forked child must leave the sockets of its parent alone."""
        weakref.finalize(self, _close_all, self._idle)

    @property
    def pin(self) -> ClusterPin:
        assert self.settings.pin is not None
        return self.settings.pin

    def close(self) -> None:
        """Close the connections that are not in use."""
        _close_all(self._idle)

    # With retries

    def ask(
        self,
        target: Target,
        request: Any,
        versions: Range,
        action: str,
        *needs: Permission,
        tolerated: Collection[ErrorCode] = (),
        is_repeatable: bool = True,
    ) -> Any:
        """The response, once it has no error; see `checking`.

        `is_repeatable`: False if the request must not be sent again after its response was lost.
        """
        check = checking(action, *needs, tolerated=tolerated)

        def once() -> Any:
            with self._router() as brokers:
                attempt = self._attempt(brokers, target, request, versions, check)
                outcome = self._finish(brokers, {target: attempt})[target]
            if not isinstance(outcome, ClientError):
                return outcome
            outcome.try_command = for_user(outcome.try_command, self.settings.user)
            if (is_repeatable or not attempt.is_sent) and not isinstance(target, Address):
                outcome.retriable = is_transient(outcome)
            raise outcome

        return self.retry(once, is_repeatable=is_repeatable)

    def ask_leaders(
        self,
        parts: Collection[TopicPart],
        request_for: Callable[[list[TopicPart]], Any],
        versions: Range,
        action: str,
        operation: str,
    ) -> dict[TopicPart, Any]:
        """Each partition's row in its leader's response, or its `ClientError`.

        The partition's name follows `action`. `operation`: what the ACLs must allow on its topic.
        """
        found: dict[TopicPart, Any] = {}

        def note(part: TopicPart, code: ErrorCode, message: str | None = None) -> ClientError:
            needs = [Permission(operation, "topic", part[0])]
            error = found[part] = refusal(
                code, f"{action} {part[0]}-{part[1]}", message, needs=needs
            )
            error.try_command = for_user(error.try_command, self.settings.user)
            return error

        def take(led: list[TopicPart], response: Any) -> None:
            rows = {(t.name, p.partition_index): p for t in response.topics for p in t.partitions}
            for part in led:
                row = found[part] = rows.get(part)
                if row is None or row.error_code:
                    code = row.error_code if row else ErrorCode.network_exception
                    error = note(part, code, getattr(row, "error_message", None))
                    # A leader may not know a new topic yet. The metadata tells if it is gone.
                    error.retriable = has_remedy(error.code)

        def once() -> None:
            left = [p for p in parts if p not in found or getattr(found[p], "retriable", False)]
            for led, outcome in self._call_leaders(left, request_for, versions, note):
                if isinstance(outcome, ClientError):
                    outcome.retriable = is_transient(outcome)
                    found.update(dict.fromkeys(led, outcome))
                else:
                    take(led, outcome)
            raise_worst(result for result in found.values() if getattr(result, "retriable", False))

        try:
            if parts:
                self.retry(once)
        except ClientError as error:
            if error not in found.values():
                raise
        return found

    def ask_brokers(self, request: Any, versions: Range, action: str) -> dict[int, Any]:
        """The response of every live broker, by node id. It asks once."""
        nodes = sorted(row.node_id for row in self.metadata(()).brokers)
        found = self.call_each(dict.fromkeys(nodes, request), versions, checking(action))
        return without_errors(found)

    def metadata(self, topics: Collection[str] | None) -> Any:
        """The Metadata response for these topics, or for all."""
        with self._router() as brokers:
            responses = brokers.describe(topics)
            self._wait(brokers, lambda: responses)
        return responses[0]

    def retry[T](
        self, call: Callable[[], T], *, is_repeatable: bool = True, also_after: Collection[str] = ()
    ) -> T:
        """See `Cluster.retry`. `also_after`: codes of errors that are retriable for this call."""
        timeout_s = self.settings.timeout_s
        may_time_out = self._retries_timeouts and is_repeatable
        deadline_s = time.monotonic() + timeout_s
        while True:
            try:
                return call()
            except ClientError as error:
                error.retriable |= error.code in also_after
                if may_time_out and error.code == TIMED_OUT:
                    deadline_s = time.monotonic() + timeout_s
                    may_time_out = False
                    self._report(f"{error}; trying again")
                elif not error.retriable or time.monotonic() >= deadline_s:
                    raise
            time.sleep(_RETRY_PAUSE_S)

    # One attempt

    def call(
        self, target: Target, request: Any, versions: Range, check: Check | None = None
    ) -> Any:
        """Without `check`, the error codes in the response are the caller's to look at."""
        return without_errors(self.call_each({target: request}, versions, check))[target]

    def call_each(
        self, requests: Mapping[Any, Any], versions: Range, check: Check | None = None
    ) -> dict[Any, Any]:
        """Send each target its request, all at once. Returns their responses or `ClientError`s."""
        with self._router() as brokers:
            attempt = partial(self._attempt, brokers, versions=versions, check=check)
            return self._finish(
                brokers, {to: attempt(to, request) for to, request in requests.items()}
            )

    def coordinators(self, kind: int, keys: Collection[str]) -> dict[str, Any]:
        """The `Address` of each coordinator as of now, or the `ClientError` that says why there is none."""
        with self._router() as brokers:
            targets = [CoordinatorOf(kind, key) for key in keys]
            for target in targets:
                brokers.recover(target, NO_COORDINATOR)
            return self._poll_all(brokers, {to.key: partial(brokers.locate, to) for to in targets})

    def _call_leaders(
        self,
        parts: Collection[TopicPart],
        request_for: Callable[[list[TopicPart]], Any],
        versions: Range,
        note: Callable[[TopicPart, ErrorCode], object],
    ) -> list[tuple[list[TopicPart], Any]]:
        """The partitions of each leader, and its response or error. `note` gets the other partitions."""
        with self._router() as brokers:
            names = {topic for topic, _ in parts}
            brokers.unwatch({part[0] for part in parts if not brokers.leader(part)})
            brokers.watch(names)
            self._wait(brokers, lambda: all(map(brokers.topic, names)))
            leaders = {part: brokers.leader(part) for part in parts}
            led = grouped((leader and leader.node_id, part) for part, leader in leaders.items())
            for part in led.pop(None, ()):
                note(part, brokers.why_leaderless(part))
            attempts = {
                node: self._attempt(brokers, LeaderOf(*own[0]), request_for(own), versions, None)
                for node, own in led.items()
            }
            outcomes = self._finish(brokers, attempts)
            if None in leaders.values() or any(map(_has_error, outcomes.values())):
                brokers.unwatch(names)  # The next call waits for new metadata.
        return [(led[node], outcome) for node, outcome in outcomes.items()]

    # Waiting

    @contextmanager
    def _router(self) -> Iterator[Brokers]:
        idle = self._idle.setdefault(os.getpid(), [])
        try:
            brokers = idle.pop()
        except IndexError:
            brokers = _new_router(self.settings)
        try:
            brokers.pump()  # It notices the connections that were closed meanwhile.
            brokers.failures.clear()
            yield brokers
        except BaseException as error:
            brokers.close()
            if getattr(error, "code", "") == WRONG_CLUSTER:
                self.settings = self._given.pinned()  # Unless it shares a pin, it starts anew.
                self.close()
            raise
        brokers.last_error = None  # Its traceback would keep this client from being dropped.
        brokers.failures.clear()
        if len(idle) < _IDLE_MAX:
            idle.append(brokers)
        else:
            brokers.close()

    def _attempt(
        self, brokers: Brokers, target: Target, request: Any, versions: Range, check: Check | None
    ) -> Attempt:
        return Attempt(brokers, target, request, versions, check, timeout_s=self.settings.timeout_s)

    def _finish[K](self, brokers: Brokers, attempts: Mapping[K, Attempt]) -> dict[K, Any]:
        """Once a request has found its broker, its link keeps the time limit."""
        polls = {key: attempt.poll for key, attempt in attempts.items()}
        return self._poll_all(
            brokers, polls, lambda: all(sent.pending for sent in attempts.values())
        )

    def _poll_all[K](
        self,
        brokers: Brokers,
        polls: Mapping[K, Callable[[], Any]],
        is_routed: Callable[[], bool] = bool,
    ) -> dict[K, Any]:
        outcomes: dict[K, Any] = dict.fromkeys(polls)

        def is_done() -> bool:
            for key in [key for key, outcome in outcomes.items() if outcome is None]:
                try:
                    outcomes[key] = polls[key]()
                except ClientError as error:
                    outcomes[key] = error
            return all(outcome is not None for outcome in outcomes.values())

        self._wait(brokers, is_done, is_routed)
        return outcomes

    def _wait(
        self, brokers: Brokers, is_done: Callable[[], object], is_routed: Callable[[], bool] = bool
    ) -> None:
        started_s = time.monotonic()
        while not is_done():
            waited_s = -inf if is_routed() else time.monotonic() - started_s
            if waited_s >= 0:
                self._check_lookups(brokers, is_late=waited_s >= self.settings.timeout_s)
            self._note_wait(waited_s)
            brokers.pump(min(_TURN_S, self.settings.timeout_s - waited_s))
        self.has_connected = True

    def _check_lookups(self, brokers: Brokers, *, is_late: bool) -> None:
        """Raise the reason why no broker answers, unless waiting may help."""
        failures = sorted(brokers.failures.values(), key=lambda e: isinstance(e, UnreachableError))
        is_final = is_late or bool(failures and brokers.has_tried_all)
        for error in failures:
            if error.code == AUTH_FAILED or (is_final and not is_transient(error)):
                raise error
        reasons = [failure.reasons for failure in failures if isinstance(failure, UnreachableError)]
        if is_final and len(reasons) == len(failures) > 0 and (is_late or not self.has_connected):
            raise UnreachableError(
                {address: by_address[address] for by_address in reasons for address in by_address}
            )
        if is_late and failures and failures[0].code == CANNOT_CONNECT:
            raise failures[0]
        if is_late:
            text = f"cannot connect to {self.settings.bootstrap}: no response"
            raise ClientError(text, code=CANNOT_CONNECT)

    def _note_wait(self, waited_s: float) -> None:
        if waited_s >= _REPORT_AFTER_S:
            self._report(f"waiting for {self.settings.bootstrap} to respond")

    def _report(self, reason: str) -> None:
        on_wait = self._on_wait
        self._on_wait = None
        if on_wait is not None:
            on_wait(reason)


def without_errors[K](outcomes: dict[K, Any]) -> dict[K, Any]:
    """The outcomes of `ask_leaders` or `call_each`. Raises one that is an error."""
    raise_worst(outcome for outcome in outcomes.values() if isinstance(outcome, ClientError))
    return outcomes


def _new_router(settings: ClientSettings) -> Brokers:
    """A new router. Its time limit is the caller's, and its errors go only to the caller."""
    properties = {
        name: value for name, value in settings.properties.items() if name != "socket.timeout.ms"
    }
    settings = replace(settings, properties=properties, on_refused_login=None)
    return Brokers(settings, timeout_s=settings.timeout_s, logs_errors=False)


def _has_error(outcome: Any) -> bool:
    is_error = isinstance(outcome, ClientError)
    return is_error or any(row.error_code for topic in outcome.topics for row in topic.partitions)


def _close_all(idle: dict[int, list[Brokers]]) -> None:
    with suppress(LookupError):  # Another thread may take the last one.
        while True:
            idle[os.getpid()].pop().close()
