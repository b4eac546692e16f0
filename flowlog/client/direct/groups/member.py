"""Direct Kafka client: consumer group membership, the part that both group protocols share.

A background thread joins and sends heartbeats. It hands each change of the assignment to the
*owner*, the thread that consumes the records.

The thread goes on to the next step of a rebalance only when the owner has applied the last change.
So the owner can still commit what it is giving up, and work from before an eviction can never be
committed under a later membership.
"""

from __future__ import annotations

import logging
import threading
import time
from collections import deque
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from math import inf
from typing import Any, Final, NamedTuple

from kio.schema.errors import ErrorCode

from flowlog.base.logs import RARELY
from flowlog.client.direct.brokers import RETRY_S, Brokers
from flowlog.client.direct.connection import Range
from flowlog.client.direct.rows import checking
from flowlog.client.errors import (
    GROUP_NOT_FOUND,
    NOT_ALLOWED,
    WRONG_CLUSTER,
    ClientError,
    is_transient,
)
from flowlog.client.permissions import Permission
from flowlog.client.polling import TopicPart
from flowlog.client.settings import ClientSettings

from .coordinator import Coordinator

log: Final = logging.getLogger("flowlog.client")

TURN_S: Final = 0.25
STALL_S: Final = 2.0
LEAVE_S: Final = 3.0
GROUP_LOAD_S: Final = 20.0
REFUSAL_PAUSE_S: Final = 1.0
_EVICTED: Final = ("UNKNOWN_MEMBER_ID", "ILLEGAL_GENERATION", "FENCED_MEMBER_EPOCH")
_FINAL: Final = (
    NOT_ALLOWED,
    WRONG_CLUSTER,
    "GROUP_MAX_SIZE_REACHED",
    "INVALID_GROUP_ID",
    "INVALID_REQUEST",
    "INVALID_SESSION_TIMEOUT",
    "UNSUPPORTED_ASSIGNOR",
    "UNSUPPORTED_VERSION",
)


class Identity(NamedTuple):
    """A group member's identity, as sent with a commit."""

    group: str
    member_id: str
    epoch: int
    """In the classic protocol, the generation."""
    instance_id: None = None


@dataclass(frozen=True, slots=True)
class Stall:
    """A time in which the member's thread could not run, and the process's CPU time during it."""

    duration_s: float
    cpu_s: float


@dataclass(frozen=True, slots=True)
class Assign:
    """A change of the assignment: the member gains these partitions."""

    parts: Sequence[TopicPart]
    identity: Identity


@dataclass(frozen=True, slots=True)
class Revoke:
    """A change of the assignment: the member has to give up these partitions."""

    parts: Sequence[TopicPart]


@dataclass(frozen=True, slots=True)
class Lost:
    """A change of the assignment: the member has lost all its partitions.

    The group has gone on without it, perhaps because of a `stall` just before.
    """

    stall: Stall | None


Change = Assign | Revoke | Lost


class _ClosingError(Exception):
    """The exception that ends a closing member's thread, from wherever it waits."""


class Member:
    """A member of a consumer group, which takes part from a thread of its own.

    One thread owns it. A subclass speaks a protocol, in the member's thread.
    """

    def __init__(
        self,
        settings: ClientSettings,
        group: str,
        topics: Collection[str],
        *,
        poll_interval_s: float,
        timeout_s: float,
        on_change: Callable[[], None],
    ) -> None:
        """Nothing connects yet.

        Args:
            poll_interval_s: it leaves the group if its owner shows no life for so long.
            timeout_s: see `Brokers`.
            on_change: called by the member's thread when `apply_changes` has something to do.
        """
        self.identity = Identity(group, "", -1)
        """The newest one."""
        self.brokers = Brokers(settings, timeout_s=timeout_s)
        self._group = group
        self._topics = sorted(topics)
        self._poll_interval_s = poll_interval_s
        self._on_change = on_change
        self._coordinator = Coordinator(self.brokers, group, self._pump)
        self._check = checking(
            f"take part in group {group!r}",
            Permission("Read", "group", group),
            *(Permission("Describe", "topic", name) for name in self._topics),
            tolerated=(ErrorCode.rebalance_in_progress, ErrorCode.member_id_required),
        )
        self._thread = threading.Thread(target=self._run, name="flowlog-group", daemon=True)
        self._lock = threading.Lock()
        self._changes: deque[Change] = deque()
        self._is_applying = self._is_closing = self._is_leaving = False
        self._has_assignment = False
        self._error: Exception | None = None
        self._alive_s = inf
        self._turned = time.monotonic(), time.process_time()
        self._stall: Stall | None = None
        """Since the coordinator last accepted a request."""

    # The owner's thread

    def start(self) -> None:
        """Join the group."""
        self.note_alive()
        self._thread.start()

    def note_alive(self) -> None:
        """Restart the poll interval."""
        self._alive_s = time.monotonic()

    @property
    def has_changes(self) -> bool:
        return bool(self._changes) or self._error is not None

    @property
    def is_lost(self) -> bool:
        """Whether the next change is `Lost`."""
        with self._lock:
            return bool(self._changes) and isinstance(self._changes[0], Lost)

    def apply_changes(
        self,
        apply: Callable[[Change], None],
        is_ready: Callable[[Change], bool] = lambda change: True,
    ) -> bool:
        """Call `apply` with each change, in order. That time does not count for the poll interval.

        Returns False if it has stopped at a change that is not ready.

        Raises:
            ClientError: the group refuses this member for good.
        """
        while (pending := list(self._changes)) and is_ready(pending[0]):
            with self._applying() as change:
                apply(change)
        if self._error is not None:
            raise self._error
        return not pending

    def rejoin(self) -> None:
        """Have new partitions assigned, if the coordinator does not do that by itself."""

    def close(self) -> None:
        """Leave the group. Safe to call twice."""
        self._is_closing = True
        self.brokers.wake()
        if self._thread.ident is None:
            self.brokers.close()
        else:
            self._thread.join()

    @contextmanager
    def _applying(self) -> Iterator[Change]:
        with self._lock:
            self._is_applying = True
            change = self._changes.popleft()
        try:
            yield change
        finally:
            self.note_alive()
            self._is_applying = False
            self.brokers.wake()

    # What a protocol implements

    def _take_part(self) -> None:
        """Take one step: a request, and the pause after it. Raises what `_request` raises."""
        raise NotImplementedError

    def _leave(self) -> None:
        """Tell the coordinator, with `_last_request`."""
        raise NotImplementedError

    def _start_over(self) -> None:
        """Forget the assignment, and join in the next step."""
        raise NotImplementedError

    # What a protocol calls

    @property
    def _is_settled(self) -> bool:
        """Whether the owner has applied every change."""
        with self._lock:
            return not (self._changes or self._is_applying)

    def _post(self, change: Change) -> None:
        with self._lock:
            if isinstance(change, Lost):
                self._changes.clear()
            self._changes.append(change)
        self._has_assignment = not isinstance(change, Lost)
        self._on_change()

    def _request(self, request: Any, versions: Range, *, wait_s: float = 0.0) -> Any:
        """Send a request to the coordinator, and return its response.

        `wait_s`: how long the coordinator may hold the request.

        Raises `ClientError`, except for the codes that tell a member to join again.
        """
        timeout_s = self.brokers.timeout_s + wait_s
        stall = self._stall
        response = self._coordinator.call(request, versions, self._check, timeout_s=timeout_s)
        if not response.error_code and self._stall is stall:
            self._stall = None
        return response

    def _last_request(self, request: Any, versions: Range) -> None:
        """Send the request that leaves the group.

        Without a response, the member's session times out.

        When the group moves to Apache Kafka, that broker refuses our assignor even before it has
        loaded the group. Nobody can join until this member has left, so it then tries again.
        """
        failure = self._error
        has_moved = isinstance(failure, ClientError) and failure.code == "UNSUPPORTED_ASSIGNOR"
        end_s = time.monotonic() + (GROUP_LOAD_S if has_moved else 0.0)
        self._is_leaving = True
        try:
            with suppress(ClientError):
                while not self._try_to_leave(request, versions) and time.monotonic() < end_s:
                    self._coordinator.pause(RETRY_S)
        finally:
            self._is_leaving = False

    def _try_to_leave(self, request: Any, versions: Range) -> bool:
        """False if another attempt may help."""
        try:
            self._coordinator.call(request, versions, self._check, timeout_s=LEAVE_S)
        except ClientError as error:
            return not is_transient(error)
        return True

    def _wait(self, duration_s: float, until: Callable[[], bool]) -> None:
        end_s = time.monotonic() + duration_s
        while not until() and (left_s := end_s - time.monotonic()) > 0:
            self._pump(left_s)

    # The member's thread

    def _run(self) -> None:
        with closing(self.brokers):
            try:
                self._turned = time.monotonic(), time.process_time()
                self.brokers.watch(self._topics)
                while True:
                    self._step()
            except _ClosingError:
                pass
            except Exception as error:
                self._error = error
                self._on_change()
            self._leave()

    def _step(self) -> None:
        self._pump(0.0)
        if not self._is_applying and time.monotonic() - self._alive_s > self._poll_interval_s:
            log.warning(
                "leaving group %r: no poll for %d s, which is max.poll.interval.ms",
                self._group,
                self._poll_interval_s,
            )
            self._lose(Lost(None))
        try:
            self._take_part()
        except ClientError as error:
            if error.code in _FINAL:
                raise
            # Since it dropped the member, the group may have been deleted or changed its protocol.
            is_gone = error.code == GROUP_NOT_FOUND and self.identity.epoch > 0
            if is_gone or error.code in _EVICTED:
                log.info("%s", error)
                self._lose(Lost(self._stall) if self._has_assignment else None)
            elif not is_transient(error):
                log.warning("%s", error, extra=RARELY)
                self._coordinator.pause(REFUSAL_PAUSE_S)
            self._coordinator.pause(RETRY_S)

    def _lose(self, change: Lost | None) -> None:
        if change is not None:
            self._post(change)
        self._leave()  # A fenced member would keep its partitions until its session times out.
        self._wait(inf, lambda: self._is_settled)
        self._stall = None
        self._start_over()

    def _pump(self, timeout_s: float) -> None:
        if self._is_closing and not self._is_leaving:
            raise _ClosingError
        self.brokers.pump(min(timeout_s, TURN_S))
        before_s, cpu_s = self._turned
        self._turned = (time.monotonic(), time.process_time())
        duration_s = self._turned[0] - before_s
        if duration_s > (self._stall.duration_s if self._stall else STALL_S):
            self._stall = Stall(duration_s, self._turned[1] - cpu_s)
