"""Clients' regular expressions, matched by RE2 at a cost that is linear in the name.

Clients send them to subscribe to topics, and to filter ListTransactions.

Matching runs on the event loop, so its cost is bounded in steps: one character against one
instruction, which is RE2's worst case, about 10 ns.
Apache Kafka uses RE2/J, whose errors are worded here.

Python's `re` backtracks, so one client could stall the broker. RE2's memory limit applies only
after parsing, which can take seconds, so a pattern's size is limited first. Charging measured time
instead of steps would put a clock into the group coordinator's pure state machine.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import lru_cache
from typing import Final

from flowlog.base.lazy import LazyModule

re2 = LazyModule("re2")

LENGTH_MAX: Final = 16_384  # characters
REPEATS_MAX: Final = 4_000  # the counts of all repeats together; `?` is one
UNICODE_CLASSES_MAX: Final = 64
MEMORY_BYTES: Final = 1 << 19  # of one expression: its program and its cached states
CALL_STEPS: Final = 300  # what one call costs apart from matching
COMPILING_STEPS: Final = 100  # for each instruction

_TOO_LARGE: Final = "the expression is too large"
_TOKENS: Final = re.compile(r"\\Q.*?(?:\\E|\Z)|\\.|\(?\?|\{(?:\d+,)?(\d{1,4}),?\}", re.DOTALL)
_DESCRIPTIONS: Final = {
    "bad repetition operator": "invalid nested repetition operator",
    "invalid named capture group": "invalid named capture",
    "invalid perl operator": "invalid or unsupported Perl syntax",
    "invalid repetition size": "invalid repeat count",
    "missing )": "missing closing )",
    "missing ]": "missing closing ]",
    "no argument for repetition operator": "missing argument to repetition operator",
    "pattern too large - compile failed": _TOO_LARGE,
    "trailing \\": "trailing backslash at end of expression",
}


class Pattern:
    """A client's regular expression, which is matched against whole names."""

    def __init__(self, pattern: str) -> None:
        """Raises `ValueError` if the expression is invalid or too large."""
        _check(pattern)
        options = re2.Options()
        options.log_errors = False
        options.never_capture = True
        options.max_mem = MEMORY_BYTES
        try:
            self._compiled = re2.compile(pattern.encode(), options)
        except re2.error as error:
            reason = error.args[0].partition(b": ")[0].decode()
            raise ValueError(_DESCRIPTIONS.get(reason, reason)) from None
        self.size: int = self._compiled.programsize

    def steps(self, name: str) -> int:
        """The most that matching this name costs."""
        return CALL_STEPS + len(name.encode()) * self.size

    def matches(self, name: str) -> bool:
        """Whether the expression matches the whole name."""
        return self._compiled.fullmatch(name.encode()) is not None


def _check(pattern: str) -> None:
    """Raise ValueError for a pattern that is too large, or has an escape that RE2/J lacks.

    RE2 expands repeats and Unicode classes before it applies its limit, which can take seconds.
    """
    if len(pattern) > LENGTH_MAX:
        raise ValueError(f"the expression is too long: more than {LENGTH_MAX} characters")
    repeats = classes = 0
    for token in _TOKENS.finditer(pattern):
        if token[0] == r"\C":  # Any byte: RE2/J does not have it.
            raise ValueError("invalid escape sequence")
        repeats += int(token[1] or token[0] == "?")
        classes += token[0] in (r"\p", r"\P")
    if repeats > REPEATS_MAX or classes > UNICODE_CLASSES_MAX:
        raise ValueError(_TOO_LARGE)


@lru_cache(maxsize=64)
def cached_pattern(pattern: str) -> Pattern:
    """Compile and cache the expression. Raises `ValueError` if it is invalid."""
    return Pattern(pattern)


class StepBudget:
    """The remaining budget of steps for matching names."""

    def __init__(self, steps: int) -> None:
        self.left = steps


def bounded_matcher(pattern: str, budget: StepBudget) -> Callable[[str], bool]:
    """Return a matcher that is safe for names of any length.

    Raises `ValueError` for an invalid expression. The matcher raises it when one name, or all names
    together, cost too many steps.
    """
    compiled = cached_pattern(pattern)

    def matches(name: str) -> bool:
        if (steps := compiled.steps(name)) > budget.left:
            raise ValueError("the expression is too large for the number or length of the names")
        budget.left -= steps
        return compiled.matches(name)

    return matches


class MatchingTopics:
    """The topics that match a pattern, updated incrementally so each name is matched once."""

    def __init__(self, pattern: str) -> None:
        self._pattern = pattern
        self._names: frozenset[str] = frozenset()  # the names of the last complete pass
        self._matching: frozenset[str] = frozenset()
        self._checked_names: set[str] = set()  # names checked since that pass
        self._found: set[str] = set()

    def among(self, names: frozenset[str], budget: StepBudget) -> frozenset[str] | None:
        """The matching names, or None if the budget ran out; the next call then resumes.

        Always None for a stored expression that is no longer accepted.
        """
        if names == self._names:
            return self._matching
        if budget.left <= 0:
            return None
        try:
            pattern = cached_pattern(self._pattern)
        except ValueError:
            return None
        budget.left -= pattern.size * COMPILING_STEPS
        for name in names - self._names - self._checked_names:
            if budget.left <= 0:
                return None
            if pattern.matches(name):
                self._found.add(name)
            self._checked_names.add(name)
            budget.left -= pattern.steps(name)
        self._matching = names & (self._matching | self._found)
        self._names = names
        self._checked_names = set()
        self._found = set()
        return self._matching
