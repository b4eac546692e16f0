"""Restricts what a worker reads and writes, by its app version's role in a rebuild or a recompute.

A *rebuild* computes the state of an app's next version beside the *live* one, which it then replaces.
That moment is the *switch*. A *recompute* deletes an app's state after its code or files have changed,
and processes the input again. A *session* is one membership of the worker in its app's group.

A version being built reads no further than the live version has committed, and writes only to its
internal topics. At handover both stop at the same offsets: later messages are held back here, and
the offset commits report when all earlier ones are processed.

Such a version runs only the steps that lead to recomputed state. So its session commits nothing after
the switch, and the worker starts a new one with all steps.

A recompute with `KeptResults` restricts the live version in the same ways, for one session.
"""

from __future__ import annotations

import logging
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Sequence
from functools import partial
from typing import Any, Final

from flowlog.base.logs import RARELY
from flowlog.client.errors import ClientError
from flowlog.client.offsets import Partition
from flowlog.client.permissions import grant_app_command
from flowlog.errors import ConfigError, FlowlogError
from flowlog.streams.control.commands.rebuild.previous_version import (
    LetterRelease,
    VersionExpiry,
    request_corrections,
)
from flowlog.streams.control.logs.app_logs import VersionLog
from flowlog.streams.control.planning.rebuild_plan import reads_what_it_writes, wall_clock_steps
from flowlog.streams.control.watches.app_topics import AppTopics
from flowlog.streams.ports import (
    BY_KEY,
    Admin,
    CommitRefusedError,
    OutRow,
    Polled,
    Refused,
    Sender,
    TopicPart,
    Transport,
)
from flowlog.streams.progress.input_progress import InputProgress
from flowlog.streams.refusals import unfinished_reset
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.state.entry import ChangelogRow
from flowlog.streams.stored.dead_letters import PREFIX
from flowlog.streams.stored.failures import DESTINATION, defer
from flowlog.streams.stored.kept_results import KeptResults
from flowlog.streams.stored.positions import TaskPosition, decode_position
from flowlog.streams.stored.versions import VersionRole, Versions, role_of
from flowlog.streams.topology.code.switched_off import without_steps
from flowlog.streams.topology.graph.names import (
    application_id,
    failure_topic,
    name_and_version,
    reset_topic,
)
from flowlog.streams.topology.graph.walks import has_state
from flowlog.streams.topology.topology import Topology, all_steps
from flowlog.streams.topology.upkeep.build_scope import steps_left_out, steps_off

from .inheritance import inherit, skip_expired_time, take_stream_time

log: Final = logging.getLogger("flowlog.streams.versions")

FOLLOW_S: Final = 0.2
DRAIN_TIMEOUT_S: Final = 30.0
"""After waiting this long, the live version assumes the rebuild command died, and resumes."""
FOLLOW_RETRY_S: Final = 1.0


class HeldBack:
    """A buffer of polled messages beyond the offsets that this version may read.

    They stay in arrival order.
    """

    def __init__(self) -> None:
        self._messages: dict[TopicPart, list[Any]] = {}
        self._ends: dict[TopicPart, int] = {}
        """End offsets of partitions with held messages; the client reports EOF only once."""

    def __contains__(self, part: TopicPart) -> bool:
        return part in self._messages

    def __len__(self) -> int:
        return len(self._messages)

    def admit(
        self,
        polled: Polled,
        limit_of: Callable[[TopicPart], int | None],
        has_task: Callable[[TopicPart], bool],
    ) -> Polled:
        """Return the held and newly polled messages that are below each partition's limit.

        A partition with held messages counts as read to its end.

        Args:
            limit_of: a partition's offset limit; None for no limit.
            has_task: whether a task consumes the partition; if not, its messages are fetched again.
        """
        self._ends.update(polled.ends)
        admitted = Polled()
        for part in dict.fromkeys([*self._messages, *polled.batches, *polled.ends]):
            messages = polled.batches.get(part, [])
            if has_task(part):
                messages = self._below(limit_of(part), part, messages)
            if messages:
                admitted.batches[part] = messages
            if part in self._messages:
                admitted.ends[part] = self._messages[part][0].offset()
            elif part in self._ends:
                end_offset = self._ends.pop(part)
                if not messages or end_offset > messages[-1].offset():
                    admitted.ends[part] = end_offset
        return admitted

    def count(self, part: TopicPart) -> int:
        """The number of messages held for a partition."""
        return len(self._messages.get(part, ()))

    def drop(self, parts: Collection[TopicPart]) -> None:
        """Drop the held messages of these partitions; they will be read again."""
        for part in parts:
            self._messages.pop(part, None)
            self._ends.pop(part, None)

    def _below(self, limit: int | None, part: TopicPart, messages: list[Any]) -> list[Any]:
        waiting = self._messages.get(part)
        if waiting is not None:
            if limit is not None and limit <= waiting[0].offset():
                waiting += messages
                return []
            messages = self._messages.pop(part) + messages
        if not messages or limit is None or messages[-1].offset() < limit:
            return messages
        split = bisect_left(messages, limit, key=lambda message: message.offset())
        self._messages[part] = messages[split:]
        return messages[:split]


class VersionGuard:
    """A guard that limits what a worker reads and writes.

    The limits depend on whether its app version is live or being built.

    Task thread only, except for `query_refusal_reason`.
    """

    def __init__(self, transport: Transport, admin: Admin, topology: Topology) -> None:
        """Nothing connects yet."""
        self.running_parts: Callable[[], Collection[TopicPart]] = tuple
        """The partitions of the worker's running tasks, once it has any."""
        self._transport = transport
        self._clock = transport.clock
        self._admin = admin
        self._app, self._version = name_and_version(topology.app)
        self._log = VersionLog(admin, self._app)
        self._own_topics = {topic.name for topic in topology.internal_topics}
        self._commands = {aggregate.commands for aggregate in topology.aggregate_topics()}
        self._echoes = topology.echo_topics()
        """What aggregates write and read again. The live version reads it to the end."""
        self._sources = set(topology.source_topics()) - self._own_topics - self._echoes
        self._topology = topology
        self._wall_clock_steps = set(wall_clock_steps(topology))
        self._build: Versions | None = None
        """The entry with which the session began, if the version was not live then."""
        self._began_live = False
        self._kept: KeptResults | None = None
        self.is_outdated = False
        """Whether the version needs other steps than the session runs, so that it has to end."""
        self._live_positions: dict[TopicPart, TaskPosition] = {}
        self._followed_request = 0
        """The drain request during which these were fetched."""
        self._expiry = VersionExpiry(admin, self._app)
        self._letters = LetterRelease(admin, topology.app)
        self._role = VersionRole()
        self._applied_versions: Versions | None = None
        self._draining_since_s = 0.0
        self._held = HeldBack()
        self._limits: dict[TopicPart, int] = {}
        """The live version's committed offset for each followed partition."""
        self._has_limit: set[TopicPart] = set()
        """The followed partitions whose limit was fetched, after the live version loaded them."""
        self._idle: set[TopicPart] = set()
        """The followed partitions that were silent for the live version at that offset."""
        self._stop_offsets: dict[TopicPart, int] = {}
        """Where the live version stops reading, once it is asked to finish."""
        self._next_follow_s = 0.0
        self._follower: Admin | None = None

    # What the version may do

    @property
    def role(self) -> VersionRole:
        """What the version may do now."""
        return self._role

    @property
    def versions(self) -> Versions:
        """The last entry of the version log that it has read."""
        return self._log.versions

    @property
    def last_erasure(self) -> int:
        """See `Versions.erasure`."""
        return self._log.last_erasure

    def restrict(self, topology: Topology, kept: KeptResults | None = None) -> Topology:
        """The topology that the session runs. Call it once, after `check`."""
        self._began_live = self._role.is_live
        self._kept = kept
        if kept and kept.steps:
            return without_steps(topology, steps_left_out(topology, kept.steps), {})
        if self._began_live:
            return topology
        build = self._build = self._log.versions
        records: defaultdict[tuple[str, str], set[str]] = defaultdict(set)
        for deferred in build.deferred:
            records[deferred.step, deferred.role].add(deferred.record)
        off = steps_off(topology, build.kept)
        if any(node.name in build.kept and node not in off for _, node in topology.stores()):
            raise ConfigError(f"{topology.app} is being built from other code than this worker has")
        checks = {step: partial(defer, step_records) for step, step_records in records.items()}
        self._topology = without_steps(topology, off, checks)
        return self._topology

    def check_commit(self) -> None:
        """Raises CommitRefusedError if work was done without all steps, and the version is live.

        Another worker may know that already, and have sent the records that were processed here.
        """
        if not self._role.is_live and self._role.drain_request:
            try:
                self._log.refresh()
            except ClientError as error:
                raise CommitRefusedError(str(error)) from None
            self._update_role()
        if self.is_outdated:
            raise CommitRefusedError(f"version {self._version} has another role now")

    def hand_over(self, task: Task) -> bool:
        """Prepare a task for the switch; False if it must not report yet that it has finished."""
        if self._role.is_live:
            return True
        if self._followed_request != self._role.drain_request:
            return False
        live = application_id(self._app, self._log.versions.live)
        inherit(task, self._topology, live, self._live_positions)
        if any(missed.topic in task.topics for missed in self._log.versions.missed):
            skip_expired_time(task, self._topology, live, self._live_positions)
        if (lagging := self._log.versions.lagging) in task.topics:
            part = self._topology.topic_in(live, lagging), task.partition
            old = self._live_positions.get(part)
            if old and old.finished == self._role.drain_request:  # It has not resumed.
                take_stream_time(task, old)
        return not task.state.is_waiting

    def check(self) -> None:
        """Read the version log to its end.

        Raises:
            StateError: this one is neither live nor being built.
            ConfigError: it is being built, and would not read everything.
            ClientError: the cluster does not respond.
        """
        versions = self._log.refresh()
        if self._log.is_hidden:
            log.warning(
                "the ACLs hide topic %s, so this worker cannot tell whether a rebuild has replaced"
                " its version. An administrator can grant all that the app needs: %s",
                self._log.part.topic,
                grant_app_command(self._transport.settings.user),
                extra=RARELY,
            )
        if versions.live < self._version != versions.next:
            live = application_id(self._app, versions.live)
            if not self._admin.positions(live):  # it has never run, or was reset
                if reset_topic(live) in self._admin.partition_counts():
                    raise unfinished_reset(live)
                self._log.propose(versions.settled(live=self._version))
        self._update_role()
        request_corrections(self._admin, self._app, versions)
        needs_all = self._commands or not self._role.is_live
        if needs_all and not self._transport.settings.reads_from_start:
            raise ConfigError(
                "aggregates and the tables of a new version are computed from the first record on",
                hint="leave out -X auto.offset.reset",
            )

    def poll(self) -> None:
        """Poll for version changes without blocking. Raises StateError like `check`."""
        try:
            self._log.poll()
        except ClientError as error:
            log.warning("cannot check topic %s: %s", self._log.part.topic, error, extra=RARELY)
        self._update_role()
        if self._role.is_live:
            self._letters.maybe_release(self._log.versions)
            self._expiry.maybe_delete(self._log.versions)
        if self._version == self._log.versions.next:
            self._follow()
        if self._role.is_live and self._role.drain_request:
            self._maybe_resume()

    def close(self) -> None:
        """Close the connections."""
        self._log.close()

    def query_refusal_reason(self) -> str | None:
        """Why external queries are refused; None if they are served."""
        if self._role.is_live:
            return None
        live = self._log.versions.live
        return f"version {self._version} is being built, query version {live}"

    # Input

    @property
    def has_limits(self) -> bool:
        """Whether some input may be read only up to an offset."""
        return bool(self._kept or self._role.drain_request or not self._role.is_live)

    def admit(self, polled: Polled, has_task: Callable[[TopicPart], bool]) -> Polled:
        """The newly polled and previously held messages that may be processed now."""
        if not (self._held or self._role.followed or self._role.drain_request or self._kept):
            return polled
        admitted = self._held.admit(polled, self.limit, has_task)
        if not self._role.is_live:  # The live version has decided these commands.
            for part in [part for part in admitted.batches if part[0] in self._commands]:
                skipped_end = admitted.batches.pop(part)[-1].offset() + 1
                admitted.ends.setdefault(part, skipped_end)
        for part in admitted.ends.keys() - self._has_limit:
            if part[0] in self._role.followed and part in self._held:
                del admitted.ends[part]  # A table would count as loaded while it is still empty.
        return admitted

    def will_admit_more(self, part: TopicPart) -> bool:
        """Whether held messages follow as soon as the live version has committed them.

        A task's other inputs must wait for them, or they would be late.
        """
        return part in self._held and not (self._role.drain_request or self._kept)

    def held_count(self, part: TopicPart) -> int:
        """The number of messages held for a partition."""
        return self._held.count(part)

    def forget(self, parts: Collection[TopicPart]) -> None:
        """Drop these partitions' held messages; they will be read again, here or elsewhere."""
        self._held.drop(parts)
        for part in parts:  # Its next task may already count as finished, so it must read nothing.
            self._stop_offsets.pop(part, None)

    def may_idle(self, task: Task) -> bool:
        """Whether the wall clock may close a task's windows: not while input is held back."""
        if self._role.is_live:
            return not self._role.drain_request and not self._held
        parts = [(topic, task.partition) for topic in task.topics]
        for part in parts:
            self.limit(part)  # also follow partitions that never had a record
        return all(
            part in self._idle if part[0] in self._role.followed else part not in self._held
            for part in parts
        )

    def silence_of(self, part: TopicPart, progress: InputProgress) -> bool | None:
        """See `InputProgress.given_silence`; None if the clock decides.

        Both versions must close the same windows. So a partition is silent for the new version where
        it is for the live one, and none falls silent once the live one is asked to finish.
        """
        if self._kept and part[0] in self._kept.offsets:
            return False
        if not self._role.is_live and part[0] in self._role.followed:
            has_all = progress.fetched_offset >= self._limits.setdefault(part, 0)
            return has_all and part in self._idle
        return progress.is_silent if self._role.drain_request else None

    def last_offset(self, part: TopicPart) -> int | None:
        """The `limit`, once it is final for this role. Until then, later records are waited for."""
        if self._role.is_live or part[0] not in self._role.followed:
            return self.limit(part)
        is_final = self._role.drain_request and self._followed_request == self._role.drain_request
        return self.limit(part) if is_final else None

    @property
    def drain_request(self) -> int:
        """The entry number that tasks must report once they have finished; 0 if none.

        Negative if they can never finish, because the wall clock closes windows or fires timers.
        """
        request = self._role.drain_request
        is_endless = request and self._wall_clock_steps.difference(self._log.versions.kept)
        return -request if is_endless else request

    @property
    def releases_updates(self) -> bool:
        """Whether tables must emit what `emit=fl.every(...)` holds back.

        Which updates wait depends on batches and commits, so two versions agree only if none does.
        """
        return bool(self._role.drain_request)

    def limit(self, part: TopicPart) -> int | None:
        """The first offset to hold back; None if there is no limit. Starts following the partition."""
        if part[0] in self._own_topics:
            return None
        if self._kept and part[0] in self._kept.offsets:
            return self._kept.offsets[part[0]].get(part[1], 0)
        if part[0] in self._role.followed:
            return self._limits.setdefault(part, 0)
        if part[0] in self._echoes:
            return None
        if part[0] in self._commands and not self._role.is_live:
            return 0
        return self._stop_offsets.get(part, 0) if self._role.drain_request else None

    def _follow(self) -> None:
        """Periodically fetch the live version's committed offsets."""
        if self._clock.monotonic_s() < self._next_follow_s:
            return
        self._next_follow_s = self._clock.monotonic_s() + FOLLOW_S
        self._follower = self._follower or self._transport.open_admin(is_quick=True)
        parts = set(self._limits)
        live = application_id(self._app, self._log.versions.live)
        try:
            commits = self._follower.commits(live, None if self._role.drain_request else parts)
        except ClientError as error:
            log.info("cannot read the live version's offsets: %s", error)
            self._next_follow_s = self._clock.monotonic_s() + FOLLOW_RETRY_S
            return
        for entry in commits:
            part = (entry.topic, entry.partition)
            position = decode_position(entry.metadata)
            if position is not None:
                self._live_positions[part] = position
            if position is not None and part in parts:
                self._limits[part] = entry.offset
                is_silent = position.is_idle or entry.topic in position.silent
                if is_silent:
                    self._idle.add(part)
                else:
                    self._idle.discard(part)
                if entry.topic in position.loading:
                    parts.discard(part)
        self._has_limit |= parts
        self._followed_request = self._role.drain_request

    # Output

    def wrap_sender(self, sender: Sender, topics: AppTopics) -> Sender:
        """Wrap a sender to drop the outputs that this version may not write yet."""
        return _GuardedSender(sender, topics, self._may_write)

    def _may_write(self, topic: str) -> bool:
        """Whether this version may write to an external topic."""
        if not self._role.is_live and topic in self._sources - self._commands:
            raise reads_what_it_writes(topic)
        return self._role.is_live and not (self._kept and topic in self._kept.topics)

    def _update_role(self) -> None:
        if self._log.versions is self._applied_versions:
            return
        self._applied_versions = self._log.versions
        before = self._role
        now = self._applied_versions
        build = self._build
        role = role_of(self._app, self._version, now)
        if build and (role.is_live or (now.kept, now.deferred) != (build.kept, build.deferred)):
            if role.is_live and not self.is_outdated:
                log.info("version %d of %s is live", self._version, self._app)
            self.is_outdated = True
            return
        self._role = role
        # A worker that was paused during a switch may find its version catching up again.
        self.is_outdated |= self._began_live and now.is_rollback and not role.is_live
        if self._role.is_live and self._log.versions.step == "stopping":
            self._choose_stop_offsets()
        if self._role.drain_request and not before.drain_request:
            self._draining_since_s = self._next_follow_s = self._clock.monotonic_s()
            log.info("version %d of %s is finishing its in-flight work", self._version, self._app)

    def _choose_stop_offsets(self) -> None:
        """Finish with all that has been written so far, also what open transactions still hide.

        If each topic stopped wherever it was, one would be ahead of the records that the other leaves
        to the new version.
        """
        self._stop_offsets = {}
        self.stop_at_current_ends(self.running_parts())

    def stop_at_current_ends(self, inputs: Collection[TopicPart]) -> None:
        """Let the finishing live version read all that these partitions hold now."""
        parts = [Partition(*part) for part in inputs if part[0] in self._sources]
        try:
            ends = self._admin.end_offsets(parts) if parts else {}
        except ClientError as error:
            log.warning(
                "stops reading at once, so records at the switch may be out of order: %s", error
            )
            ends = {}
        self._stop_offsets |= {(part.topic, part.number): end for part, end in ends.items()}

    def _maybe_resume(self) -> None:
        if self._clock.monotonic_s() < self._draining_since_s + DRAIN_TIMEOUT_S:
            return
        self._draining_since_s = self._clock.monotonic_s()
        log.warning("the rebuild of %s was abandoned: this version resumes", self._app)
        try:
            self._log.propose(self._log.versions.then(step="building"))
        except FlowlogError as error:
            log.warning("cannot resume yet: %s", error)
        self._update_role()


class _GuardedSender:
    """A producer that drops rows for external topics and holds dead letters until the version is live."""

    def __init__(self, sender: Sender, topics: AppTopics, may_write: Callable[[str], bool]) -> None:
        self._sender = sender
        topology = topics.topology
        self._own_topics = {topic.name for topic in topology.internal_topics}
        self._failure_topic = failure_topic(topology.app)
        self._notes_failures = self._failure_topic in topics.ids
        self._letter_topics = topology.dead_letter_topics
        self._before_state = {node.name.encode() for node in all_steps(topology) if has_state(node)}
        self._may_write = may_write

    def send(
        self, topic: str, rows: Sequence[OutRow], partition: int = BY_KEY
    ) -> Sequence[Refused]:
        if topic == self._failure_topic:
            for error, _ in self._sender.send(topic, rows, 0) if self._notes_failures else ():
                raise CommitRefusedError(str(error))
        elif topic in self._own_topics or self._may_write(topic):
            return self._sender.send(topic, rows, partition)
        elif topic in self._letter_topics:
            return self._sender.send(self._failure_topic, list(self._held(topic, rows)), 0)
        return ()

    def _held(self, topic: str, rows: Sequence[OutRow]) -> Iterator[OutRow]:
        """The dead letters to hold back, each with its destination.

        Only a step before state may get its letter later: the live version wrote all results.
        """
        for key, value, time_ms, headers, origin in rows:
            if headers and (step := dict(headers).get(PREFIX + "step")) is not None:
                destination = topic.encode() if step in self._before_state else b""
                yield key, value, time_ms, [*headers, (DESTINATION, destination)], origin

    def send_to(self, topic: str, partition: int, rows: Sequence[ChangelogRow]) -> None:
        self._sender.send_to(topic, partition, rows)
