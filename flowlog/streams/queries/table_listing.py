"""Asks a worker for its tables, and finds out whether a client with other code can read them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

import msgspec

from flowlog.config.sections import HttpSettings
from flowlog.streams.serdes.published import PartType
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.topology.graph.nodes import StoreNode
from flowlog.streams.topology.graph.type_forms import TypeForm, misread_fields
from flowlog.streams.topology.identity.state_forms import form_change, has_narrower_keys
from flowlog.web.client import open_request

TIMEOUT_S: Final = 2.0
_NUMBER_FORMATS: Final = ("int", "float")
"""Numbers are written as JSON writes them."""


class _ListedIndex(msgspec.Struct, frozen=True):
    """An index or a ranking in a `ListedTable`."""

    name: str


class ListedTable(msgspec.Struct, frozen=True):
    """A table as `GET /v1/tables` lists it. Its types are those that readers see; see `PartType`."""

    name: str
    kind: str
    key: str
    value: str
    partition_count: int = 0
    key_type: Any = None
    value_type: Any = None
    indexes: tuple[_ListedIndex, ...] = ()


class _Tables(msgspec.Struct, frozen=True):
    """The answer of `GET /v1/tables`."""

    tables: tuple[ListedTable, ...]


class TableListing:
    """The tables that one worker has, as far as the client may read them."""

    def __init__(self, tables: tuple[ListedTable, ...], graph: Mapping[str, Any]) -> None:
        """`graph`: the worker's topology; see `topology.describe`."""
        self.tables = {table.name: table for table in tables}
        self.graph = graph
        self._misfits: dict[StoreNode, str] = {}

    def misfit(self, node: StoreNode) -> str:
        """Why the client's table cannot read the listed one of its name; "" if it can."""
        if node not in self._misfits:
            self._misfits[node] = next(_misfits(self.tables[node.name], node), "")
        return self._misfits[node]


def fetch_listing(
    access: HttpSettings, address: str, app: str, known: TableListing | None
) -> TableListing | str:
    """A worker's tables, or the reason for failure. If they are unchanged, the result is `known`.

    Raises:
        AccessError: the worker refuses the client.
    """

    def get(path: str, kind: Any) -> Any:
        with open_request(
            access, address, "GET", path, timeout_s=TIMEOUT_S, keeps_connection=True
        ) as response:
            body = response.read()
        if response.status != 200:
            raise ConnectionError(body[:500].decode(errors="replace"))
        return msgspec.json.decode(body, type=kind)

    try:
        tables = get("/v1/tables?types=true", _Tables).tables
        if known is not None and tables == tuple(known.tables.values()):
            return known
        graph = get("/v1/topology", dict[str, Any])
    except (OSError, msgspec.MsgspecError) as error:
        return f"its worker {address} does not respond: {error}"
    if graph.get("app") != app:
        return f"{address} is a worker of {graph.get('app')}, not {app}"
    return TableListing(tables, graph)


def window_in(graph: Mapping[str, Any], table: str) -> dict[str, Any]:
    """The fields of a table's window in a described topology, without its retention."""
    [store] = (store for store in graph["stores"] if store["name"] == table)
    fields = (store["window"] or {}).items()
    window = {name: value for name, value in fields if not name.startswith("retention")}
    as_sent: dict[str, Any] = msgspec.json.decode(msgspec.json.encode(window, enc_hook=str))
    return as_sent


def _misfits(table: ListedTable, node: StoreNode) -> Iterator[str]:
    """The differences that would fail every row, or give a default in place of its data."""
    if (table.kind == "window") != (node.window is not None):
        yield "only one of them has windows"
    try:
        key = PartType.from_json(table.key_type)
        value = PartType.from_json(table.value_type)
    except ValueError:
        yield "its worker runs a newer release of flowlog, whose types this one cannot read"
        return
    own_key = node.state_key_serde
    own_value = node.result_serde
    listed = _form(key, table.key, value, table.value)
    own = _form(PartType.of(own_key), own_key.name, PartType.of(own_value), own_value.name)
    if change := form_change(listed, own):
        yield change
    if has_narrower_keys(listed, own) or (
        key.format == PartType.of(own_key).format and not _has_same_keys(key, own_key)
    ):
        yield f"keys changed from {table.key} to {own_key.name}"
    own_form = TypeForm.of_type(own_value.data_type())
    yield from misread_fields(TypeForm.of_type(value.type), own_form, may_narrow=True)


def _has_same_keys(listed: PartType, own: Serde[Any]) -> bool:
    """Whether equal keys have equal bytes. For that, their fields must have the same order too."""
    fields = (
        [(path, form.kinds) for path, form in TypeForm.of_type(data_type).fields.items()]
        for data_type in (listed.type, PartType.from_json(PartType.of(own).to_json()).type)
    )
    return next(fields) == next(fields)


def _form(key: PartType, key_name: str, value: PartType, value_name: str) -> str:
    """The formats of keys and values, for `form_change`. A user's own serde is known by its name."""
    key_format = key_name if key.format == "other" else key.format
    value_format = value_name if value.format == "other" else value.format
    if value_format in _NUMBER_FORMATS:
        value_format = "json"
    return " ".join(text.replace(" ", "") for text in (key_format, value_format))
