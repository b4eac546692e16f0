"""The version log: which version of an app is live, and which is being built beside it.

The log is the topic `APP.versions`, which exists once an app has had more than one version. A
writer numbers its entry one above the last entry it read. Only the first entry with each number
counts, so one of several concurrent writers wins and all readers agree on which.

In a *handover*, both versions stop at the same offsets. At the *switch*, the next one becomes live. A
*placement* says how the app's state is partitioned, and changes with `flowlog app repartition`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple

import msgspec

from flowlog.streams.errors import StateError

from .resyncs import Resync

Step = Literal["", "building", "stopping", "handover"]
"""The phase of a rebuild. stopping: the live version finishes its in-flight work. handover: the
next version reads up to where the live one stopped."""


class DeferredRecord(NamedTuple):
    """A dead letter's record, which a step of the next version leaves to a replay; see `record_of`."""

    step: str
    role: str
    record: str


class MissedRange(NamedTuple):
    """A range of offsets that were deleted before the next version could read them."""

    topic: str
    partition: int
    start: int
    end: int


class FailedStep(msgspec.Struct, frozen=True):
    """A step in which records newly fail, with their number and the first one's kind of error."""

    step: str
    count: int
    error: str


class HeldCut(msgspec.Struct, frozen=True):
    """A moment at which both versions had processed exactly the same input.

    tables: those that are recomputed.
    ends: by changelog, the end offset of each partition.
    pending: see `PendingResults`.
    """

    at_ms: int
    tables: tuple[str, ...]
    ends: dict[str, tuple[int, ...]]
    failures: tuple[FailedStep, ...]
    pending: tuple[str, ...]


class PreviousVersion(msgspec.Struct, frozen=True):
    """The version that was live before the last switch, while its group and its topics exist.

    until_ms: it is deleted from then on; 0 if it cannot come back.
    kept: the stores that its successor has copied.
    switch: names the switch in failure topics; see `stored.failures`.
    failure_offset: from here on, its failure topic has what it lacks in a rollback.
    corrections: what its successor has to write, so that the outputs equal the new tables.
    placement: the number of the placement that its state has.
    """

    version: int
    until_ms: int
    topics: tuple[str, ...]
    kept: tuple[str, ...] = ()
    switch: str = ""
    failure_offset: int = 0
    corrections: tuple[Resync, ...] = ()
    placement: int = 0


class Versions(msgspec.Struct, frozen=True, omit_defaults=True):
    """A log entry: the version state from this entry on.

    live: the version that writes the app's outputs and serves queries.
    next: the version being built, or catching up for a rollback; 0 if none.
    rebuild: the id of the command run that builds it.
    followed: the topics that both read; in these, the next version never passes the live one.
    kept: the stores of the next version that are copied from the live one, and not recomputed.
    deferred: the records that the next version leaves to replays.
    missed: the input that it lacks, which the user has accepted.
    cut: where `rebuild --hold` has compared the versions.
    lagging: in a handover, a topic whose readers in the next version take the live version's stream
        times. It holds for this entry only.
    clock_ms: in a handover, the time that the views of both versions show; 0 if the live one has none.
    replaced: the previous version, until the command has done its work after the switch; then 0.
    leftover: that version's topics.
    last_ticks: by the name of a cron's clock, the last tick that the replaced version ran.
    erasure: only in an entry with the number 0: an erasure that the erasure log must have.
    """

    number: int = 0
    live: int = 1
    next: int = 0
    step: Step = ""
    rebuild: str = ""
    followed: tuple[str, ...] = ()
    replaced: int = 0
    leftover: tuple[str, ...] = ()
    last_ticks: dict[str, int] = msgspec.field(default_factory=dict)
    kept: tuple[str, ...] = ()
    deferred: tuple[DeferredRecord, ...] = ()
    missed: tuple[MissedRange, ...] = ()
    cut: HeldCut | None = None
    previous: PreviousVersion | None = None
    erasure: int = 0
    lagging: str = ""
    clock_ms: int = 0

    @property
    def is_rollback(self) -> bool:
        """Whether the previous version is catching up to take over again."""
        return 0 < self.next < self.live

    @property
    def is_held(self) -> bool:
        """Whether the next version has been compared with the live one, and no switch is under way."""
        return self.cut is not None and self.step == "building"

    def take(self, entry: Versions) -> Versions:
        """The state after applying an entry."""
        if entry.number != self.number + 1:
            return self
        if entry.rebuild and entry.rebuild == self.rebuild:
            # Within one run of the command, only these fields change.
            cut = entry.cut or self.cut
            return self.then(
                step=entry.step, cut=cut, lagging=entry.lagging, clock_ms=entry.clock_ms
            )
        return entry

    def then(self, *, lagging: str = "", **changes: Any) -> Versions:
        """The next entry, with these changes."""
        return msgspec.structs.replace(self, number=self.number + 1, lagging=lagging, **changes)

    def settled(self, **changes: Any) -> Versions:
        """The entry after which nothing is being built."""
        return self.then(
            next=0,
            step="",
            rebuild="",
            followed=(),
            kept=(),
            deferred=(),
            missed=(),
            cut=None,
            clock_ms=0,
            **changes,
        )


@dataclass(frozen=True, slots=True)
class VersionRole:
    """The permissions and read limits of one app version, as the version log gives them.

    is_live: it writes outputs and serves queries.
    followed: topics that it reads only as far as the live version has.
    drain_request: the number of the entry that asks it to stop reading and to report when its in-flight
        work is done; 0 if none.
    last_ticks, clock_ms: see `Versions`.
    """

    is_live: bool = True
    followed: frozenset[str] = frozenset()
    drain_request: int = 0
    last_ticks: Mapping[str, int] = field(default_factory=dict)
    clock_ms: int = 0


def role_of(app: str, version: int, versions: Versions) -> VersionRole:
    """What an app's version may do.

    Raises:
        StateError: APP_REPLACED or APP_NOT_REBUILT: the version may not run.
    """
    clock_ms = versions.clock_ms if versions.step == "handover" else 0
    if version == versions.live:
        must_drain = versions.step in ("stopping", "handover")
        drain_request = versions.number if must_drain else 0
        return VersionRole(
            drain_request=drain_request, last_ticks=versions.last_ticks, clock_ms=clock_ms
        )
    if version == versions.next:
        drain_request = versions.number if versions.step == "handover" else 0
        return VersionRole(
            is_live=False,
            followed=frozenset(versions.followed),
            drain_request=drain_request,
            clock_ms=clock_ms,
        )
    if version < versions.live or (versions.previous and versions.previous.version == version):
        raise StateError(
            f"version {versions.live} of {app} has taken over from version {version}",
            code="APP_REPLACED",
            hint=f"restart this worker with the {'new' if version < versions.live else 'earlier'} code",
        )
    raise StateError(
        f"version {versions.live} of {app} is live, and version {version} has no tables yet",
        code="APP_NOT_REBUILT",
        hint=f"build them alongside version {versions.live}, which then stops",
        try_command="flowlog app rebuild APP",
    )
