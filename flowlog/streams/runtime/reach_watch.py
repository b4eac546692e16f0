"""Notices that a worker is cut off from brokers, and has it leave its tasks to other workers.

A worker that reaches its group's coordinator stays in the group, even if it cannot reach another
broker. It then commits nothing, and its open transaction holds up the other workers too.

So the worker ends its session if a broker that it needs stays silent, the cluster still hears from that
broker, and there is another worker that does not report a silent broker too. It comes back once the
broker answers or leads nothing, or if no other worker is left. Only unanswered requests count, and never
a slow task.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Collection
from contextlib import suppress
from math import inf
from typing import Final

from flowlog.base.background import FollowingEvent
from flowlog.base.logs import RARELY
from flowlog.client.errors import ClientError, is_transient
from flowlog.errors import FlowlogError
from flowlog.streams.activity.report import WorkerReport
from flowlog.streams.ports import Background, Broker, Transport, Work

from .session_context import SessionContext

log: Final = logging.getLogger("flowlog.streams.worker")

CHECK_S: Final = 1.0
CLOSE_WAIT_S: Final = 0.5
REPORTED_S: Final = 5.0
"""A broker that has been silent for so long is in the worker's report."""
CUT_OFF_S: Final = 15.0
"""Longer than a cluster takes, by default, to replace a broker that has failed."""
PATIENCE_MAX_S: Final = 300.0
LOOKUP_S: Final = 10.0
"""How often the brokers that it needs are looked up while all of them answer."""

ReadWorker = Callable[[str, str], WorkerReport | str]
"""Gets the report of an app's worker at an address, or else the reason why there is none."""


class ReachWatch:
    """A watcher of a worker's contact with the brokers. It outlasts the worker's sessions.

    It runs as background work. Any thread may read its findings.
    """

    def __init__(self, read_worker: ReadWorker = lambda app, address: "") -> None:
        self.silent_brokers: tuple[str, ...] = ()
        """The names of those that the worker needs, and that have not answered for some seconds."""
        self._read_worker = read_worker
        self._addresses: dict[str, str] = {}
        """Those of the workers' HTTP ports, by member id, as of the last lookup."""
        self._context: SessionContext | None = None
        self._session_stop = threading.Event()
        self._needed: set[Broker] = set()
        self._next_lookup_s = -inf
        self._silent_since_s: dict[Broker, float] = {}
        self._group_silent_since_s = inf
        self._group_problem = ""
        self._cut_off: set[Broker] = set()
        """The brokers because of which the worker has left its group."""
        self._patience_s = CUT_OFF_S
        self._is_closed = False
        self._background: Background | None = None

    @property
    def is_making_way(self) -> bool:
        """Whether the worker has to leave its groups, and stay out of them."""
        return bool(self._cut_off)

    def unready_reason(self) -> str | None:
        """Why the worker can answer no query; None if it can."""
        if cut_off := self._cut_off:
            return f"it cannot reach {_names(cut_off)}, and leaves its tasks to other workers"
        return self._group_problem or None

    def new_stop(self, stop: threading.Event) -> threading.Event:
        """The stop signal for a new session: it follows `stop`, and is also set to make way."""
        self._session_stop = own = FollowingEvent(stop)
        if self.is_making_way:
            own.set()
        return own

    def follow(self, context: SessionContext) -> None:
        """Watch the brokers that these clients need, from now on."""
        self._context = context
        self._next_lookup_s = -inf

    def start(self, transport: Transport) -> None:
        """Begin to watch. There is nothing to check until `follow` is called."""
        self._is_closed = False
        self._background = transport.start("flowlog-reach", self._watch())

    def close(self) -> None:
        """Stop watching. A check that waits for a silent broker is left to end by itself."""
        self._is_closed = True
        if self._background is not None:
            self._background.join(CLOSE_WAIT_S)

    def _watch(self) -> Work:
        while not self._is_closed:
            if (context := self._context) is not None:
                try:
                    self._check(context)
                except FlowlogError as error:  # The worker's own requests report what is wrong.
                    log.debug("%s: cannot check the brokers: %s", context.app, error)
            yield CHECK_S

    def _check(self, context: SessionContext) -> None:
        started_s = context.clock.monotonic_s()
        has_group = self._check_group(context)
        is_current = False
        if self._silent_since_s or started_s >= self._next_lookup_s:
            with suppress(ClientError):
                self._look_up(context)
                is_current = True
                self._next_lookup_s = started_s + LOOKUP_S
                if has_group:
                    self._look_up_workers(context)
        silent = context.quick_admin.silent_brokers(self._needed)
        since_s = self._silent_since_s = {
            broker: self._silent_since_s.get(broker, started_s) for broker in silent
        }
        now_s = context.clock.monotonic_s()
        reported = (broker for broker in silent if now_s >= since_s[broker] + REPORTED_S)
        self.silent_brokers = tuple(sorted(map(str, reported)))
        if not silent:
            self._patience_s = CUT_OFF_S
        if self.is_making_way:
            self._maybe_come_back(context, silent)
            return
        if overdue := [broker for broker in silent if now_s >= since_s[broker] + CUT_OFF_S]:
            silent_s = now_s - min(since_s.values())
            text = "%s: no response from %s for %d s"
            log.warning(text, context.app, _names(overdue), silent_s, extra=RARELY)
            if is_current and silent_s >= self._patience_s:
                self._maybe_make_way(context, overdue)

    def _check_group(self, context: SessionContext) -> bool:
        """Whether the group's commits can be read, which say who may answer a query."""
        started_s = context.clock.monotonic_s()
        topics = context.topics.topology.source_topics()
        try:
            context.quick_admin.commits(context.app, [(topic, 0) for topic in topics[:1]])
        except ClientError as error:
            if is_transient(error):
                self._group_silent_since_s = min(self._group_silent_since_s, started_s)
                if context.clock.monotonic_s() >= self._group_silent_since_s + CUT_OFF_S:
                    self._group_problem = f"it cannot reach its group's coordinator: {error}"
                    log.warning("%s: %s", context.app, self._group_problem, extra=RARELY)
                return False
        self._group_silent_since_s = inf
        self._group_problem = ""
        return True

    def _look_up(self, context: SessionContext) -> None:
        topology = context.topics.topology
        written = (name for part in topology.sub_topologies for name in part.written_topics)
        topics = {*topology.source_topics(), *topology.own_topics(), *written}
        producer = context.output.transactional_id
        self._needed = context.quick_admin.needed_brokers(topics, context.app, producer)

    def _look_up_workers(self, context: SessionContext) -> None:
        positions = context.quick_admin.positions(context.app).values()
        self._addresses = {
            position.member: position.owner for position in positions if position.member
        }

    def _maybe_make_way(self, context: SessionContext, silent: Collection[Broker]) -> None:
        running = context.quick_admin.running_brokers(silent)
        if running and self._may_another_take_over(context):
            self._cut_off = running
            log.warning("%s: %s", context.app, self.unready_reason())
            self._session_stop.set()

    def _maybe_come_back(self, context: SessionContext, silent: Collection[Broker]) -> None:
        if not silent:
            log.info("%s: it reaches the brokers that it needs, and joins again", context.app)
        elif self._other_members(context) == []:
            log.warning("%s: no other worker is left, so it joins again", context.app)
            # Workers that cannot ask each other may all be cut off. They must not come and go for ever.
            self._patience_s = min(2 * self._patience_s, PATIENCE_MAX_S)
            self._silent_since_s = dict.fromkeys(silent, context.clock.monotonic_s())
        else:
            self._cut_off = set(silent)
            return
        self._cut_off = set()

    def _may_another_take_over(self, context: SessionContext) -> bool:
        """Whether there may be another worker that is not cut off itself.

        A worker that cannot ask the coordinator is no member any more, and others may have joined.
        """
        own_id = context.input.member_id()
        if (others := self._other_members(context)) is None:
            others = [member for member in self._addresses if member != own_id]
            if not others:
                return True
        for member in others:
            address = self._addresses.get(member, "")
            report = self._read_worker(context.app, address) if address else ""
            # On another machine, an address on loopback leads to this worker.
            if isinstance(report, str) or report.member_id == own_id or not report.silent_brokers:
                return True
        return False

    def _other_members(self, context: SessionContext) -> list[str] | None:
        """The ids of the group's other members; None if its coordinator does not say."""
        try:
            members = context.quick_admin.members(context.app)
        except ClientError:
            return None
        own_id = context.input.member_id()
        return [member.member_id for member in members if member.member_id != own_id]


def _names(brokers: Collection[Broker]) -> str:
    return " and ".join(map(str, sorted(brokers, key=lambda broker: broker.node_id)))
