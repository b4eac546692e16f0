"""Compares MQTT topic filters, and recognizes the copies that overlapping filters bring. No I/O.

Source: the MQTT 5.0 specification, 4.7 "Topic Names and Topic Filters" and 3.3.4 "PUBLISH Actions".
"""

from __future__ import annotations

import re
import zlib
from collections import Counter, OrderedDict
from collections.abc import Iterator, Sequence
from hashlib import blake2b
from itertools import product, zip_longest
from typing import Final

_SHARED: Final = re.compile(r"^\$share/[^/]+/")
_GUESSED_LEVELS_MAX: Final = 10
_REMEMBERED_MAX: Final = 20_000
_IDENTIFIER_BASE_MAX: Final = 1 << 27


def is_shared(text: str) -> bool:
    """Whether the filter joins a group, whose members each get a part of the messages."""
    return _SHARED.match(text) is not None


def covering_filters(text: str) -> Iterator[str]:
    """The filters that match all that a topic or a filter matches, up to a limit on their levels."""
    levels = _SHARED.sub("", text).split("/")
    choices = [sorted({level, "+"}) for level in levels[:_GUESSED_LEVELS_MAX] if level != "#"]
    for count in range(len(choices) + 1):
        for start in product(*choices[:count]):
            yield "/".join([*start, "#"])
            if count == len(levels):
                yield "/".join(start)


class FilterSet:
    """An MQTT source's topic filters, and the subscriptions that they need.

    subscriptions: the filters without those that another covers.
    identifiers: a subscription identifier for each of those that overlap in part. Another set has
        other numbers, so that messages which were queued for it are never taken for copies.
    matches: whether a topic is wanted.
    """

    def __init__(self, filters: Sequence[str]) -> None:
        wild = {text for text in filters if ("+" in text or "#" in text) and not is_shared(text)}
        self.subscriptions = [
            text
            for text in dict.fromkeys(filters)
            if is_shared(text) or not any(_covers(other, text) for other in wild - {text})
        ]
        wild.intersection_update(self.subscriptions)
        overlapping = sorted(
            text for text in wild if any(_overlap(text, other) for other in wild - {text})
        )
        base = 1 + zlib.crc32("\0".join(overlapping).encode()) % _IDENTIFIER_BASE_MAX
        self.identifiers = {text: number for number, text in enumerate(overlapping, base)}
        self.matches = re.compile("|".join(map(_pattern, self.subscriptions)), re.DOTALL).fullmatch


class CopyCounter:
    """A counter that recognizes the copies of a message that overlapping subscriptions bring.

    A server may send a message once for each subscription that matches, or once for all.

    Equal messages were published as often as any one subscription has brought them. So a message is
    dropped only after an equal one was kept, and forgetting a count cannot lose a message.
    """

    def __init__(self, filters: FilterSet) -> None:
        self._identifiers = frozenset(filters.identifiers.values())
        self._counts: OrderedDict[tuple[str, bytes, bool], Counter[int]] = OrderedDict()

    def is_copy(
        self, topic: str, payload: bytes, is_retained: bool, identifiers: Sequence[int]
    ) -> bool:
        """Count a message, and tell whether another subscription has brought it already."""
        if not (known := self._identifiers.intersection(identifiers)):
            return False
        key = topic, blake2b(payload, digest_size=16).digest(), is_retained
        counts = self._counts[key] = self._counts.pop(key, Counter())
        if len(self._counts) > _REMEMBERED_MAX:
            self._counts.popitem(last=False)
        published = max(counts.values(), default=0)
        counts.update(known)
        return max(counts.values()) == published


def _pattern(text: str) -> str:
    text = _SHARED.sub("", text)
    levels = [
        "[^/]*" if level == "+" else re.escape(level) for level in text.split("/") if level != "#"
    ]
    rest = ("(?:/.*)?" if levels else ".*") if text.endswith("#") else ""
    return (r"(?!\$)" if text.startswith(("+", "#")) else "") + "/".join(levels) + rest


def _covers(wide: str, narrow: str) -> bool:
    if wide.startswith("$") != narrow.startswith("$"):  # No wildcard matches a leading $.
        return False
    for wide_level, narrow_level in zip_longest(wide.split("/"), narrow.split("/")):
        if wide_level == "#":
            return True
        if narrow_level in (None, "#") or wide_level not in ("+", narrow_level):
            return False
    return True


def _overlap(first: str, second: str) -> bool:
    if first.startswith("$") != second.startswith("$"):
        return False
    for pair in zip_longest(first.split("/"), second.split("/")):
        if "#" in pair:
            return True
        if None in pair or (pair[0] != pair[1] and "+" not in pair):
            return False
    return True
