"""Running a regular expression: a lazily built automaton that reads each character once."""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from typing import Final, NamedTuple, TypeAlias

from .syntax import WORD, Chars, Choice, Condition, Node, Repeat, Sequence, parse

STEPS_MAX: Final = 2_000  # of a compiled expression: nested counted repeats multiply
CACHED_POSITIONS_MAX: Final = 20_000  # total positions in cached states: about a megabyte


class Read(NamedTuple):
    """Consume one of these characters and continue at `then`."""

    mask: int
    then: int


class Split(NamedTuple):
    """Continue at all of these steps."""

    then: tuple[int, ...]


class Check(NamedTuple):
    """Continue at `then` if the condition holds."""

    condition: Condition
    then: int


Step: TypeAlias = Read | Split | Check
State: TypeAlias = tuple[frozenset[int], bool, bool]
"""The active steps, whether at the start, and whether after a word character."""

MATCHED: Final = 0


class Pattern:
    """One expression, for whole names."""

    def __init__(self, pattern: str) -> None:
        """Raises `ValueError` if the expression is invalid or too large."""
        root = parse(pattern)
        if _size(root) > STEPS_MAX:
            raise ValueError("the expression is too large")
        self.steps_taken = 0
        """The total cost of matching so far: characters read plus steps visited."""
        self._steps: list[Step] = [Split(())]
        start = self._compile(root, MATCHED)
        self._start: State = (frozenset((start,)), True, False)
        self._transitions: dict[tuple[State, str], State] = {}
        self._accepting: dict[State, bool] = {}
        self._cached_positions = 0

    @property
    def size(self) -> int:
        """Steps of the compiled expression."""
        return len(self._steps)

    def matches(self, name: str) -> bool:
        """Whether the expression matches the whole name."""
        if not name.isascii():
            return False
        self.steps_taken += len(name)
        state = self._start
        for character in name:
            key = (state, character)
            following = self._transitions.get(key)
            if following is None:
                following = self._add_transition(key)
            state = following
            if not state[0]:
                return False
        accepts = self._accepting.get(state)
        if accepts is None:
            closure = self._closure(state, at_end=True, before_word=False)
            accepts = self._accepting[state] = MATCHED in closure
        return accepts

    def _add_transition(self, key: tuple[State, str]) -> State:
        if self._cached_positions >= CACHED_POSITIONS_MAX:
            self._transitions.clear()
            self._accepting.clear()
            self._cached_positions = 0
        state, character = key
        bit = 1 << ord(character)
        is_word = bool(WORD & bit)
        here = self._closure(state, at_end=False, before_word=is_word)
        steps = (self._steps[i] for i in here)
        reached = frozenset(s.then for s in steps if isinstance(s, Read) and s.mask & bit)
        following = self._transitions[key] = (reached, False, is_word)
        self._cached_positions += 1 + len(reached)
        return following

    def _closure(self, state: State, *, at_end: bool, before_word: bool) -> set[int]:
        """All steps reachable without consuming a character."""
        positions, at_start, behind_word = state
        truth = {
            Condition.START: at_start,
            Condition.END: at_end,
            Condition.BOUNDARY: behind_word != before_word,
            Condition.NO_BOUNDARY: behind_word == before_word,
        }
        reached: set[int] = set()
        waiting = list(positions)
        while waiting:
            index = waiting.pop()
            if index in reached:
                continue
            reached.add(index)
            step = self._steps[index]
            if isinstance(step, Split):
                waiting += step.then
            elif isinstance(step, Check) and truth[step.condition]:
                waiting.append(step.then)
        self.steps_taken += len(reached)
        return reached

    # Compilation runs backwards: each node is given the step that follows it.

    def _add(self, step: Step) -> int:
        self._steps.append(step)
        return len(self._steps) - 1

    def _compile(self, node: Node, then: int) -> int:
        match node:
            case Chars(mask):
                return self._add(Read(mask, then))
            case Condition():
                return self._add(Check(node, then))
            case Sequence(parts):
                for part in reversed(parts):
                    then = self._compile(part, then)
                return then
            case Choice(options):
                return self._add(Split(tuple(self._compile(option, then) for option in options)))
            case Repeat(part, low, high):
                return self._compile_repeat(part, low, high, then)

    def _compile_repeat(self, part: Node, low: int, high: int | None, then: int) -> int:
        if high is None:
            then = self._compile_loop(part, then)
        else:
            for _ in range(high - low):
                then = self._add(Split((self._compile(part, then), then)))
        return self._compile_times(part, low, then)

    def _compile_loop(self, part: Node, then: int) -> int:
        loop = self._add(Split(()))
        self._steps[loop] = Split((self._compile(part, loop), then))
        return loop

    def _compile_times(self, part: Node, times: int, then: int) -> int:
        for _ in range(times):
            then = self._compile(part, then)
        return then


def _size(node: Node) -> int:
    """How many nodes there are once repeats are written out: what compiling costs, in steps.

    An empty sequence counts as one, because `(){1000}` is still expanded a thousand times.
    """
    match node:
        case Sequence(parts):
            return max(1, sum(map(_size, parts)))
        case Choice(options):
            return 1 + sum(map(_size, options))
        case Repeat(part, low, high):
            size = _size(part)
            return low * size + (size + 1) * (1 if high is None else high - low)
    return 1


@lru_cache(maxsize=64)
def cached_pattern(pattern: str) -> Pattern:
    """Compile and cache the expression. Raises `ValueError` if it is invalid."""
    return Pattern(pattern)


COMPILING_COST: Final = 5  # the cost of compiling one step, in matching steps


NAME_COST_MAX: Final = 500_000  # length times size: the longest topic name with any expression


def bounded_matcher(pattern: str, budget: StepBudget) -> Callable[[str], bool]:
    """Return a matcher that is safe for names of any length.

    Raises `ValueError` for an invalid expression. The matcher raises it when one name, or all names
    together, cost too many steps.
    """
    compiled = cached_pattern(pattern)

    def matches(name: str) -> bool:
        if budget.left <= 0 or len(name) * compiled.size > NAME_COST_MAX:
            raise ValueError("the expression is too large for the number or length of the names")
        before = compiled.steps_taken
        found = compiled.matches(name)
        budget.left -= compiled.steps_taken - before
        return found

    return matches


class StepBudget:
    """How many steps may still be spent on matching names."""

    def __init__(self, steps: int) -> None:
        self.left = steps


class MatchingTopics:
    """The topics that match a pattern, updated incrementally so each name is matched once."""

    def __init__(self, pattern: str) -> None:
        self._pattern = pattern
        self._names: frozenset[str] = frozenset()  # the names of the last complete pass
        self._matching: frozenset[str] = frozenset()
        self._checked_names: set[str] = set()  # names checked since that pass
        self._found: set[str] = set()

    def among(self, names: frozenset[str], budget: StepBudget) -> frozenset[str] | None:
        """The matching names, or None if the budget ran out; the next call then resumes."""
        if names == self._names:
            return self._matching
        if budget.left <= 0:
            return None
        pattern = cached_pattern(self._pattern)
        budget.left -= pattern.size * COMPILING_COST
        for name in names - self._names - self._checked_names:
            if budget.left <= 0:
                return None
            before = pattern.steps_taken
            if pattern.matches(name):
                self._found.add(name)
            self._checked_names.add(name)
            budget.left -= pattern.steps_taken - before
        self._matching = names & (self._matching | self._found)
        self._names = names
        self._checked_names, self._found = set(), set()
        return self._matching
