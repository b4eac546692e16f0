"""Finds the parts that several places in an SQL view's expressions read, to compute them once."""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable, Iterable

from .tree import Call, Column, Expr


class Repeats:
    """A numbering of the parts of some expressions.

    The copies that rewrites make of a part get its number.

    Equality would not do, because equal functions may differ in their code and in what they bind.
    """

    def __init__(self, exprs: Iterable[Expr]) -> None:
        self._exprs = list(exprs)  # The ids of their parts must stay in use.
        self._numbers: dict[int, int] = {}
        self._use_counts = Counter[int]()
        by_content: dict[Hashable, int] = {}
        for expr in self._exprs:
            for part in expr.walk_up():
                content = self._content(part)
                if content not in by_content:
                    by_content[content] = len(by_content)
                    if isinstance(part, Call):
                        self._use_counts.update(map(self.number_of, part.args))
                self._numbers[id(part)] = by_content[content]
            self._use_counts[self.number_of(expr)] += 1

    def number_of(self, part: Expr) -> int:
        return self._numbers[id(part)]

    def is_repeated(self, part: Expr) -> bool:
        return self._use_counts[self.number_of(part)] > 1

    def _content(self, part: Expr) -> Hashable:
        if isinstance(part, Call):
            return id(part.function), part.type, *map(self.number_of, part.args)
        return part if isinstance(part, Column) else id(part)
