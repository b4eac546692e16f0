"""PostgreSQL dialect: turns the patterns of LIKE, SIMILAR TO and PostgreSQL's regular expressions
into DuckDB's.
"""

from __future__ import annotations

import re
from typing import Final

from .values import Value, string, unsupported

_CLASSES: Final = {
    **dict.fromkeys((r"\d", "[:digit:]"), "0-9"),
    **dict.fromkeys(
        (r"\s", "[:space:]"),
        r"\t-\r \x{1680}\x{2000}-\x{2006}\x{2008}-\x{200a}\x{2028}\x{2029}\x{205f}\x{3000}",
    ),
    r"\w": r"\pL\p{Nd}_",
    "[:alpha:]": r"\pL",
    "[:alnum:]": r"\pL\p{Nd}",
}
_PLAIN_ESCAPE: Final = r"\\[!-/:-@\[-`{-~ nrt]"
_BRACKET: Final = r"\[\^?(?:\[:\w+:\]|\\.|[^\]\[\\])+\]"
_BOUND: Final = r"\{\d+(?:,\d*)?\}"
_REGEX_PART: Final = re.compile(rf"(?s){_BRACKET}|\\.|\(\?.|(?:[*+?]|{_BOUND})\??|.")
_SIMILAR_PART: Final = re.compile(rf"(?s){_BRACKET}|\\.|.")
_SIMILAR: Final = {"%": ".*", "_": ".", "(": "(?:", ".": r"\.", "^": r"\^", "$": r"\$"}


def like(operator: str, text: Value, pattern: Value, escape: Value | None = None) -> Value:
    """PostgreSQL's escape is the backslash, and DuckDB has none."""
    mark = "\\" if escape is None else escape.text_of_constant("an escape")
    has_no_mark = pattern.constant is not None and mark not in pattern.constant
    clause = "" if has_no_mark else f" escape {string(mark)}"
    return Value(f"({text.sql} {operator} {pattern.sql}{clause})", "bool")


def similar(text: Value, pattern: Value) -> Value:
    parts = _SIMILAR_PART.findall(pattern.text_of_constant("a pattern of SIMILAR TO"))
    if '\\"' in parts:
        raise unsupported('\\" in a pattern of SIMILAR TO')
    regex = _regex("".join(_SIMILAR.get(part, part) for part in parts))
    return Value(f"regexp_full_match({text.sql}, {regex})", "bool")


def matches(flags: str, text: Value, pattern: Value) -> Value:
    regex = _regex(pattern.text_of_constant("a regular expression"), flags)
    return Value(f"regexp_matches({text.sql}, {regex})", "bool")


def first_match(text: Value, pattern: Value) -> Value:
    """`substring(text from pattern)`: the first group, or else the whole match."""
    regex = _regex(source := _unambiguous(pattern))
    group = int("(" in _REGEX_PART.findall(source))
    return text.with_sql(f"regexp_extract_all({text.sql}, {regex}, {group})[1]")


def replace(text: Value, pattern: Value, replacement: Value, flags: Value | None = None) -> Value:
    letters = "" if flags is None else flags.text_of_constant("a flag of regexp_replace")
    new = replacement.text_of_constant("a replacement of regexp_replace")
    source = _unambiguous(pattern)
    parts = _REGEX_PART.findall(source)
    groups = {str(n + 1) for n in range(parts.count("("))}
    if set(letters) - set("gi") or not groups.issuperset(re.findall(r"(?s)\\(.?)", new)):
        raise unsupported(f"regexp_replace with {new!r} and the flags {letters!r}")
    regex = _regex(source, "i" * ("i" in letters))
    if "g" in letters and any(part.startswith(("*", "?", "{0")) for part in parts):
        raise unsupported("regexp_replace with the flag g and an optional part", "use + for *")
    options = string("g" * ("g" in letters))
    return text.with_sql(f"regexp_replace({text.sql}, {regex}, {string(new)}, {options})")


def _unambiguous(pattern: Value) -> str:
    """Of several matches at one place, PostgreSQL takes the longest and DuckDB the first."""
    source = pattern.text_of_constant("a regular expression")
    parts = _REGEX_PART.findall(source)
    for before, part in zip(["", *parts], parts, strict=False):
        is_quantifier = part[0] in "*+?{"
        if part == "|" or (is_quantifier and (before == ")" or part[1:].endswith("?"))):
            what = "alternatives, lazy quantifiers or quantified groups"
            raise unsupported(f"taking text out of a match with {what}")
    return source


def _regex(source: str, flags: str = "") -> str:
    """As a literal. In PostgreSQL a dot also matches a line's end."""
    if source.startswith("(?i)"):
        source = source[4:]
        flags = "i"
    return string(f"(?s{flags}){''.join(map(_regex_part, _REGEX_PART.findall(source)))}")


def _regex_part(part: str) -> str:
    if part[0] == "[" and len(part) > 1:
        return "[" + re.sub(r"(?s)\[:\w+:\]|\\.", lambda match: _member(match[0]), part[1:])
    if part[0] == "\\":
        if part.lower() in _CLASSES:
            return f"[{'^' * part.isupper()}{_CLASSES[part.lower()]}]"
        return _member(part)
    if part in ("[", "{") or (part.startswith("(?") and part != "(?:"):
        raise unsupported(f"{part} at this place in a regular expression")
    return part


def _member(part: str) -> str:
    if part not in _CLASSES and not re.fullmatch(_PLAIN_ESCAPE, part):
        raise unsupported(f"{part} in a regular expression")
    return _CLASSES.get(part, part)
