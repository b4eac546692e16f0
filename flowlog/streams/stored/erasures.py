"""The stored form of `flowlog app forget`: the entries of its topic, and each task's progress.

That topic is the app's *erasure log*. Erasing a key has four phases:

    1. A command appends an `Erasure`.
    2. Each task deletes the key's rows, and from then on drops the key's records.
    3. When all tasks have committed that, each task pauses.
    4. When all have paused, a worker appends their offsets as the `ErasureCut`, and the tasks go on.

Records below the cut are old, and stay out of the tables whenever they are read. The others are new.
Rationale: docs/decisions/0122-erasure.md.

A *letter* is a dead letter: a failed record that is kept in a topic, so that it can be replayed.
"""

from __future__ import annotations

from typing import Final

import msgspec

InputEnds = dict[str, tuple[str, tuple[int, ...]]]
"""By topic of an input or a connector: its id, and an offset for each partition."""


class Erasure(msgspec.Struct, frozen=True, omit_defaults=True, tag="erase"):
    """A request to forget one key.

    key: as text, for the tables and letters that `tables` and `origins` do not cover.
    tables: the stores that lose the key, with the key as each of them encodes it.
    origins: where the keys of these stores come from; see `key_lineage.origins_of`.
    spared: the other stores that the app had, and the origins of their keys.
    is_everywhere: no tables were chosen, so the request covers all later tables too.
    secrets: by erasable aggregate, the topic of its secrets.
    others: the application ids of the versions that had state and were not live.
    ends: of the inputs at the time of the request.
    number: the time of the request in ms. The log makes the numbers increase.
    """

    key: bytes
    tables: dict[str, bytes] = {}
    origins: dict[str, bytes] = {}
    spared: frozenset[str] = frozenset()
    is_everywhere: bool = False
    secrets: dict[str, str] = {}
    others: tuple[str, ...] = ()
    ends: InputEnds = {}
    number: int = 0


class ErasureCut(msgspec.Struct, frozen=True, tag="cut"):
    """The log entry that ends erasure `number`, with the offsets that divide old records from new ones.

    Several workers may write one; the first counts.
    """

    number: int
    at_ms: int
    ends: InputEnds


class ErasureProgress(msgspec.Struct, frozen=True, array_like=True, order=True):
    """The last erasure whose rows a task has deleted, and whether the task has paused for its cut."""

    number: int = 0
    has_paused: bool = False


NO_ERASURE: Final = ErasureProgress()
