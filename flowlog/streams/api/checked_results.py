"""The types with which a type checker compares a function's results and the topic of its `to=`.

Python has no intersection of types, and no type variable that another one bounds. So `Fitting`
has two signatures, and a function must fit both. The first gives its own types, which the
decorated function keeps. The second says what it has to return.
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
    ParamSpec,
    Protocol,
    TypeAlias,
    TypeVar,
    overload,
)

from flowlog.streams.records import Rec, Tombstone

if TYPE_CHECKING:  # Before Python 3.13, only type checkers know defaults.
    import typing_extensions

    Written = typing_extensions.TypeVar("Written", default=Any)
    """The values of the topic that `to=` names; anything for a name, a sink or no output."""
else:
    Written = TypeVar("Written")

P = ParamSpec("P")
Q = ParamSpec("Q")
R = TypeVar("R")
T = TypeVar("T")
Own_co = TypeVar("Own_co", covariant=True)
Wanted_co = TypeVar("Wanted_co", covariant=True)

Value: TypeAlias = T | Mapping[Any, Any] | type[Tombstone] | None
"""A value for a topic of T. A dictionary may stand for a class, whose JSON is the same."""
Result: TypeAlias = Value[T] | Rec[Any, Value[T]]
StepResult: TypeAlias = Result[T] | Iterator[Result[T]] | Awaitable[Result[T]]
BatchResult: TypeAlias = Iterable[Result[T]] | Awaitable[Iterable[Result[T]] | None] | None


class Fitting(Protocol[P, Own_co, Q, Wanted_co]):
    """A function of P and `Own_co` that also takes the arguments Q, and returns a `Wanted_co`."""

    @overload
    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> Own_co: ...
    @overload
    def __call__(self, *args: Q.args, **kwargs: Q.kwargs) -> Wanted_co: ...


if TYPE_CHECKING:
    Returning: TypeAlias = Fitting[P, R, Concatenate[Never, ...], T]
    """A function of at least one value, whose result R is a T.

    With a plain `...`, mypy would infer from the second signature alone.
    """
else:
    Returning = Fitting


class Cached(Protocol):
    """A function under `functools.cache`, which pyright does not accept as `Returning`."""

    def __call__(self, *args: Hashable) -> object: ...
