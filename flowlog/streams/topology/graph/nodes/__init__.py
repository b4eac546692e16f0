"""The steps of an app as the user wrote them: a graph, before it is cut into tasks."""

from flowlog.streams.operators.rows import How

from .as_of import AsOfJoinNode
from .base import (
    FunctionNode,
    Node,
    OperatorNode,
    ScheduleNode,
    SideStoreNode,
    StoreNode,
    UserStateNode,
)
from .calling import CONCURRENCY, CallingNode
from .decider import CommandIdsNode, DeciderNode, EventFilterNode
from .folds import (
    ExpiringFoldNode,
    FoldNode,
    KeyedFoldNode,
    Regrouping,
    TableKeyNode,
    WindowedFoldNode,
    WindowRowsNode,
    regrouping_of,
)
from .frames import FrameNode
from .joins import (
    ForeignKeyJoinNode,
    HistoryNode,
    JoinInputNode,
    StreamJoinNode,
    SubscribeNode,
    SubscriptionsNode,
    TableJoinNode,
    connect_join,
)
from .sources import GlobalTableNode, RouterNode, SourceNode, TableSourceNode, source_topics
from .stateful import StatefulNode, StateMapNode
from .stateless import FilterNode, KeyNode, MapNode, MergeNode, OutboxNode, SinkNode
from .step_context import StepContext

__all__ = [
    "CONCURRENCY",
    "AsOfJoinNode",
    "CallingNode",
    "CommandIdsNode",
    "DeciderNode",
    "EventFilterNode",
    "ExpiringFoldNode",
    "FilterNode",
    "FoldNode",
    "ForeignKeyJoinNode",
    "FrameNode",
    "FunctionNode",
    "GlobalTableNode",
    "HistoryNode",
    "How",
    "JoinInputNode",
    "KeyNode",
    "KeyedFoldNode",
    "MapNode",
    "MergeNode",
    "Node",
    "OperatorNode",
    "OutboxNode",
    "Regrouping",
    "RouterNode",
    "ScheduleNode",
    "SideStoreNode",
    "SinkNode",
    "SourceNode",
    "StateMapNode",
    "StatefulNode",
    "StepContext",
    "StoreNode",
    "StreamJoinNode",
    "SubscribeNode",
    "SubscriptionsNode",
    "TableJoinNode",
    "TableKeyNode",
    "TableSourceNode",
    "UserStateNode",
    "WindowRowsNode",
    "WindowedFoldNode",
    "connect_join",
    "regrouping_of",
    "source_topics",
]
