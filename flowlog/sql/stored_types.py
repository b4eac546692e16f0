"""SQL queries: retries a statement with columns in their *stored* types, such as text for a UUID.

So `id like 'a%'` also works on a field that an app declares as a UUID.

A query must not stop working when an app begins to declare its topic.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from itertools import combinations, islice
from typing import Final

from flowlog.frames.source import Source
from flowlog.schema.inference import FIELDS_MAX, fit_a_struct

from .advice import mentions
from .catalog import as_typed

_ATTEMPTS_MAX: Final = 16


def stored_type_attempts(
    sources: Iterable[Source], text: str, kept: Mapping[Source, set[str]]
) -> Iterator[str]:
    """Each step reads other columns as they are stored, as few as possible, and yields their names.

    At the end, all columns have their own types again, except the `kept` ones.
    """
    named = {opened: [n for n in opened.interpreted() if mentions(text, n)] for opened in sources}
    names = tuple(dict.fromkeys(name for some in named.values() for name in some))
    fewer = (some for count in range(1, len(names)) for some in combinations(names, count))
    for chosen in *islice(fewer, _ATTEMPTS_MAX), names, ():
        for source, own in named.items():
            if own:
                source.read_as_stored(set(own).intersection(chosen).union(kept.get(source, ())))
        if chosen:
            yield ", ".join(map(as_typed, chosen))


def keys_in_other_case(source: Source, text: str) -> Iterator[tuple[str, str]]:
    """The column and the key, where a statement has `tags.COLOR` or `tags['COLOR']` for the key `color`.

    A map gives NULL for that. As stored, the column is a struct, whose fields ignore case.
    """
    columns = set(map(str.lower, source.schema.names))
    for path, keys in source.map_keys().items():
        if mentions(text, path[0]) and len(keys) <= FIELDS_MAX and fit_a_struct(keys):
            for key in sorted(keys):
                # After another name than the map's, the name of a column means that column.
                owner = re.escape(path[-1]) if key.lower() in columns else r"[\w)\]]"
                pattern = rf"""(?i){owner}"?(?:\s*\.\s*"?|\[\s*')({re.escape(key)})(?!\w)"""
                if set(re.findall(pattern, text)) - {key}:
                    yield path[0], key
