"""Commit an operator as its task would."""

from __future__ import annotations

from typing import Any

from flowlog.streams.state.entry import Flushed
from flowlog.streams.state.store import Store, StorePosition


def commit(operator: Any, store: Store) -> Flushed:
    flushed: Flushed = operator.flush()
    store.write(flushed.changes, StorePosition())
    operator.written(0)
    assert operator.dirty_count() == 0
    return flushed


def size(store: Store) -> int:
    return len(list(store.scan(b"", None)))
