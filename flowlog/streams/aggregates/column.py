"""The base class of the aggregates, which are the *columns* of `fl.agg`."""

from __future__ import annotations

from abc import ABC, abstractmethod
from dataclasses import KW_ONLY, dataclass
from datetime import date, datetime, timedelta
from typing import Any, ClassVar

from flowlog.errors import ConfigError
from flowlog.streams.serdes.typed_json import models_in

from .inputs import Input, Of
from .state import StateBuilder


@dataclass(frozen=True)
class Column(ABC):
    """One aggregate of `fl.agg(...)`. It writes the code that computes it, and holds no state itself.

    To add an aggregate, write a file in `columns` with a subclass and a function that returns it,
    and export that function in `flowlog/__init__.py`. `columns/count.py` is the shortest example.

    1. Set `kind`.
    2. Override `compile`. It adds a `Part` to the state, whose lines add a value, add a batch, merge
       two states and subtract a value. Windows, partial aggregates and tables all use those lines.
    3. Set `fixed_type`, unless the result has the type of the values. If its type depends on theirs
       in another way, override `decoded_type` and `declared_type`.
    4. Set those of the other class attributes whose defaults are wrong for it.

    `of` is what it aggregates. `level`, `size` and `scale` are options, which the checksum of a
    stored table covers. It covers any other option only if that is in the text that `compile` returns.
    """

    kind: ClassVar[str]
    """The name of its function, for messages and for the labels of stored fields."""
    fixed_type: ClassVar[Any] = None
    """The result's type, if that is the same for all values and JSON preserves it: `float | None`."""
    min_values: ClassVar[int] = 1
    """The result is None for fewer values than this."""
    can_subtract: ClassVar[bool] = False
    """Whether it can take a row out again, as the changing rows of a table need."""
    needs_input: ClassVar[bool] = True
    """`of` must not be None."""
    needs_numbers: ClassVar[bool] = False
    """Text and times are refused."""
    needs_order: ClassVar[bool] = False
    """The result depends on the order in which records arrive."""
    needs_time: ClassVar[bool] = False
    """Its lines use `t`, the record's time in ms. It needs no group lines then."""
    keeps_latest: ClassVar[bool] = False
    """The record with the latest time decides the result."""

    of: Of | None = None
    _: KW_ONLY
    level: float = 0.0
    size: int = 0
    scale: int | None = None

    def __post_init__(self) -> None:
        if self.of is None and not self.needs_input:
            return
        if not (isinstance(self.of, str) or callable(self.of)):
            raise ConfigError(
                f"{self.of!r} is not the name of one field, or a function of the value",
                hint='as in fl.sum("amount"), or fl.sum(lambda order: order.net + order.tax)',
            )

    @abstractmethod
    def compile(self, values: Input, state: StateBuilder) -> str:
        """Add its parts to the state, and return the expression of its result from the state `s`.

        The result must come from a single part, so that a column added to a stored table never
        combines a new field with an older one. Labels, types and the expression are stored formats.

        Raises:
            ConfigError: it cannot aggregate these values.
        """

    def check(self, values: Input) -> None:
        """Raise ConfigError if the values' type rules this aggregate out. It runs before `compile`."""
        subject = f"{values.column}: {values.label}"
        if self.needs_numbers and values.type in (str, bytes):
            raise ConfigError(f"{subject} is text and has no {self.kind}")
        if self.needs_numbers and values.type in (date, datetime, timedelta):
            raise ConfigError(
                f"{subject} is a {values.type.__name__} and has no {self.kind}",
                hint="pass a function that gives a number, such as its total_seconds() or timestamp()",
            )
        if models_in(values.type):
            raise ConfigError(
                f"{subject} is a pydantic model, which fl.agg cannot store",
                hint="aggregate its fields, or write a function for app.table",
            )

    def decoded_type(self, values: Input) -> Any:
        """The type as which a result is read from JSON; Any if JSON preserves it."""
        if self.fixed_type is not None or values.is_plain:
            return Any
        return values.type | None

    def declared_type(self, values: Input) -> Any:
        """The result's type for schemas, frames and the columns of sinks."""
        if self.fixed_type is not None:
            return self.fixed_type
        if values.declared_type is Any:
            return self.decoded_type(values)
        return values.declared_type | None
