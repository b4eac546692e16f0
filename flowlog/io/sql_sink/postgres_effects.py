"""Notices writes that PostgreSQL's row security, triggers or rules drop without an error.

A count that is too low proves nothing: a key may be absent already, and a trigger may skip a row that
has not changed, or move it to a child table.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

import psycopg

from flowlog.streams.connectors.protocols import BadRowError, ConnectorError, Diagnosis

from .dialect import Target, listed, quoted

_FACTS: Final = """
SELECT row_security_active(oid), relhasrules, relhastriggers OR relhassubclass, relkind = 'p'
FROM pg_class WHERE oid = to_regclass(%s)
"""
_POLICIES: Final = """
SELECT polcmd::text FROM pg_policy, unnest(polroles) AS role
WHERE polrelid = to_regclass(%s) AND polpermissive
    AND CASE role WHEN 0 THEN true ELSE pg_has_role(role, 'USAGE') END
"""
_COMMANDS: Final = {"SELECT": "r", "INSERT": "a", "UPDATE": "w", "DELETE": "d"}
_INSERTED_IN_CHILDREN: Final = """
WITH RECURSIVE child (id) AS (
    SELECT inhrelid FROM pg_inherits WHERE inhparent = to_regclass(%s)
    UNION SELECT inhrelid FROM pg_inherits JOIN child ON inhparent = id
)
SELECT coalesce(sum(pg_stat_get_xact_tuples_inserted(id)), 0) FROM child
"""


class WriteEffects:
    """Make it before a write. `missing_count`: the rows that a statement did not report."""

    def __init__(self, driver: psycopg.Connection[Any], target: Target) -> None:
        self._driver, self._target = driver, target
        [facts] = driver.execute(_FACTS, [target.quoted])
        self.has_row_security, self._has_rules, self._may_have_triggers, self._is_partitioned = (
            facts
        )
        counts_children = self._may_have_triggers and not target.is_keyed
        self._in_children = self._count_in_children() if counts_children else 0

    def check_deleted(self, staged: str, missing_count: int) -> None:
        table, keys = self._target.quoted, listed(self._target.key_names)
        may_drop = self.has_row_security or self._may_have_triggers
        if not (self._has_rules or (missing_count and may_drop)):  # A rule may report any count.
            return
        is_left = self._finds(f"{table} WHERE ({keys}) IN (SELECT * FROM {staged})")
        if not is_left and "SELECT" not in self._commands_without_policy():
            return
        if self.has_row_security:
            raise ConnectorError(
                f"a DELETE from table {table} had no effect",
                hint="give the user SELECT and DELETE policies for these rows",
            )
        raise self._skipped("delete")

    def check_upserted(self, staged: str, missing_count: int) -> None:
        """The server itself refuses an upsert that a policy would drop."""
        if not (missing_count and (self._may_have_triggers or self._has_rules)):
            return
        target = self._target
        same = [f"t.{name} = s.{name}" for name in map(quoted, target.key_names)]
        values = map(quoted, target.value_names)  # Some types, such as json, have no equality.
        same += [f"t.{name}::text IS NOT DISTINCT FROM s.{name}::text" for name in values]
        stored = f"SELECT FROM {target.quoted} t WHERE {' AND '.join(same)}"
        if self._finds(f"{staged} s WHERE NOT EXISTS ({stored})"):
            raise self._skipped("row")

    def check_appended(self, missing_count: int) -> None:
        if missing_count > 0 and self._count_in_children() - self._in_children < missing_count:
            raise self._skipped("row")

    def diagnose(self) -> Iterator[Diagnosis]:
        for command in self._commands_without_policy():
            if self._target.is_keyed or command == "INSERT":
                yield Diagnosis(
                    "warning" if command == "DELETE" else "failed",
                    f"table {self._target.quoted} has row security, but no {command} policy for"
                    " the user",
                    "create that policy",
                )

    def _skipped(self, what: str) -> Exception:
        table = f"table {self._target.quoted}"
        if self._has_rules:
            return ConnectorError(f"a write to {table} had no effect", hint="drop its INSTEAD rule")
        return BadRowError(f"a trigger of {table} has skipped the {what}")

    def _commands_without_policy(self) -> list[str]:
        if not self.has_row_security:
            return []
        found = {one for (one,) in self._driver.execute(_POLICIES, [self._target.quoted])}
        return [command for command, letter in _COMMANDS.items() if not found & {letter, "*"}]

    def _finds(self, rows: str) -> bool:
        return self._driver.execute(f"SELECT 1 FROM {rows} LIMIT 1").fetchone() is not None

    def _count_in_children(self) -> int:
        if self._is_partitioned:  # A statement reports the rows of partitions.
            return 0
        [(count,)] = self._driver.execute(_INSERTED_IN_CHILDREN, [self._target.quoted])
        return int(count)
