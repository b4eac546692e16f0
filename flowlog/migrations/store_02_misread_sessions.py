"""Empties a store of sessions that a standby of 0.2.0 has filled from the changelog of a later release.

That standby stored the records of open sessions as they are. The store is then restored from its changelog.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from flowlog.streams.state.store import Store

_OPEN_SESSIONS: Final = b"\x3fflowlog", b"\x40"
_END_BYTES: Final = 8
"""A row in that range of keys has only its session's end."""


def run(store: Store) -> None:
    _, value = next(store.scan(*_OPEN_SESSIONS), (b"", b""))
    if len(value) > _END_BYTES:
        store.clear()
