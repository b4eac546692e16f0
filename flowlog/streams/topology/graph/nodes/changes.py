"""The stateless graph nodes that process *changing rows*: additions and retractions of rows.

SQL views and other derived tables are chains of such steps; see `api/row_steps.py`.

A row's *identity* is the bytes by which its addition and its later retraction name it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from functools import partial
from itertools import zip_longest
from typing import Any

from flowlog.streams.errors import TopologyError
from flowlog.streams.operators.changing_rows.native_changers import (
    KeyColumns,
    Pick,
    keying,
    picking,
)
from flowlog.streams.operators.changing_rows.row_changes import (
    CHANGE_COUNT,
    CHANGE_IDENTITY,
    CHANGE_NEW,
    CHANGE_OLD,
    CHANGES,
    NO_KEY,
    Changer,
    RowChange,
    pack,
    placed_identity,
)
from flowlog.streams.serdes.round_trip import with_round_trips
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.topology.graph import wiring
from flowlog.streams.topology.graph.table_rows import moved_rows

from .base import Node
from .facts import CodeFacts, KeyingFacts, RowFacts
from .joins import JoinInputNode
from .stateless import MergeNode


@dataclass(eq=False, kw_only=True)
class ChangesNode(Node):
    """The base class of the steps that emit additions and retractions of rows, encoded with `row_serde`.

    own_wiring: what its results depend on, beyond its functions' code. They join the next store's `wiring_facts`.
    """

    row_serde: Serde[Any]
    value_serde: Serde[Any] | None = CHANGES
    own_wiring: tuple[wiring.Fact, ...] = ()

    emits_changes = takes_changes = True

    @property
    def only_grows(self) -> bool:
        """Whether it never retracts a row."""
        return all(isinstance(parent, ChangesNode) and parent.only_grows for parent in self.parents)

    @property
    def repeated_functions(self) -> list[Callable[..., Any]]:
        """See `RowFacts`."""
        return []

    @property
    def rows(self) -> RowFacts:
        return RowFacts(self.only_grows, repeated_functions=self.repeated_functions)

    @property
    def given_serde(self) -> Serde[Any]:
        return self.row_serde

    def decoder(self) -> Callable[[bytes], Any]:
        """The function that decodes its own rows."""
        return self.row_serde.decode

    @property
    def public_name(self) -> str:
        is_part = self.in_view is None and len(self.children) == 1
        return self.children[0].public_name if is_part else super().public_name

    def check(self) -> None:
        for child in self.children:
            if not child.takes_changes:
                raise TopologyError(
                    f"{self.name} emits changing rows: {child.name} cannot follow it"
                )


@dataclass(eq=False, kw_only=True)
class ChangeStepNode(ChangesNode):
    """The base class of the steps that transform changing rows one by one, without state.

    The generated code calls its `changer` for each record.

    gives_several: it may turn one row into any number of rows.
    """

    gives_several: bool = False

    def changer(self) -> Changer:
        raise NotImplementedError


@dataclass(eq=False, kw_only=True)
class StreamRowsNode(ChangeStepNode):
    """A step that adds each value of a stream as a row.

    Without `identity_of`, the identity is the row's bytes.
    """

    identity_of: Callable[[Any], bytes] | None = None

    kind = "rows"
    only_grows = True
    takes_changes = False

    @property
    def rows(self) -> RowFacts:
        return super().rows._replace(keeps_records=True)

    def changer(self) -> Changer:
        encode = with_round_trips(self.row_serde, "value", self.name, is_output=True).encode
        identity_of = self.identity_of

        def add(key: bytes | None, value: Any) -> Iterable[tuple[Any, RowChange]]:
            row = encode(value)
            return ((key, (None, row, row if identity_of is None else identity_of(value), 1)),)

        return add


@dataclass(eq=False, kw_only=True)
class RowKeyNode(ChangeStepNode):
    """A step that gives each row a key.

    The key comes from `key_of` the row or from `key_of_identity`, or else is the one that it has.

    keeps_keyless: a row whose key is None goes on under `NO_KEY`, as for a join to show it unmatched.
    has_sql_nulls: a tuple that holds None counts as None, and equal values have the same bytes.
    key_fields: the fields that `key_of` reads, if its code does not show them; see `origins_of`.
    key_columns: the columns that `key_of` reads, if the rows are a view's tuples.
    """

    key_of: Callable[[Any], Any] | None = None
    key_of_identity: Callable[[bytes], bytes] | None = None
    keeps_keyless: bool = False
    has_sql_nulls: bool = False
    partitions: int | None = None
    key_fields: str = ""
    key_columns: KeyColumns | None = None

    kind = "group by"
    changes_key = True

    @property
    def code(self) -> CodeFacts:
        return CodeFacts(key_of=self.key_of)

    @property
    def keying(self) -> KeyingFacts:
        return KeyingFacts(
            "changing rows",
            self.partitions,
            fields=self.key_fields,
            key_of_identity=self.key_of_identity,
        )

    @property
    def reads_old_rows(self) -> bool:
        return self.key_of is not None or any(child.reads_old_rows for child in self.children)

    @property
    def repeated_functions(self) -> list[Callable[..., Any]]:
        return [] if self.key_of is None else [self.key_of]

    def changer(self) -> Changer:
        if (of_identity := self.key_of_identity) is not None:
            return lambda _, change: _by_identity(of_identity, change)
        assert self.key_serde is not None, self.name
        if self.key_of is None and self.keeps_keyless and not self.has_sql_nulls:
            return lambda key, change: ((key or NO_KEY + change[CHANGE_IDENTITY], change),)
        if self.key_of is None and not self.has_sql_nulls:
            return lambda key, change: (
                () if change[CHANGE_OLD] is change[CHANGE_NEW] is None else ((key, change),)
            )
        if self.key_of is None:
            spell = _respeller(self.key_serde)
            return lambda key, change: (
                () if change[CHANGE_OLD] is change[CHANGE_NEW] is None else ((spell(key), change),)
            )
        key_of = self.repeatable(self.key_of)
        encode = self.key_serde.encode
        decode = self.decoder()
        keyless = NO_KEY if self.keeps_keyless else None
        has_sql_nulls = self.has_sql_nulls

        def group_of(row: bytes) -> bytes | None:
            key = key_of(decode(row))
            if type(key) is int or type(key) is str:
                return encode(key)
            is_null = key is None or (has_sql_nulls and isinstance(key, tuple) and None in key)
            return keyless if is_null else encode(one_spelling(key) if has_sql_nulls else key)

        def move(change: RowChange) -> Iterator[tuple[Any, RowChange]]:
            before, now, identity, count = change
            for key, (old, new) in moved_rows(group_of, now, before):
                yield key + identity if key is NO_KEY else key, (old, new, identity, count)

        def rekey(_key: Any, change: RowChange) -> Iterable[tuple[Any, RowChange]]:
            old, new, identity, _ = change
            if old is not None or new is None:
                return move(change)
            if (key := group_of(new)) is None:  # Most changes only add a row.
                return ()
            return ((key + identity if key is NO_KEY else key, change),)

        if self.key_columns is None or not self.is_generated:
            return rekey
        return keying(rekey, group_of, self.key_columns, rows=self.row_serde, keys=self.key_serde)


def one_spelling(value: Any) -> Any:
    """An equal value, which is encoded as all equal ones are: 1.50 as 1.5, and an instant in UTC."""
    kind = type(value)
    if kind is tuple:
        return tuple(map(one_spelling, value))
    if kind is Decimal and value.is_finite():
        text = f"{value:f}"
        return (
            Decimal(text.rstrip("0").rstrip(".") if "." in text else text) if value else Decimal(0)
        )
    if kind is datetime and value.tzinfo is not None:
        return value.astimezone(UTC)
    return value + 0.0 if kind is float else value


def _respeller(serde: Serde[Any]) -> Callable[[bytes], bytes]:
    """A function that gives a table's key its `one_spelling`. An unreadable key stays as it is."""

    def spell(key: bytes) -> bytes:
        with suppress(Exception):  # A serde may raise anything.
            return serde.encode(one_spelling(serde.decode(key)))
        return key

    return (lambda key: key) if serde.type in (str, int, bytes) else spell


def _by_identity(
    key_of: Callable[[bytes], bytes], change: RowChange
) -> Iterable[tuple[bytes, RowChange]]:
    try:
        return ((key_of(change[CHANGE_IDENTITY]), change),)
    except Exception:
        if change[CHANGE_NEW] is None:
            return ()  # It was reported when it was new.
        raise


@dataclass(eq=False, kw_only=True)
class TableRowsNode(RowKeyNode):
    """A step that turns the updates of the table before it into changing rows.

    A row's identity is its key there.

    window_bytes_in_key: so many last bytes of that key follow the new one, so each window has its groups.
    """

    window_bytes_in_key: int = 0

    carries_rows = True
    reads_values = takes_changes = only_grows = False

    def decoder(self) -> Callable[[bytes], Any]:
        table = self.parents[0].store
        is_shared = self.only_reads and len(self.parents[0].children) > 1
        return table.shared_decode if table and is_shared else super().decoder()

    def changer(self) -> Changer:
        rekey = super().changer()
        size = self.window_bytes_in_key
        if not size:
            return rekey
        return lambda key, change: (
            (new + key[-size:], rekeyed) for new, rekeyed in rekey(key, change)
        )


@dataclass(eq=False, kw_only=True)
class RowMapNode(ChangeStepNode):
    """A step that applies a function to each row, and leaves the row out if the result is None.

    tag: it is put before each identity, to tell the inputs of a merge apart.
    takes_key: the function also gets the row's decoded key.
    gives_several: the function returns the rows. Each has its place among them in its identity.
    picks: the columns that the function copies out of a join's pair, if it does nothing else.
    """

    function: Callable[..., Any] | None = None
    takes_key: bool = False
    tag: int | None = None
    picks: tuple[Pick, ...] | None = None

    kind = "map"

    @property
    def code(self) -> CodeFacts:
        return CodeFacts(self.function)

    @property
    def rows(self) -> RowFacts:
        if self.gives_several:
            return super().rows._replace(
                split_identity=lambda identity: [placed_identity(identity)]
            )
        return super().rows._replace(split_identity=None if self.tag is None else self._untagged)

    def _untagged(self, identity: bytes) -> list[bytes | None]:
        tag = pack(self.tag)
        return [identity.removeprefix(tag) if identity.startswith(tag) else None]

    @property
    def reads_old_rows(self) -> bool:
        """Whether it or a later step needs retracted rows.

        If no later step does, the function is not called again, and need not be repeatable.
        """
        return self.gives_several or any(child.reads_old_rows for child in self.children)

    @property
    def repeated_functions(self) -> list[Callable[..., Any]]:
        return [self.function] if self.function is not None and self.reads_old_rows else []

    def changer(self) -> Changer:
        [parent] = self.parents
        assert isinstance(parent, ChangesNode), parent.name
        if self.function is None:
            tag = pack(self.tag)
            return lambda key, change: (
                (
                    key,
                    (
                        *change[:CHANGE_IDENTITY],
                        tag + change[CHANGE_IDENTITY],
                        change[CHANGE_COUNT],
                    ),
                ),
            )
        reads_old = self.reads_old_rows
        decode = parent.decoder()
        function = self.repeatable(self.function) if reads_old else self.function
        encode = with_round_trips(self.row_serde, "value", self.name, is_output=True).encode

        decode_key = self.key_serde.decode if self.takes_key and self.key_serde else None

        def mapped(key: bytes, row: bytes) -> bytes | None:
            value = decode(row)
            result = function(value) if decode_key is None else function(value, decode_key(key))
            return None if result is None else encode(result)

        def all_mapped(key: bytes, row: bytes | None) -> list[bytes]:
            if row is None:
                return []
            given = (decode(row),) if decode_key is None else (decode(row), decode_key(key))
            return [encode(result) for result in function(*given)]

        if self.gives_several:
            return partial(_replace_rows, all_mapped)

        def map_change(key: Any, change: RowChange) -> Iterable[tuple[Any, RowChange]]:
            old, new, identity, count = change
            if old is not None:
                try:
                    old = mapped(key, old) if reads_old else b""
                except Exception:
                    old = None  # It was reported when it was new, and has not gone on.
            try:
                new = None if new is None else mapped(key, new)
            except Exception as error:
                if old is None:
                    raise
                return _raise_after(key, (old, None, identity, count), error)
            if old != new or (new is not None and not reads_old):
                return ((key, (old, new, identity, count)),)
            return ()

        if self.picks is None or not reads_old:
            return map_change
        sides = [side.row_serde for side in parent.parents if isinstance(side, ChangesNode)]
        return picking(map_change, sides, self.picks)


def _raise_after(key: Any, change: RowChange, error: Exception) -> Iterator[tuple[Any, RowChange]]:
    yield key, change
    raise error


def _replace_rows(
    rows_of: Callable[[bytes, bytes | None], list[bytes]], key: Any, change: RowChange
) -> Iterator[tuple[Any, RowChange]]:
    before, now, identity, count = change

    def changes(old: list[bytes], new: list[bytes]) -> Iterator[tuple[Any, RowChange]]:
        for place, (old_row, new_row) in enumerate(zip_longest(old, new)):
            if old_row != new_row:
                yield key, (old_row, new_row, pack((identity, place)), count)

    try:
        old = rows_of(key, before)
    except Exception:
        old = []  # It was reported when it was new, and none of its rows has gone on.
    try:
        new = rows_of(key, now)
    except Exception:  # The old rows must go, even if the new ones fail.
        yield from changes(old, [])
        raise
    yield from changes(old, new)


@dataclass(eq=False, kw_only=True)
class AddedRowsNode(ChangeStepNode):
    """A step that turns the rows of an append-only step into a stream of records without keys."""

    kind = "records"
    changes_key = True
    emits_changes = reads_old_rows = False

    def check(self) -> None:
        assert self.only_grows, self.name

    def changer(self) -> Changer:
        decode = self.row_serde.decode
        return lambda _, change: (
            (None, decode(change[CHANGE_NEW])) for _ in range(change[CHANGE_COUNT])
        )


@dataclass(eq=False, kw_only=True)
class RowMergeNode(ChangesNode, MergeNode):
    """A step that merges the rows of several steps, whose identities differ."""


@dataclass(eq=False, kw_only=True)
class RowSideNode(ChangesNode, JoinInputNode):
    """One side of a join of rows."""


def steps_since_stores(node: Node) -> Iterator[ChangesNode]:
    """The steps over changing rows that lead to this one, back to the stores or streams before them."""
    for parent in node.parents:
        if isinstance(parent, ChangesNode) and not parent.has_store:
            yield parent
            yield from steps_since_stores(parent)
