"""Keeps keys apart that `citext` or a nondeterministic collation of PostgreSQL finds equal."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import psycopg

from .dialect import Found, Target, key_collision, quoted

_COLLATIONS: Final = """
SELECT indexrelid, attname::text, collnamespace::regnamespace || '.' || quote_ident(collname),
    EXISTS (SELECT FROM pg_collation c WHERE c.oid IN (attcollation, indcollation[place])
        AND NOT c.collisdeterministic)
FROM pg_index CROSS JOIN generate_series(0, indnkeyatts - 1) AS place
LEFT JOIN pg_attribute ON attrelid = indrelid AND attnum = indkey[place]
LEFT JOIN pg_collation ON pg_collation.oid = indcollation[place]
WHERE indrelid = to_regclass(%s) AND indisunique AND indpred IS NULL
"""


class LooseKeys:
    """It runs no statement for a table that compares its keys exactly."""

    def __init__(
        self, driver: psycopg.Connection[Any], target: Target, found: Sequence[Found]
    ) -> None:
        self._target = target
        loose = {one.name for one in found if one.type.endswith("citext")}
        indexes: dict[int, dict[str, str]] = {}
        for index, name, collation, is_loose in driver.execute(_COLLATIONS, [target.quoted]):
            indexes.setdefault(index, {})[name] = f"COLLATE {collation}" if collation else ""
            if is_loose:
                loose.add(name)
        self._exact = [f'{quoted(x)}::text COLLATE "C"' for x in target.key_names if x in loose]
        self._indexes = [one for one in indexes.values() if one.keys() == set(target.key_names)]

    def rows_with(self, staged: str) -> str:
        """What follows FROM to name the target's rows that have exactly the staged keys."""
        parts = ", ".join([*map(quoted, self._target.key_names), *self._exact])
        return f"{self._target.quoted} WHERE ({parts}) IN (SELECT {parts} FROM {staged})"

    def check_upserted(self, driver: psycopg.Connection[Any], staged: str) -> None:
        """Raises RowConflictError if a staged row has overwritten the row of another key."""
        for index in self._indexes if self._exact else ():
            equal = " AND ".join(f"t.{quoted(x)} = s.{quoted(x)} {index[x]}" for x in index)
            differs = " OR ".join(f"t.{one} <> s.{one}" for one in self._exact)
            key = ", ".join(f"t.{quoted(name)}" for name in self._target.key_names)
            pairs = f"{self._target.quoted} t JOIN {staged} s ON {equal} AND ({differs})"
            for stored in driver.execute(f"SELECT {key} FROM {pairs} LIMIT 1"):
                raise key_collision(stored, "the type text and a deterministic collation")
