"""Checks whether a *regrouped* table, an aggregate of another table by a new key, fits edited code.

The old functions are gone, so their results cannot be compared. Instead the new ones fold the rows of
the parent table. If that gives the stored states, each row is subtracted from a group that has it.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from datetime import datetime
from decimal import Decimal
from math import isclose
from typing import Any, Final

import msgspec

from flowlog.client.offsets import OffsetRange, Partition
from flowlog.streams.aggregates.aggregation import NO_COLUMNS
from flowlog.streams.ports import Admin
from flowlog.streams.records import Tombstone
from flowlog.streams.stored.changelog import INPUTS_KEY, decode_inputs
from flowlog.streams.topology.graph.nodes import Regrouping, regrouping_of
from flowlog.streams.topology.graph.table_rows import regrouper
from flowlog.streams.topology.identity.definition import Definition, compare, define
from flowlog.streams.topology.topology import Topology

from .changelog_reading import changelog_messages

log: Final = logging.getLogger("flowlog.streams.start")

ATTEMPTS: Final = 3
"""While old workers run, the topics may be read in the middle of a commit."""
ROUNDING: Final = 1e-9
"""An `undo` function leaves such errors in floats."""

Ranges = Mapping[Partition, OffsetRange]


def unaffected_groups(admin: Admin, topology: Topology, before: Definition) -> frozenset[str]:
    """The regrouped tables whose functions have changed, and whose states are still right."""
    changes = list(compare(before, define(topology, {}))) if before.stores else []
    # A definition may have only the checksum of all the code.
    changed = {change.store for change in changes if change.kind in ("row function", "code")}
    changed -= {change.store for change in changes if change.kind in ("form", "wiring")}
    regroupings = (regrouping_of(node) for _, node in topology.stores() if node.name in changed)
    checked = (regrouping for regrouping in regroupings if regrouping and _can_check(regrouping))
    return frozenset(
        regrouping.fold.name
        for regrouping in checked
        if _GroupCheck(admin, topology, regrouping).fits()
    )


def _can_check(regrouping: Regrouping) -> bool:
    """Whether the groups can be computed outside a task.

    Rows that are windows expire without being subtracted, and a `ctx` exists only in a task.
    """
    table, _, fold = regrouping
    has_windows = table.window or table.window_of_rows
    migrates = table.migrations or fold.migrations
    return not (has_windows or migrates or fold.takes_context or fold.undo_takes_context)


class _GroupCheck:
    """A comparison of a regrouped table's stored states with those that the new functions give."""

    def __init__(self, admin: Admin, topology: Topology, regrouping: Regrouping) -> None:
        table, by, node = regrouping
        self._admin = admin
        self._app = topology.app
        self._node = node
        self._table = table
        assert by.key_serde is not None, by.name
        self._regroup = regrouper(by.name, by.key_of, keys=by.key_serde, rows=by.row_serde)
        self._fold = node.row_fold()
        self._init = node.init if node.aggregation is None else node.aggregation.init
        self._decode_row = by.row_serde.decode
        writes = (
            write for sub_topology in topology.sub_topologies for write in sub_topology.writes
        )
        self._changes = next(write.topic for write in writes if write.node is by)
        self._rows = topology.changelog_of(table)
        self._groups = topology.changelog_of(node)

    def fits(self) -> bool:
        """Whether both give the same states. Raises ClientError if the topics cannot be read."""
        admin = self._admin
        last = None
        topics = {self._rows, self._changes.name, self._groups}
        if not admin.partition_counts().keys() >= topics:
            return False
        for _ in range(ATTEMPTS):
            committed = {
                Partition(commit.topic, commit.partition): commit.offset
                for commit in admin.commits(self._app)
            }
            held = admin.offset_ranges(admin.partitions(topics))
            ends = admin.stable_offsets(held)
            if ends == last:
                break
            last = ends
            ranges = {
                part: OffsetRange(offsets.start, ends[part]) for part, offsets in held.items()
            }
            try:
                stored = self._stored(ranges, committed)
                wanted = self._computed(ranges)
            except _CodeFailedError as error:
                log.warning(
                    "%s: %s fails on its rows: %r", self._app, self._node.name, error.args[0]
                )
                break
            if all(
                _is_same(*(_plain(states.get(key, self._init())) for states in (stored, wanted)))
                for key in stored.keys() | wanted.keys()
            ):
                return True
        return False

    def _stored(self, ranges: Ranges, committed: Mapping[Partition, int]) -> dict[bytes, Any]:
        """The states of the groups, once the changes that are in flight have reached them."""
        states: dict[bytes, Any] = {}
        for part, latest in self._latest(ranges, self._groups):
            changes = Partition(self._changes.name, part.number)
            inputs = decode_inputs(noted) if (noted := latest.pop(INPUTS_KEY, None)) else {}
            _, read_to = inputs.get(changes.topic, ("", 0))
            start = max(read_to, committed.get(changes, 0), ranges[changes].start)
            with _users_code():
                states |= {
                    key: self._node.state_serde.decode(value) for key, value in latest.items()
                }
            left = {changes: OffsetRange(start, max(start, ranges[changes].end))}
            for message in changelog_messages(self._admin, left):
                with _users_code():
                    change = self._changes.value_serde.decode(message.value())
                    self._apply(states, message.key(), change)
        return states

    def _computed(self, ranges: Ranges) -> dict[bytes, Any]:
        states: dict[bytes, Any] = {}
        for _, latest in self._latest(ranges, self._rows):
            latest.pop(INPUTS_KEY, None)
            for row in latest.values():
                groups = []
                with suppress(Exception):  # As in a task, such a row is in no group.
                    groups = list(self._regroup(self._table.result_of(row), None))
                for key, (_, new) in groups:
                    with _users_code():
                        self._apply(states, key, (None, self._decode_row(new or b"")))
        return states

    def _apply(self, states: dict[bytes, Any], key: bytes, change: tuple[Any, Any]) -> None:
        state = self._fold(states.pop(key) if key in states else self._init(), change)
        if state is not Tombstone:
            states[key] = state

    def _latest(self, ranges: Ranges, topic: str) -> Iterator[tuple[Partition, dict[bytes, bytes]]]:
        """The rows of a changelog, one partition at a time."""
        for part in (part for part in ranges if part.topic == topic):
            messages = changelog_messages(self._admin, {part: ranges[part]})
            latest = {message.key(): message.value() for message in messages}
            yield part, {key: value for key, value in latest.items() if value is not None}


class _CodeFailedError(Exception):
    """A wrapper for the error, in `args`, that a function or a type of the app has raised."""


@contextmanager
def _users_code() -> Iterator[None]:
    try:
        yield
    except Exception as error:
        raise _CodeFailedError(error) from error


def _plain(state: Any) -> Any:
    return msgspec.to_builtins(
        state,
        builtin_types=(Decimal, bytes, datetime),
        enc_hook=lambda value: getattr(value, "__dict__", repr(value)),
    )


def _is_same(state: Any, other: Any) -> bool:
    """Whether two states differ at most as the order in which their rows came can explain."""
    if isinstance(state, dict) and isinstance(other, dict):
        names = (
            name for name in state.keys() | other.keys() if not str(name).startswith(NO_COLUMNS)
        )
        return all(_is_same(state.get(name), other.get(name)) for name in names)
    if isinstance(state, list | tuple) and isinstance(other, list | tuple):
        if isinstance(state, list) and Counter(map(repr, state)) == Counter(map(repr, other)):
            return True
        return len(state) == len(other) and all(map(_is_same, state, other))
    if {type(state), type(other)} in ({float}, {float, int}):
        return isclose(state, other, rel_tol=ROUNDING, abs_tol=ROUNDING) or repr(state) == repr(
            other
        )
    return bool(state == other)
