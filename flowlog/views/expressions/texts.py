"""DuckDB's text and list functions in Python, for SQL views. Positions count code points, from 1."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Callable
from functools import lru_cache
from hashlib import md5
from typing import Any, Final
from uuid import UUID

from flowlog.base.lazy import LazyModule

from .errors import SqlLimitError, SqlValueError, UnsupportedSqlError
from .numbers import bad_cast

re2 = LazyModule("re2")

_BOOLEANS: Final = {
    **dict.fromkeys(("true", "t", "yes", "y", "1"), True),
    **dict.fromkeys(("false", "f", "no", "n", "0"), False),
}
_SPACES: Final = "".join(c for c in map(chr, range(0x3001)) if unicodedata.category(c) == "Zs")
_REPEATED_MAX: Final = 1 << 24
_GROWN_MAX: Final = 1 << 28
"""The most letters of a text that a function makes from far shorter arguments."""
_JOINING: Final = re.compile(
    "\r\n|[\u0d4e\u0e33\u0eb3\u1100-\u11ff\ua960-\ua97f\ud7b0-\ud7ff\uff9e\uff9f"
    "\U00011000-\U00011fff\U0001f1e6-\U0001f1ff\U0001f3fb-\U0001f3ff]"
)
"""What may share a grapheme with its neighbour without being a mark, such as the halves of a flag."""
_UUID: Final = re.compile(r"[0-9a-fA-F]{32}")


def upper(text: str) -> str:
    """The text in upper case. Each letter stays one letter."""
    return text.upper() if text.isascii() else "".join(map(_upper_letter, text))


def _upper_letter(letter: str) -> str:
    if letter == "ß":
        return "ẞ"
    return next(form for form in (letter.upper(), letter.title(), letter) if len(form) == 1)


def lower(text: str) -> str:
    return text.lower() if text.isascii() else "".join(letter.lower()[0] for letter in text)


def trimmer(strip: Callable[[str, str], str]) -> Callable[..., str]:
    return lambda text, letters=_SPACES: strip(text, letters)


def substring(text: str, start: int, length: int = 2**32 - 1) -> str:
    """SQL's `substring`.

    A negative start counts from the end, and a negative length goes back from the start.
    """
    if not (-(2**32) <= start < 2**32 and -(2**32) <= length < 2**32):
        raise SqlValueError(f"substring({start}, {length}) is out of range")
    position = start - 1 if start >= 0 else len(text) + start
    low, high = (position, position + length) if length >= 0 else (position + length, position)
    return text[max(low, 0) : max(high, 0)]


def right(text: str, count: int) -> str:
    return text[-count:] if count else ""


def split(text: str, separator: str) -> list[str]:
    return text.split(separator) if separator else list(text)


def splitter(pattern: str) -> Callable[[str], list[str]]:
    compiled = regex(pattern, "")

    def split_by_pattern(text: str) -> list[str]:
        parts = []
        position = 0
        while position < len(text) and (match := compiled.search(text, position)):
            start, end = match.span()
            if end == position:  # An empty match here takes one letter.
                start = end = position + 1
                if end == len(text):
                    break
            parts.append(text[position:start])
            position = end
        return [*parts, text[position:]]

    return split_by_pattern if pattern else list


def reverse(text: str) -> str:
    """Reverse a text, or fail if it has combined letters.

    DuckDB keeps the parts of a grapheme together, and Python does not know its bounds.
    """
    if not text.isascii() and (_JOINING.search(text) or any(map(_is_mark, text))):
        raise SqlLimitError(f"views cannot reverse {text!r:.80}, which has combined letters")
    return text[::-1]


def _is_mark(letter: str) -> bool:
    return unicodedata.category(letter) in ("Mn", "Mc", "Me", "Cf", "Cn")


def split_part(text: str, separator: str, position: int) -> str:
    return element(split(text, separator), position) or ""


def element(items: list[Any], position: int) -> Any:
    """The element at a position from 1 on, or None. A negative position counts from the end."""
    return items[position - (position > 0)] if 0 < abs(position) <= len(items) else None


def padding(text: str, size: int, fill: str) -> str:
    if (missing := size - len(text)) <= 0:
        return ""
    if not fill or size >= 2**31:
        raise SqlValueError(f"cannot pad text to {size} letters with {fill!r:.80}")
    if size > _GROWN_MAX:
        raise _too_long("padding")
    return (fill * (missing // len(fill) + 1))[:missing]


def _too_long(cause: str) -> SqlLimitError:
    return SqlLimitError(f"{cause} in a view gives a text of at most {_GROWN_MAX} letters")


def replaced(text: str, old: str, new: str) -> str:
    growth = len(new) - len(old)
    if growth > 0 and len(text) + growth * text.count(old) > _GROWN_MAX:
        raise _too_long("replace")
    return text.replace(old, new)


def repeat(text: str, count: int) -> str:
    if len(text) * count > _REPEATED_MAX:
        raise SqlLimitError(f"views repeat text to at most {_REPEATED_MAX} letters")
    return text * max(count, 0) if text else ""


def translate(text: str, old: str, new: str) -> str:
    """Replace each letter of `old` by its partner in `new`. Its first place in `old` counts."""
    return "".join(
        letter if (index := old.find(letter)) < 0 else new[index : index + 1] for letter in text
    )


def concat(*parts: str | None) -> str:
    return "".join(filter(None, parts))


def concat_ws(separator: str | None, *parts: str | None) -> str | None:
    return None if separator is None else separator.join(part for part in parts if part is not None)


def joined(items: list[str | None], separator: str) -> str | None:
    """Join the texts of a list. The result is NULL if there are items, and all are NULL."""
    if len(separator) * (len(items) - items.count(None) - 1) > _GROWN_MAX:
        raise _too_long("array_to_string")
    return (
        None
        if items and not any(text is not None for text in items)
        else concat_ws(separator, *items)
    )


def md5_of(text: str) -> str:
    return md5(text.encode(), usedforsecurity=False).hexdigest()


def parse_boolean(text: str) -> bool:
    value = _BOOLEANS.get(text.lower())
    return bad_cast(text, "boolean") if value is None else value


def parse_uuid(text: str) -> UUID:
    digits = (text[1:-1] if text[:1] + text[-1:] == "{}" else text).replace("-", "")
    return UUID(digits) if _UUID.fullmatch(digits) else bad_cast(text, "uuid")


def like(text: str, pattern: str, escape: str = "") -> bool:
    return like_matcher(pattern, escape)(text) is not None


def ilike(text: str, pattern: str, escape: str = "") -> bool:
    return like(lower(text), lower(pattern), escape)


@lru_cache(maxsize=256)
def like_matcher(pattern: str, escape: str) -> Callable[[str], Any]:
    """Compile a pattern of LIKE.

    Each piece between two % takes its first match and keeps it, so no pattern is slow.
    """
    if len(escape) > 1:
        raise SqlValueError(f"the escape {escape!r:.80} is longer than one letter")
    pieces = [""]
    letters = iter(pattern)
    for letter in letters:
        if letter == escape:
            if (escaped := next(letters, None)) is None:
                raise SqlValueError(f"the pattern {pattern!r:.80} ends with its escape")
            pieces[-1] += re.escape(escaped)
        elif letter == "%":
            pieces.append("")
        else:
            pieces[-1] += "." if letter == "_" else re.escape(letter)
    middle = "".join(f"(?>.*?{piece})" for piece in pieces[1:-1])
    last = f".*{pieces[-1]}" if len(pieces) > 1 else ""
    return re.compile(pieces[0] + middle + last, re.DOTALL).fullmatch


def regex(pattern: str, flags: str) -> Any:
    """Compile a regular expression with RE2, as DuckDB does."""
    if set(flags) - set("cis"):
        raise UnsupportedSqlError(f"views lack the options {flags!r}", hint="use c, i or s")
    options = re2.Options()
    options.dot_nl = "s" in flags
    options.log_errors = False
    options.case_sensitive = flags.rfind("i") <= flags.rfind("c")
    try:
        return re2.compile(pattern, options)
    except re2.error:
        raise UnsupportedSqlError(
            f"{pattern!r} is not a regular expression", hint="use the syntax of RE2"
        ) from None


def extractor(pattern: str, group: int = 0, flags: str = "") -> Callable[[str], str]:
    compiled = regex(pattern, flags)
    if not 0 <= group <= min(compiled.groups, 9):
        raise UnsupportedSqlError(f"the pattern has no group {group}", hint="0 is the whole match")
    return lambda text: (match.group(group) or "") if (match := compiled.search(text)) else ""


def replacer(pattern: str, new: str, flags: str = "") -> Callable[[str], str]:
    compiled = regex(pattern, flags.replace("g", ""))
    pieces = re.split(r"\\(.?)", new, flags=re.DOTALL)
    if not {"\\", *map(str, range(compiled.groups + 1))}.issuperset(pieces[1::2]):
        raise UnsupportedSqlError(f"{new!r} names no group", hint=r"\1 is a group, and \\ is \ ")

    def filled(match: Any) -> str:
        return "".join(
            match.group(int(piece)) or "" if index % 2 and piece != "\\" else piece
            for index, piece in enumerate(pieces)
        )

    def replace(text: str) -> str:
        parts: list[str] = []
        end = filled_letters = 0
        for match in compiled.finditer(text):
            if parts and match.end() == end:  # RE2 skips an empty match directly after another.
                continue
            parts += text[end : match.start()], filled(match)
            filled_letters += len(parts[-1])
            if filled_letters > _GROWN_MAX:
                raise _too_long("regexp_replace")
            end = match.end()
            if "g" not in flags:
                break
        return "".join(parts) + text[end:]

    return replace
