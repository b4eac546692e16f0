"""The types with which a type checker compares a function's results and the topic of its `to=`.

Python has no intersection of types, and no type variable that another one bounds. So `Fitting`
has two signatures, and a function must fit both. The first gives its own types, which the
decorated function keeps. The second says what it has to return.

In the decorators, `Written` is the type of that topic's values. It is `Any` for a name, a sink or no output.
"""

# No call has to choose between the two signatures of the protocol.
# mypy: disable-error-code=overload-cannot-match

from __future__ import annotations

from collections.abc import Awaitable, Hashable, Iterable, Iterator, Mapping
from typing import (
    TYPE_CHECKING,
    Any,
    Concatenate,
    Never,
    Protocol,
    overload,
)

from flowlog.streams.records import Rec, Tombstone

type Value[T] = T | Mapping[Any, Any] | type[Tombstone] | None
"""A value for a topic of T. A dictionary may stand for a class, whose JSON is the same."""
type Result[T] = Value[T] | Rec[Any, Value[T]]
type StepResult[T] = Result[T] | Iterator[Result[T]] | Awaitable[Result[T]]
type BatchResult[T] = Iterable[Result[T]] | Awaitable[Iterable[Result[T]] | None] | None


class Fitting[**P, Own, **Q, Wanted](Protocol):
    """A function of P and `Own` that also takes the arguments Q, and returns a `Wanted`."""

    @overload
    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> Own: ...
    @overload
    def __call__(self, *args: Q.args, **kwargs: Q.kwargs) -> Wanted: ...


if TYPE_CHECKING:
    type Returning[**P, R, T] = Fitting[P, R, Concatenate[Never, ...], T]
    """A function of at least one value, whose result R is a T.

    With a plain `...`, mypy would infer from the second signature alone.
    """
else:
    Returning = Fitting


class Cached(Protocol):
    """A function under `functools.cache`, which pyright does not accept as `Returning`."""

    def __call__(self, *args: Hashable) -> object: ...
