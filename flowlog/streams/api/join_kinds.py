"""Lists the kinds of join that `@app.join` makes, and checks a join's arguments against its kind.

A kind is what is joined, such as two streams, or a stream with a table. Each allows only some
values of `how=` and some options. `joining.py` finds out which kind a join is.

The table in docs/guide/joins.md shows users the same kinds and options.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

from flowlog.errors import ConfigError

_WAITING: Final = "grace", "late", "idle_close"
_HINTS: Final = {
    "on": 'give either table its key with by, as in orders.by("customer")',
    "fk": "name the field with on=",
    "within": "it is for two streams",
    "history": "it is for a stream with a table",
    "backfill": "to join earlier records, raise the app's version= and run flowlog app rebuild",
    **dict.fromkeys(
        _WAITING,
        "only a join of two streams, or with the history= of a table that is not global, waits."
        ' To let records wait before another join: stream.in_order(grace="10s", name="...")',
    ),
}


@dataclass(frozen=True, slots=True)
class JoinKind:
    """A kind of join, with the options that it takes.

    `name` completes "a join of". Every kind also takes `to=`, `name=` and `on_error=`.
    """

    name: str
    hows: tuple[str, ...]
    options: tuple[str, ...]

    def check(self, how: str, given: Collection[str]) -> None:
        """Raises ConfigError unless this kind takes `how` and the given options."""
        if how not in self.hows:
            hows = ", ".join(f'"{allowed}"' for allowed in self.hows)
            raise ConfigError(
                f"there is no {how} join of {self.name}", hint=f"how= is one of {hows}"
            )
        for option in given:
            if option not in self.options:
                raise ConfigError(f"a join of {self.name} has no {option}=", hint=_HINTS[option])


_LEFT = ("inner", "left")
_OUTER = ("inner", "left", "outer")
LOOKUP: Final = JoinKind("a stream with a table", _LEFT, ("on",))
AS_OF: Final = JoinKind("a stream with a table's history", _LEFT, ("history", "on", *_WAITING))
GLOBAL: Final = JoinKind("a stream with a global table", _LEFT, ("on", "history"))
STREAMS: Final = JoinKind("two streams", _OUTER, ("within", "on", *_WAITING))
TABLES: Final = JoinKind("two tables by their keys", _OUTER, ("backfill",))
FOREIGN_KEY: Final = JoinKind("two tables by a foreign key", _LEFT, ("on", "fk", "backfill"))
ROWS: Final = JoinKind("two tables by any fields", (*_OUTER, "semi", "anti"), ("backfill",))
KINDS: Final = LOOKUP, AS_OF, STREAMS, TABLES, FOREIGN_KEY, ROWS, GLOBAL
