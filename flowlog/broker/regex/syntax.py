"""A parser for RE2 syntax as accepted by `com.google.re2j`, over ASCII.

Not supported: look-around and back references, which need backtracking and which RE2 also rejects,
and Unicode classes other than letters and digits.
Source: the syntax page of RE2 (github.com/google/re2/wiki/Syntax).
"""

from __future__ import annotations

import enum
import re
from typing import Final, NamedTuple, TypeAlias

ALL: Final = (1 << 128) - 1


class Chars(NamedTuple):
    """Any one character of the set."""

    mask: int


class Sequence(NamedTuple):
    parts: tuple[Node, ...]


class Choice(NamedTuple):
    options: tuple[Node, ...]


class Repeat(NamedTuple):
    """At least `low` times and at most `high`; None: any number."""

    part: Node
    low: int
    high: int | None


class Condition(enum.Enum):
    """A zero-width assertion."""

    START = "at the start"
    END = "at the end"
    BOUNDARY = "at the edge of a word"
    NO_BOUNDARY = "not at the edge of a word"


Node: TypeAlias = Chars | Sequence | Choice | Repeat | Condition

EMPTY: Final = Sequence(())


def mask_of(characters: str) -> int:
    mask = 0
    for character in characters:
        code = ord(character)
        if code < 128:
            mask |= 1 << code
    return mask


def mask_between(first: int, last: int) -> int:
    """The mask of an inclusive range, clipped to ASCII because names are ASCII."""
    last = min(last, 127)
    return 0 if first > last else ((1 << (last - first + 1)) - 1) << first


DIGITS: Final = mask_between(ord("0"), ord("9"))
LOWER: Final = mask_between(ord("a"), ord("z"))
UPPER: Final = mask_between(ord("A"), ord("Z"))
WORD: Final = DIGITS | LOWER | UPPER | mask_of("_")
SPACE: Final = mask_of("\t\n\f\r ")
NEWLINE: Final = mask_of("\n")


def any_case(mask: int) -> int:
    """The set with the other case of each of its letters."""
    return mask | (mask & LOWER) >> 32 | (mask & UPPER) << 32


_COUNTED: Final = re.compile(r"\{(\d{1,9})(?:(,)(\d{1,9})?)?\}")
_CONTROL: Final = {"n": "\n", "t": "\t", "r": "\r", "f": "\f", "v": "\v", "a": "\a"}
_UNICODE: Final = {"L": LOWER | UPPER, "Ll": LOWER, "Lu": UPPER, "N": DIGITS, "Nd": DIGITS}


class Reader:
    """A cursor over the pattern. Methods raise `ValueError` on a syntax error."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._position = 0

    @property
    def more(self) -> bool:
        return self._position < len(self._text)

    @property
    def peek(self) -> str:
        return self._text[self._position]

    def next(self) -> str:
        if not self.more:
            raise ValueError("unexpected end of expression")
        character = self.peek
        self._position += 1
        return character

    def follows(self, expected: str) -> bool:
        """Whether `expected` comes next."""
        return self._text.startswith(expected, self._position)

    def take(self, expected: str) -> bool:
        """Go past `expected` if it comes next."""
        if not self.follows(expected):
            return False
        self._position += len(expected)
        return True

    def until(self, end: str) -> str:
        found = self._text.find(end, self._position)
        if found < 0:
            raise ValueError(f"missing {end}")
        return self.until_or_end(end)

    def until_or_end(self, end: str) -> str:
        found = self._text.find(end, self._position)
        stop = len(self._text) if found < 0 else found
        taken = self._text[self._position : stop]
        self._position = min(stop + len(end), len(self._text))
        return taken

    def counted_repeat(self) -> tuple[int, int | None] | None:
        """Read `{2}`, `{2,}` or `{2,5}`; any other braces are literals."""
        found = _COUNTED.match(self._text, self._position)
        if found is None:
            return None
        self._position = found.end()
        low = int(found[1])
        high = low if found[2] is None else None if found[3] is None else int(found[3])
        return low, high

    def escaped(self) -> int:
        """Read an escape after its backslash; return the mask of characters it matches."""
        if not self.more:
            raise ValueError("trailing \\ at end of expression")
        character = self.next()
        if character in _CONTROL:
            return mask_of(_CONTROL[character])
        if character == "x":
            return mask_of(self._hex())
        if character in "pP":
            mask = self._unicode_class()
            return mask if character == "p" else ALL & ~mask
        if character.isalnum():
            raise ValueError(f"invalid escape sequence: \\{character}")
        return mask_of(character)

    def _hex(self) -> str:
        digits = self.until("}") if self.take("{") else self.next() + self.next()
        try:
            return chr(int(digits, 16))
        except (ValueError, OverflowError):
            raise ValueError(f"invalid escape sequence: \\x{digits}") from None

    def _unicode_class(self) -> int:
        name = self.until("}") if self.take("{") else self.next()
        if name not in _UNICODE:
            raise ValueError(f"unsupported character class: \\p{name}")
        return _UNICODE[name]


ESCAPED_CLASSES: Final = {
    "d": DIGITS,
    "D": ALL & ~DIGITS,
    "w": WORD,
    "W": ALL & ~WORD,
    "s": SPACE,
    "S": ALL & ~SPACE,
}
_POSIX: Final = {
    "alnum": DIGITS | LOWER | UPPER,
    "alpha": LOWER | UPPER,
    "ascii": ALL,
    "blank": mask_of("\t "),
    "cntrl": mask_between(0, 31) | mask_between(127, 127),
    "digit": DIGITS,
    "graph": mask_between(33, 126),
    "lower": LOWER,
    "print": mask_between(32, 126),
    "punct": mask_between(33, 126) & ~(DIGITS | LOWER | UPPER),
    "space": SPACE | mask_of("\v"),
    "upper": UPPER,
    "word": WORD,
    "xdigit": DIGITS | mask_of("abcdefABCDEF"),
}


def read_class(reader: Reader, *, ignore_case: bool) -> int:
    """Read a character class after its opening bracket; return its mask."""
    negated = reader.take("^")
    mask = 0
    if reader.take("]"):  # a leading ] is a literal
        mask = _range(reader, mask_of("]"))
    while not reader.take("]"):
        if not reader.more:
            raise ValueError("missing closing ]")
        mask |= _element(reader)
    if ignore_case:
        mask = any_case(mask)
    return ALL & ~mask if negated else mask


def _element(reader: Reader) -> int:
    if reader.take("[:"):
        return _posix(reader)
    if not reader.take("\\"):
        return _range(reader, mask_of(reader.next()))
    if reader.more and reader.peek in ESCAPED_CLASSES:
        return ESCAPED_CLASSES[reader.next()]
    return _range(reader, reader.escaped())


def _range(reader: Reader, first: int) -> int:
    """Read a range such as `a-z`; a trailing hyphen is a literal."""
    if not reader.more or reader.peek != "-" or reader.follows("-]"):
        return first
    reader.next()
    last = reader.escaped() if reader.take("\\") else mask_of(reader.next())
    low, high = first.bit_length() - 1, last.bit_length() - 1
    if low < 0 or high < 0:
        return 0  # beyond ASCII
    if low > high:
        raise ValueError("invalid character class range")
    return mask_between(low, high)


def _posix(reader: Reader) -> int:
    name = reader.until(":]")
    negated = name.startswith("^")
    mask = _POSIX.get(name.removeprefix("^"))
    if mask is None:
        raise ValueError(f"invalid character class range: [:{name}:]")
    return ALL & ~mask if negated else mask


LENGTH_MAX: Final = 16_384  # characters
REPEATS_MAX: Final = 1000  # as in RE2; also bounds the product of nested repeats
DEPTH_MAX: Final = 100  # group nesting

_SIMPLE_REPEATS: Final = {"*": (0, None), "+": (1, None), "?": (0, 1)}
_CONDITIONS: Final = {
    "A": Condition.START,
    "z": Condition.END,
    "b": Condition.BOUNDARY,
    "B": Condition.NO_BOUNDARY,
}
_FLAGS: Final = frozenset("imsU")


def parse(pattern: str) -> Node:
    """Parse an expression into a syntax tree.

    Raises:
        ValueError: the expression is invalid; the message says why.
    """
    if len(pattern) > LENGTH_MAX:
        raise ValueError(f"the expression is too long: more than {LENGTH_MAX} characters")
    parser = _Parser(pattern)
    node = parser.choice(0)
    if parser.reader.more:
        raise ValueError("unexpected )")
    _check_repeats(node, REPEATS_MAX)
    return node


def _check_repeats(node: Node, most: int) -> None:
    """Reject nested repeats whose counts multiply to more than `most`."""
    match node:
        case Sequence(parts) | Choice(parts):
            for part in parts:
                _check_repeats(part, most)
        case Repeat(part, low, high):
            times = max(low, high or 0, 1)
            if times > most:
                raise ValueError(f"invalid repeat count: more than {REPEATS_MAX} in all")
            _check_repeats(part, most // times)


class _Parser:
    """Flags hold from where they are set to the end of the group around them."""

    def __init__(self, pattern: str) -> None:
        self.reader = Reader(pattern)
        self.flags: frozenset[str] = frozenset()

    def choice(self, depth: int) -> Node:
        if depth > DEPTH_MAX:
            raise ValueError("groups are nested too deeply")
        flags = self.flags
        options = [self._sequence(depth)]
        while self.reader.take("|"):
            options.append(self._sequence(depth))
        self.flags = flags
        return options[0] if len(options) == 1 else Choice(tuple(options))

    def _sequence(self, depth: int) -> Node:
        parts: list[Node] = []
        while self.reader.more and self.reader.peek not in "|)":
            atom = self._atom(depth)
            if atom is not None:
                parts.append(self._repeated(atom))
        return parts[0] if len(parts) == 1 else Sequence(tuple(parts))

    def _repeated(self, atom: Node) -> Node:
        bounds = self._bounds()
        if bounds is None:
            return atom
        self.reader.take("?")  # a lazy repeat matches the same names
        if self.reader.more and self._bounds() is not None:
            raise ValueError("invalid nested repetition operator")
        return Repeat(atom, *bounds)

    def _bounds(self) -> tuple[int, int | None] | None:
        if not self.reader.more:
            return None
        simple = _SIMPLE_REPEATS.get(self.reader.peek)
        if simple is not None:
            self.reader.next()
            return simple
        bounds = self.reader.counted_repeat()
        if bounds is not None and max(bounds[0], bounds[1] or 0) > REPEATS_MAX:
            raise ValueError(f"invalid repeat count: more than {REPEATS_MAX}")
        if bounds is not None and bounds[1] is not None and bounds[0] > bounds[1]:
            raise ValueError("invalid repeat count: the lower bound is above the upper")
        return bounds

    def _atom(self, depth: int) -> Node | None:
        """One atom; None for a setting of flags, which matches nothing and is not repeated."""
        character = self.reader.next()
        match character:
            case "(":
                return self._group(depth)
            case "[":
                return Chars(read_class(self.reader, ignore_case="i" in self.flags))
            case ".":
                return Chars(ALL if "s" in self.flags else ALL & ~NEWLINE)
            case "^":
                return Condition.START
            case "$":
                return Condition.END
            case "\\":
                return self._escape()
            case "*" | "+" | "?":
                raise ValueError(f"missing argument to repetition operator: {character}")
            case _:
                return self._chars(mask_of(character))

    def _chars(self, mask: int) -> Chars:
        return Chars(any_case(mask) if "i" in self.flags else mask)

    def _group(self, depth: int) -> Node | None:
        if self.reader.take("?"):
            flags = self.flags
            if self.reader.take("P<") or (self.reader.take("<") and self._is_name()):
                self._group_name()
            elif not self._set_flags():
                return None
            return self._group_body(depth, flags)
        return self._group_body(depth, self.flags)

    def _group_body(self, depth: int, flags_after: frozenset[str]) -> Node:
        node = self.choice(depth + 1)
        if not self.reader.take(")"):
            raise ValueError("missing closing )")
        self.flags = flags_after
        return node

    def _is_name(self) -> bool:
        if self.reader.more and self.reader.peek in "=!":
            raise ValueError("invalid or unsupported Perl syntax: look-behind")
        return True

    def _group_name(self) -> None:
        name = self.reader.until(">")
        if not name.isidentifier():
            raise ValueError(f"invalid named capture: {name!r}")

    def _set_flags(self) -> bool:
        """Read `i-s:` or `i-s)`; whether a group's body follows."""
        on = True
        flags = set(self.flags)
        while True:
            character = self.reader.next()
            if character in ":)":
                self.flags = frozenset(flags)
                return character == ":"
            if character == "-":
                on = False
            elif character in _FLAGS:
                (flags.add if on else flags.discard)(character)
            else:
                raise ValueError(f"invalid or unsupported Perl syntax: (?{character}")

    def _escape(self) -> Node:
        reader = self.reader
        character = reader.peek if reader.more else ""
        if character in _CONDITIONS:
            reader.next()
            return _CONDITIONS[character]
        if character == "Q":
            reader.next()
            quoted = reader.until_or_end("\\E")
            return Sequence(tuple(self._chars(mask_of(c)) for c in quoted)) if quoted else EMPTY
        if character in ESCAPED_CLASSES:
            reader.next()
            return self._chars(ESCAPED_CLASSES[character])
        return self._chars(reader.escaped())
