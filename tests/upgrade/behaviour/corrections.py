"""The deliberate changes of behaviour since the last release, each with its line of the changelog.

An entry should excuse only what the change explains; see the methods of `Difference`:

    Correction(
        "A closed session is emitted once.",
        lambda found: found.is_at_or_after("session", "emit=close") and not found.gained,
    )

A release empties the list.
"""

from collections.abc import Callable
from dataclasses import dataclass

from tests.upgrade.behaviour.comparison import Difference


@dataclass(frozen=True)
class Correction:
    """A class of differences that is meant.

    line: one or more whole sentences from the changelog's first section.
    seeds: some that show it, if none of CI's does. An entry that excuses nothing fails a test.
    """

    line: str
    excuses: Callable[[Difference], bool]
    seeds: tuple[int, ...] = ()


CORRECTIONS = []
