"""SQL sink: notices writes that PostgreSQL's row security, triggers or rules drop without an error.

A count that is too low proves nothing: a key may be absent already, and a trigger may skip a row that
has not changed, move it to another table, or mark it as deleted.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from typing import Any, Final

import psycopg

from flowlog.base.logs import RARELY
from flowlog.io.writing.target_rules import MARKED, TargetRules
from flowlog.streams.connectors.protocols import ConnectorError, Diagnosis

from .dialect import Target, quoted
from .skipped_changes import SkippedChanges

log: Final = logging.getLogger("flowlog.io")

_FAMILY: Final = """
WITH RECURSIVE family (id) AS (
    SELECT to_regclass(%(table)s)::oid UNION SELECT inhrelid FROM pg_inherits JOIN family ON inhparent = id
)"""
_FACTS: Final = f"""{_FAMILY}
SELECT row_security_active(oid), relhasrules, EXISTS (
    SELECT FROM pg_trigger WHERE tgrelid IN (SELECT id FROM family) AND tgtype & 66 <> 0
)
FROM pg_class WHERE oid = to_regclass(%(table)s)
"""
"""Only BEFORE (2) and INSTEAD OF (64) triggers can skip a row."""
_IS_PLAIN: Final = """
SELECT NOT (relrowsecurity OR relhasrules OR relhastriggers OR relhassubclass)
FROM pg_class WHERE oid = to_regclass(%s)
"""
_POLICIES: Final = """
SELECT polcmd::text, polpermissive, pg_get_expr(polqual, polrelid) = 'true'
FROM pg_policy, unnest(polroles) AS role
WHERE polrelid = to_regclass(%s)
    AND CASE role WHEN 0 THEN true ELSE pg_has_role(role, 'USAGE') END
"""
_COMMANDS: Final = {"SELECT": "r", "INSERT": "a", "UPDATE": "w", "DELETE": "d"}
_WRITTEN: Final = f"""{_FAMILY}
SELECT sum(pg_stat_get_xact_tuples_inserted(oid) + pg_stat_get_xact_tuples_updated(oid)
        + pg_stat_get_xact_tuples_deleted(oid))::bigint,
    (SELECT sum(pg_stat_get_xact_tuples_inserted(id))::bigint FROM family)
FROM pg_class WHERE relkind = 'r' AND relpersistence <> 't' AND relnamespace <> 'pg_catalog'::regnamespace
"""
"""The rows changed in all tables, and the rows inserted into the target and its children."""
_HIDING: Final = (
    "a SELECT policy of table %s may hide rows, and the sink cannot delete a hidden row"
)


class WriteEffects:
    """A check that the statements of one write had their effect.

    Make it before the write. In each check, a statement was given `count` changes, and the server
    has counted `reported` rows for it.
    """

    def __init__(
        self, driver: psycopg.Connection[Any], target: Target, rules: TargetRules = MARKED
    ) -> None:
        self._driver = driver
        self._target = target
        self._rules = rules
        self.has_row_security = self._has_rules = has_triggers = False
        if driver.execute(_IS_PLAIN, [target.quoted]).fetchone() != (True,):
            [facts] = driver.execute(_FACTS, {"table": target.quoted})
            self.has_row_security, self._has_rules, has_triggers = facts
        self._may_divert = self._has_rules or has_triggers
        self._written = self._inserted = 0
        self._count_writes(0)

    def check_deleted(self, rows: str, count: int, reported: int) -> None:
        """Check a DELETE. `rows` is what follows its FROM."""
        table = self._target.quoted
        written = self._count_writes(reported)
        may_drop = self.has_row_security or self._may_divert
        if not (self._has_rules or (reported < count and may_drop)):  # A rule may report any count.
            return
        left = self._count(rows)
        lacking = self._commands_without_policy()
        is_kept_out = self.has_row_security and (not written or "DELETE" in lacking)
        if "SELECT" in lacking or (left and is_kept_out):
            raise ConnectorError(
                f"a DELETE from table {table} had no effect",
                hint="give the user SELECT and DELETE policies for these rows",
            )
        if reported + left < count and self._may_hide_rows():
            log.warning(_HIDING, table, extra=RARELY)
        self._check(SkippedChanges(left, reported, written), "delete")

    def check_upserted(self, staged: str, count: int, reported: int) -> None:
        """Check an upsert. The server itself refuses an upsert that a policy would drop."""
        if reported == count or not self._may_divert:
            return
        target = self._target
        same = [f"t.{name} = s.{name}" for name in map(quoted, target.key_names)]
        values = map(quoted, target.value_names)  # Some types, such as json, have no equality.
        same += [f"t.{name}::text IS NOT DISTINCT FROM s.{name}::text" for name in values]
        stored = f"SELECT FROM {target.quoted} t WHERE {' AND '.join(same)}"
        if left := min(count - reported, self._count(f"{staged} s WHERE NOT EXISTS ({stored})")):
            self._check(SkippedChanges(left, reported, self._count_writes(reported)), "row")

    def check_appended(self, count: int, reported: int) -> None:
        if reported < count:
            inserted_before = self._inserted
            written = self._count_writes(reported)
            if self._inserted - inserted_before < count:
                self._check(SkippedChanges(count - reported, reported, written), "row")

    def diagnose(self) -> Iterator[Diagnosis]:
        for command in self._commands_without_policy():
            if self._target.is_keyed or command == "INSERT":
                yield Diagnosis(
                    "warning" if command == "DELETE" else "failed",
                    f"table {self._target.quoted} has row security, but no {command} policy for"
                    " the user",
                    "create that policy",
                )
        if self._target.is_keyed and self._may_hide_rows():
            hint = "make sure that the user always sees the rows that the sink has written"
            yield Diagnosis("warning", _HIDING % self._target.quoted, hint)

    def _check(self, changes: SkippedChanges, what: str) -> None:
        table = self._target.quoted
        if self._has_rules and changes.skipped and not changes.written:
            raise ConnectorError(
                f"a write to table {table} had no effect", hint="drop its INSTEAD rule"
            )
        may_be_policy = self.has_row_security and what == "delete"
        changes.check(table, what, may_skip=self._rules.lets_triggers_skip and not may_be_policy)

    def _commands_without_policy(self) -> list[str]:
        if not self.has_row_security:
            return []
        policies = self._driver.execute(_POLICIES, [self._target.quoted])
        permitted = {letter for letter, is_permissive, _ in policies if is_permissive}
        return [command for command, letter in _COMMANDS.items() if not permitted & {letter, "*"}]

    def _may_hide_rows(self) -> bool:
        """Whether a policy may hide rows from the user.

        A row must pass one permissive policy, and all restrictive policies.
        """
        if not self.has_row_security:
            return False
        policies = self._driver.execute(_POLICIES, [self._target.quoted])
        kinds = {(permits, is_total) for letter, permits, is_total in policies if letter in "r*"}
        return bool(kinds) and ((True, True) not in kinds or (False, False) in kinds)

    def _count(self, rows: str) -> int:
        [(count,)] = self._driver.execute(f"SELECT count(*) FROM {rows}")
        return int(count)

    def _count_writes(self, reported: int) -> int:
        """How many rows triggers and rules have changed since the last call."""
        before = self._written
        if self._may_divert:
            [counts] = self._driver.execute(_WRITTEN, {"table": self._target.quoted})
            self._written, self._inserted = counts
        return max(0, self._written - before - reported)
