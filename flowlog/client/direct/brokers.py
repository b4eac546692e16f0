"""`Brokers`: a client's links by node id, its metadata, and its coordinators.

Nothing moves unless the owner calls `pump`, or a method whose name begins with `wait`. The other
methods never block: they return what is known, and start a lookup for what is not. A typical loop:

    brokers.watch(["orders"])
    while (leader := brokers.leader(("orders", 0))) is None:
        brokers.pump(0.1)
    response = brokers.wait(brokers.send(leader.node_id, PRODUCE, (3, 12), request))
"""

from __future__ import annotations

import logging
import selectors
import socket
import time
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from math import inf
from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.base.logs import RARELY
from flowlog.client.errors import (
    ACCESS_ERRORS,
    AUTH_FAILED,
    PROTOCOL_MISMATCH,
    TIMED_OUT,
    TLS_FAILED,
    ClientError,
    is_transient,
)
from flowlog.client.permissions import Kind, Permission
from flowlog.client.settings import Address, ClientSettings
from flowlog.client.wire_client import check
from flowlog.wire import messages

from .connection import Range
from .dialer import METADATA, METADATA_VERSIONS, Dialer
from .link import Link, Pending
from .metadata import NO_NODE, Leader, Metadata, Topic

log: Final = logging.getLogger("flowlog.client")

FIND_COORDINATOR: Final = 10
GROUP: Final = 0
TRANSACTION: Final = 1
RETRY_S: Final = 0.1
"""The pause between two lookups of the same thing."""
ASK_ANOTHER_S: Final = 0.5
"""A dead machine is silent, so after this time a lookup also goes to the next broker."""
METADATA_AGE_MS: Final = 60_000
_LOOKUPS: Final = "lookups"
_LINK_REFUSALS: Final = (AUTH_FAILED, PROTOCOL_MISMATCH, TLS_FAILED)
"""One broker may refuse what another accepts, so lookups go on after these."""

TopicPart = tuple[str, int]


@dataclass(slots=True)
class _Lookup:
    """A request that any broker can answer."""

    api_key: int
    versions: Range
    make_request: Callable[[], Any]
    due_s: float = inf
    """When to ask a broker, or one more."""
    answered_s: float = -inf
    asked: dict[Address, Pending] = field(default_factory=dict)
    error: ClientError | None = None

    def want(self) -> None:
        if not self.asked and self.error is None:
            self.due_s = min(self.due_s, self.answered_s + RETRY_S)


class Brokers:
    """Used by one thread at a time, except for `wake`. It connects when it first has to."""

    def __init__(
        self,
        settings: ClientSettings,
        *,
        timeout_s: float | None = None,
        creates_topics: bool = False,
    ) -> None:
        """Raises `ConfigError` if the settings cannot be used.

        Args:
            timeout_s: the default of `socket.timeout.ms`; see `Link.send`.
            creates_topics: whether a broker may create a watched topic that is missing.
        """
        self.settings = settings
        self.last_error: ClientError | None = None
        """The last failure of any link."""
        self.last_error_s = -inf
        self.metadata_count = 0
        """Grows with each Metadata response."""
        self._dialer = Dialer(settings, timeout_s=timeout_s)
        self.timeout_s = self._dialer.timeout_s
        self.response_bytes_max = self._dialer.response_bytes_max
        self._bootstrap = settings.addresses()
        self._creates_topics = creates_topics
        age_ms = settings.number("metadata.max.age.ms", METADATA_AGE_MS)
        interval_ms = settings.number("topic.metadata.refresh.interval.ms", age_ms)
        self._metadata_age_s = (min(age_ms, interval_ms) if interval_ms > 0 else age_ms) / 1000
        self._metadata = Metadata()
        self._watched: set[str] = set()
        self._is_stale = False
        """Whether `refresh` was called after the running lookup began."""
        self._metadata_lookup = _Lookup(METADATA, METADATA_VERSIONS, self._metadata_request)
        self._coordinators: dict[tuple[int, str], int] = {}
        self._coordinator_lookups: dict[tuple[int, str], _Lookup] = {}
        self._links: dict[tuple[Address, str], Link] = {}
        self._passed_over_s: dict[Address, float] = {}
        """When each broker last failed a lookup, or had no news. The longest ago is asked first."""
        self._is_woken = False
        self._selector = selectors.DefaultSelector()
        self._alarm, self._bell = socket.socketpair()
        self._alarm.setblocking(False)
        self._bell.setblocking(False)
        self._selector.register(self._alarm, selectors.EVENT_READ)

    # Requests

    def link(self, node_id: int, lane: str = "") -> Link:
        """The link to a node that `leader` or `coordinator` has named. Do not keep it: nodes move.

        A broker answers a connection's requests one by one. Each `lane` is a connection of its own.
        """
        return self._link(self._metadata.addresses[node_id], lane)

    def send(
        self,
        node_id: int,
        api_key: int,
        versions: Range,
        request: Any,
        *,
        lane: str = "",
        timeout_s: float | None = None,
    ) -> Pending:
        """See `link` and `Link.send`. A failure of the link also refreshes the metadata."""
        return self.link(node_id, lane).send(api_key, versions, request, timeout_s=timeout_s)

    def pump(self, timeout_s: float = 0.0) -> bool:
        """Do the I/O that is possible, waiting up to `timeout_s` for some. It may return early.

        Returns whether `wake` was called since the last pump.
        """
        self._turn(0.0 if self._is_woken else timeout_s)
        if not self._is_woken:
            return False
        self._is_woken = False
        return True

    def wake(self) -> None:
        """End the current `pump`, or else the next one. Any thread may call it, also after `close`."""
        self._is_woken = True
        self._ring()

    def wait(self, pending: Pending) -> Any:
        """Pump until the request is done, which its timeout ensures; see `Pending.result`."""
        while not pending.is_done:
            self._turn(1.0)
        return pending.result()

    def close(self) -> None:
        """Close all links. Safe to call twice."""
        for link in self._links.values():
            link.close()
        self._links.clear()
        self._selector.close()
        self._alarm.close()
        self._bell.close()

    # Metadata

    def watch(self, topics: Iterable[str]) -> None:
        """Keep the metadata of these topics too."""
        if new := set(topics) - self._watched:
            self._watched |= new
            self._metadata_lookup.answered_s = -inf
            self.refresh()

    def unwatch(self, topics: Iterable[str]) -> None:
        """Forget these topics."""
        for name in topics:
            self._watched.discard(name)
            self._metadata.topics.pop(name, None)

    def refresh(self) -> None:
        """Ask for new metadata soon, as after NOT_LEADER_OR_FOLLOWER. Calling it often is cheap."""
        self._is_stale = True
        self._metadata_lookup.want()

    def topic(self, name: str) -> Topic | None:
        """Watch a topic; return what is known of it, or None before the first response."""
        if name not in self._watched:
            self.watch([name])
        return self._metadata.topics.get(name)

    def leader(self, part: TopicPart) -> Leader | None:
        """A partition's leader. If none is known, the metadata is refreshed; `topic` may say why."""
        topic = self.topic(part[0])
        leader = topic.leaders.get(part[1]) if topic else None
        if leader and leader.node_id != NO_NODE and leader.node_id in self._metadata.addresses:
            return leader
        self.refresh()
        return None

    @property
    def metadata_error(self) -> ClientError | None:
        """Why the last try to get metadata failed; None after a success."""
        return self._metadata_lookup.error

    def wait_for_topics(self, names: Collection[str], timeout_s: float) -> dict[str, Topic]:
        """Watch these topics, and return metadata that was requested after this call began.

        Raises:
            ClientError: a broker refuses this client, or none has responded in time.
        """
        lookup, count = self._metadata_lookup, self.metadata_count
        self.watch(names)
        lookup.asked.clear()
        lookup.due_s, lookup.error = -inf, None
        self._wait_until(lambda: self.metadata_count > count, lookup, timeout_s)
        missing = ErrorCode.unknown_topic_or_partition
        return {n: self._metadata.topics.get(n) or Topic(n, None, {}, missing) for n in names}

    def _metadata_request(self) -> Any:
        if not self._metadata_lookup.asked:
            self._is_stale = False
        return messages.metadata.MetadataRequest(
            topics=[messages.metadata.MetadataRequestTopic(name=name) for name in self._watched],
            allow_auto_topic_creation=self._creates_topics,
        )

    def _take_metadata(self, address: Address, response: Any, now_s: float) -> None:
        lookup, before = self._metadata_lookup, dict(self._metadata.addresses)
        if not response.brokers:  # It is starting.
            self._passed_over_s[address], lookup.due_s = now_s, now_s + RETRY_S
            return
        response.topics = [row for row in response.topics if row.name in self._watched]
        if not self._metadata.update(response, now_s):
            self._passed_over_s[address] = now_s  # It may be cut off from the others.
        self._close_moved(before.values())
        self.metadata_count += 1
        lookup.due_s = now_s + (RETRY_S if self._is_stale else self._metadata_age_s)
        if self._watched - self._metadata.topics.keys() and self._is_stale:
            lookup.due_s = now_s

    def _close_moved(self, addresses: Iterable[Address]) -> None:
        moved = set(addresses) - set(self._metadata.addresses.values())
        for key in [key for key in self._links if key[0] in moved]:
            self._links.pop(key).close()

    # Coordinators

    def coordinator(self, kind: int, key: str) -> int | None:
        """The node that coordinates a `GROUP` or a `TRANSACTION`; None while it is looked up.

        Raises:
            ClientError: the cluster refuses to say, as with NOT_ALLOWED. The next call asks again.
        """
        if (node_id := self._coordinators.get((kind, key))) is not None:
            return node_id
        if (lookup := self._coordinator_lookups.get((kind, key))) is None:
            request = messages.find_coordinator.FindCoordinatorRequest(key_type=kind, key=key)
            lookup = _Lookup(FIND_COORDINATOR, (1, 3), lambda: request)
            self._coordinator_lookups[kind, key] = lookup
        error = lookup.error
        if error and not is_transient(error) and error.code not in _LINK_REFUSALS:
            lookup.error = None
            raise error
        lookup.want()
        return None

    def forget_coordinator(self, kind: int, key: str) -> None:
        """Call it after NOT_COORDINATOR, COORDINATOR_NOT_AVAILABLE, or a failure of its link."""
        self._coordinators.pop((kind, key), None)

    def wait_for_coordinator(self, kind: int, key: str, timeout_s: float) -> int:
        """Like `coordinator`. It also raises the last error when the time is over."""
        if self.coordinator(kind, key) is None:
            lookup = self._coordinator_lookups[kind, key]
            lookup.error = None
            self._wait_until(lambda: self.coordinator(kind, key) is not None, lookup, timeout_s)
        return self._coordinators[kind, key]

    def _take_coordinator(
        self, subject: tuple[int, str], address: Address, response: Any, now_s: float
    ) -> None:
        lookup = self._coordinator_lookups[subject]
        kind: Kind = "group" if subject[0] == GROUP else "transactional-id"
        key = subject[1]
        action, needs = f"find the coordinator of {key!r}", [Permission("Describe", kind, key)]
        try:
            check(response.error_code, action, response.error_message, needs=needs)
        except ClientError as error:
            lookup.error, self._passed_over_s[address] = error, now_s
            lookup.due_s = now_s + RETRY_S if error.retriable else inf
            return
        before = list(self._metadata.addresses.values())
        self._metadata.addresses[response.node_id] = Address(response.host, response.port)
        self._close_moved(before)
        self._coordinators[subject] = response.node_id

    # The loop

    def _turn(self, timeout_s: float) -> None:
        now_s = time.monotonic()
        if self._look_up(now_s):
            timeout_s = 0.0
        if timeout_s > 0:
            deadline_s = min(
                self._metadata_lookup.due_s,
                *(lookup.due_s for lookup in self._coordinator_lookups.values()),
                *(link.deadline_s() for link in self._links.values()),
                now_s + timeout_s,
            )
            timeout_s = max(0.0, deadline_s - now_s)
        for key, events in self._selector.select(timeout_s):
            if key.data is None:
                self._alarm.recv(4096)
            else:
                key.data.on_ready(events)
        now_s = time.monotonic()
        for link in self._links.values():
            link.on_time(now_s)
        self._look_up(now_s)

    def _wait_until(self, is_met: Callable[[], bool], lookup: _Lookup, timeout_s: float) -> None:
        deadline_s = time.monotonic() + timeout_s
        while not is_met():
            left_s, error = deadline_s - time.monotonic(), lookup.error
            if error and (left_s <= 0 or not is_transient(error)):
                raise error
            if left_s <= 0:
                silent = ", ".join(map(str, lookup.asked)) or self.settings.bootstrap
                raise ClientError(f"{silent} did not respond in time", code=TIMED_OUT)
            self._turn(left_s)

    def _look_up(self, now_s: float) -> bool:
        """Advance all lookups; return whether one was answered."""
        is_answered = False
        if answer := self._advance(self._metadata_lookup, now_s):
            self._take_metadata(*answer, now_s)
            is_answered = True
        for subject, lookup in self._coordinator_lookups.items():
            if answer := self._advance(lookup, now_s):
                self._take_coordinator(subject, *answer, now_s)
                is_answered = True
        return is_answered

    def _advance(self, lookup: _Lookup, now_s: float) -> tuple[Address, Any] | None:
        for address, pending in list(lookup.asked.items()):
            if pending.error is not None:
                del lookup.asked[address]
                lookup.error, self._passed_over_s[address] = pending.error, now_s
                lookup.due_s = now_s  # The link has a backoff.
                if pending.error.code == "UNSUPPORTED_VERSION":
                    lookup.due_s += ASK_ANOTHER_S
            elif pending.is_done:
                lookup.asked.clear()
                lookup.due_s, lookup.answered_s, lookup.error = inf, now_s, None
                return address, pending.response
        if now_s >= lookup.due_s:
            self._ask_another(lookup, now_s)
        return None

    def _ask_another(self, lookup: _Lookup, now_s: float) -> None:
        """The bootstrap addresses stay candidates: all brokers may have moved."""
        lookup.due_s = now_s + ASK_ANOTHER_S
        self._passed_over_s.update(dict.fromkeys(lookup.asked, now_s))
        addresses = [a for a in (*self._metadata.live, *self._bootstrap) if a not in lookup.asked]
        if addresses:
            address = min(addresses, key=self._rank)
            link = self._link(address, _LOOKUPS)
            lookup.asked[address] = link.send(
                lookup.api_key, lookup.versions, lookup.make_request()
            )

    def _rank(self, address: Address) -> tuple[bool, float, bool]:
        link = self._links.get((address, _LOOKUPS))
        is_busy = link is not None and link.pending_count > 0
        return is_busy, self._passed_over_s.get(address, -inf), link is None

    def _link(self, address: Address, lane: str) -> Link:
        if (link := self._links.get((address, lane))) is None:
            link = self._links[address, lane] = Link(
                address,
                self._dialer,
                self._selector,
                on_dialed=self._ring,
                on_error=self._note_lookup_error if lane == _LOOKUPS else self._note_link_error,
            )
        return link

    def _note_link_error(self, error: ClientError) -> None:
        self._note_lookup_error(error)
        self.refresh()

    def _note_lookup_error(self, error: ClientError) -> None:
        self.last_error, self.last_error_s = error, time.monotonic()
        level = logging.WARNING if error.code in ACCESS_ERRORS else logging.INFO
        log.log(level, "%s", error, extra=RARELY)
        if error.code == AUTH_FAILED and self.settings.on_refused_login:
            self.settings.on_refused_login()

    def _ring(self) -> None:
        with suppress(OSError):  # It is ringing already, or closed.
            self._bell.send(b"\0")
