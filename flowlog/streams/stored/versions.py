"""The version log: which version of an app is live, and which is being built beside it.

The log is the topic `APP.versions`, which exists once an app has had more than one version. A
writer numbers its entry one above the last entry it read. Only the first entry with each number
counts, so one of several concurrent writers wins and all readers agree on which.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Literal

import msgspec

from flowlog.streams.errors import StateError

Step = Literal["", "building", "stopping", "handover"]
"""The phase of a rebuild. stopping: the live version finishes its in-flight work. handover: the
next version reads up to where the live one stopped."""


class Versions(msgspec.Struct, frozen=True, omit_defaults=True):
    """A log entry: the version state from this entry on.

    live: the version that writes the app's outputs and serves queries.
    next: the version being built; 0 if none.
    rebuild: the id of the command run that builds it.
    followed: the topics that both read; in these, the next version never passes the live one.
    replaced: the previous version, whose resources are still to be deleted; 0 once they are.
    leftover: the replaced version's topics to delete.
    last_ticks: by the name of a cron's clock, the last tick that the replaced version ran.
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

    def take(self, entry: Versions) -> Versions:
        """The state after applying an entry."""
        return entry if entry.number == self.number + 1 else self

    def then(self, **changes: Any) -> Versions:
        """The next entry, with these changes."""
        return msgspec.structs.replace(self, number=self.number + 1, **changes)

    def settled(self, **changes: Any) -> Versions:
        """The entry after which nothing is being built."""
        return self.then(next=0, step="", rebuild="", followed=(), **changes)


@dataclass(frozen=True, slots=True)
class VersionRole:
    """What a version may do.

    is_live: it writes outputs and serves queries.
    followed: topics that it reads only as far as the live version has.
    drain_request: the number of the entry that asks it to stop reading and to report when its in-flight
        work is done; 0 if none.
    last_ticks: see `Versions`.
    """

    is_live: bool = True
    followed: frozenset[str] = frozenset()
    drain_request: int = 0
    last_ticks: Mapping[str, int] = field(default_factory=dict)


def role_of(app: str, version: int, versions: Versions) -> VersionRole:
    """What an app's version may do.

    Raises:
        StateError: APP_REPLACED or APP_NOT_REBUILT: the version may not run.
    """
    if version == versions.live:
        must_drain = versions.step in ("stopping", "handover")
        drain_request = versions.number if must_drain else 0
        return VersionRole(drain_request=drain_request, last_ticks=versions.last_ticks)
    if version == versions.next:
        drain_request = versions.number if versions.step == "handover" else 0
        return VersionRole(
            is_live=False, followed=frozenset(versions.followed), drain_request=drain_request
        )
    if version < versions.live:
        raise StateError(
            f"version {versions.live} of {app} has taken over from version {version}",
            code="APP_REPLACED",
            hint="restart this worker with the new code",
        )
    raise StateError(
        f"version {versions.live} of {app} is live, and version {version} has no tables yet",
        code="APP_NOT_REBUILT",
        hint=f"build them alongside version {versions.live}, which then stops",
        try_command="flowlog app rebuild APP",
    )
