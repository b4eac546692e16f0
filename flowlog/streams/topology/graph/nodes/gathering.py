"""The two kinds of store that the compiler adds to the views' task; see `passes/gathering.py`."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from flowlog.streams.operators.gathering.inbox import INBOX_LAYOUT, Inbox
from flowlog.streams.operators.gathering.staged_rows import STAGED_ROWS_LAYOUT, StagedRows
from flowlog.streams.serdes.serde import BYTES, Serde
from flowlog.streams.state.layout import StoreLayout
from flowlog.streams.topology.graph.topics import Exchange

from .base import SideStoreNode, StoreNode
from .step_context import StepContext


@dataclass(eq=False, kw_only=True)
class InboxNode(StoreNode):
    """The step that unpacks the commit batches of the gather topic.

    Its children are the steps that read the exchanges.
    """

    exchanges: tuple[Exchange, ...]
    key_serde: Serde[Any] | None = BYTES
    value_serde: Serde[Any] | None = BYTES
    state_key_serde: Serde[Any] = BYTES
    state_serde: Serde[Any] = BYTES

    kind = "inbox"
    is_table = emits_deletes = has_keys = False

    def declare_rows(self) -> StoreLayout:
        return INBOX_LAYOUT

    def build(self, context: StepContext) -> Inbox:
        ids = {
            exchange.name: context.topic_ids.get(exchange.changelog, "")
            for exchange in self.exchanges
        }
        return Inbox(context.stores[self.name], ids)


@dataclass(eq=False, kw_only=True)
class StagedRowsNode(SideStoreNode):
    """An auxiliary store for the rows that a view's table has yet to publish."""

    table: StoreNode

    @property
    def staged_table(self) -> StoreNode:
        return self.table

    def declare_rows(self) -> StoreLayout:
        return STAGED_ROWS_LAYOUT

    def build(self, context: StepContext) -> StagedRows:
        table = self.table
        stores = context.stores
        return StagedRows(
            stores[self.name], stores[table.name], table.stored_value, table.result_serde.decode
        )
