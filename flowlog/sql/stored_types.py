"""Lets a statement run that was written for the stored types of values, such as `id like 'a%'` on a UUID.

A query must not stop working when an app begins to declare its topic.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import combinations, islice
from typing import Final

from flowlog.frames.source import Source

from .advice import mentions
from .catalog import as_typed

_ATTEMPTS_MAX: Final = 16


def stored_type_attempts(sources: Iterable[Source], text: str) -> Iterator[str]:
    """Each step reads other columns as they are stored, as few as possible, and yields their names.

    At the end, all columns have their own types again.
    """
    named = {one: [n for n in one.interpreted() if mentions(text, n)] for one in sources}
    names = tuple(dict.fromkeys(name for some in named.values() for name in some))
    fewer = (some for count in range(1, len(names)) for some in combinations(names, count))
    for chosen in *islice(fewer, _ATTEMPTS_MAX), names, ():
        for source, own in named.items():
            if own:
                source.read_as_stored(set(own).intersection(chosen))
        if chosen:
            yield ", ".join(map(as_typed, chosen))
