"""SQL sink: keeps keys that only the database finds equal, such as 10.5 and 10.50, from sharing a row.

The spelling that comes first *owns* the row, and the table `flowlog_keys` records it. See
`io.writing.equal_keys`.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from hashlib import sha256
from typing import Final

import sqlalchemy as sa

from flowlog.io.writing.equal_keys import KeyChange, last_changes

from .dialect import Dialect, Target
from .own_tables import KEYS_TABLE, keys_table, with_digests

log: Final = logging.getLogger("flowlog.io")


class StoredOwners:
    """The record in the database of which spelling of a key owns its row.

    Its methods run within the connection's transaction.
    """

    def __init__(
        self, connection: sa.Connection, dialect: Dialect, target: Target, sink_id: str
    ) -> None:
        self._connection = connection
        self._name = target.name
        self._sink_id = sink_id
        self._is_allowed = True
        self._dialect = dialect
        self._table = keys_table(target.schema)

    def prepare(self, *, is_new_target: bool) -> None:
        """Create the table, and try the user's rights.

        A user who lacks the privileges gets a warning.
        """
        table = self._table
        connection = self._connection
        self._is_allowed = False
        with self._dialect.unless_denied(connection):
            table.create(connection, checkfirst=True)
            probe = self._digest("")  # Its own, because a staged output keeps the row's lock.
            self._insert({probe: ""})
            self._delete([probe])
            is_own = table.c.table_name == self._name
            # In MySQL the DELETE would wait for every row that another sink's staged output has locked.
            if is_new_target and connection.execute(table.select().where(is_own).limit(1)).first():
                connection.execute(table.delete().where(is_own))
            self._is_allowed = True
        if not self._is_allowed:
            log.warning(
                "keys such as 10.5 and 10.50, or one instant in two zones, may overwrite each other"
                " in %s; to have that checked, let the user create, read and change the table %s",
                self._name,
                KEYS_TABLE,
            )

    def claim(self, changes: Sequence[KeyChange]) -> list[KeyChange]:
        """As `last_changes`, with the stored owners."""
        if not self._is_allowed:
            return list({change.identity: change for change in changes}.values())
        changes = [change._replace(identity=self._digest(change.identity)) for change in changes]
        firsts = {change.identity: change.spelling for change in reversed(changes)}
        stored = self._read(list(firsts))
        # A delete claims its key too, so that it cannot remove what another worker is adding.
        self._insert(
            {digest: spelling for digest, spelling in firsts.items() if digest not in stored}
        )
        before = firsts | stored
        after = firsts | stored
        last = last_changes(changes, after)
        self._delete([digest for digest, _ in before.items() - after.items()])
        self._insert(dict(after.items() - before.items()))
        return last

    def _digest(self, identity: str) -> str:
        return sha256(f"{self._sink_id}\0{self._name}\0{identity}".encode()).hexdigest()[:32]

    def _read(self, digests: list[str]) -> dict[str, str]:
        query = sa.select(self._table.c.digest, self._table.c.spelling)
        results = (
            self._connection.execute(query.where(condition))
            for condition in with_digests(self._table, digests)
        )
        return {row[0]: row[1] for result in results for row in result}

    def _delete(self, digests: list[str]) -> None:
        for condition in with_digests(self._table, digests):
            self._connection.execute(self._table.delete().where(condition))

    def _insert(self, owners: Mapping[str, str]) -> None:
        rows = [
            {"digest": digest, "table_name": self._name, "spelling": spelling}
            for digest, spelling in sorted(owners.items())
        ]
        try:
            if rows:
                self._connection.execute(self._table.insert(), rows)
        except sa.exc.IntegrityError:
            raise RuntimeError("another worker has just written an equal key") from None
