"""What a task gives a node of the app's graph to build its operator, the object that runs the step.

A *stage* is a step that buffers rows, such as a table, a join or an async step.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Protocol

from flowlog.streams.functions.context import Ctx, Send
from flowlog.streams.functions.signatures import Parameter
from flowlog.streams.operators.event_sourcing.sealed_events import Keyring
from flowlog.streams.operators.operator import Operator
from flowlog.streams.operators.rows import OnFailure, OnRetraction
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.state.store import Store

if TYPE_CHECKING:
    from .base import Node, OperatorNode


class StepHeartbeat(Protocol):
    """The interface that lets the worker act between two calls of the app's functions.

    See `runtime.steps.heartbeat`.
    """

    is_due: bool

    def beat(self) -> None: ...

    def before(self, function: Callable[[Any, Any], Any]) -> Callable[[Any, Any], Any]: ...

    def before_each[T](self, results: Iterable[T]) -> Iterator[T]: ...

    def before_serde[T](self, serde: Serde[T]) -> Serde[T]: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class StepContext:
    """The stores, settings and callbacks that a task gives one step to build its operator.

    now_ms: the step's time as of the last commit; -1 before any record.
    goes_on: whether the step goes on after a record has failed.
    expects_records: whether records in flight may still need the current rows of the task's tables.
    may_split_causes: whether a commit may come between the results of one record; `ctx.id` may count them.
    has_event_ids: whether `ctx.id` goes by the event for the events that an aggregate decides now.
    time_before_loop: the time that its records have reached, if the task's time waits for its
        results; else -1. See `topology.analysis.loops`.
    partition_of: returns the partition of a key in a topic.
    is_repartitioned: whether `flowlog app repartition` may have moved keys.
    new_ctx: makes an `fl.Ctx` that shows keys of this serde.
    resource: returns the object for a parameter `fl.Resource[T]`.
    keyring: returns the secrets of an erasable aggregate, given its name and their topic.
    topic_ids: of the app's topics; "" where the cluster has none.
    stores: the task's, by name.
    delays_ms: `Stage.delay_ms` of each of the task's stages.
    list_paths: where earlier types of its state had lists; see `former_lists`.
    """

    app: str
    partition: int
    now_ms: int
    cache_entries: int
    goes_on: bool
    on_failure: OnFailure
    send: Send
    new_ctx: Callable[[Serde[Any]], Ctx]
    resource: Callable[[Parameter], Any]
    heartbeat: StepHeartbeat
    wall_clock: Callable[[], int]
    expects_records: Callable[[], bool]
    partition_of: Callable[[str, bytes], int]
    topic_ids: Mapping[str, str]
    stores: Mapping[str, Store]
    delays_ms: Mapping[Node, int | None]
    keyring: Callable[[str, str], Keyring]
    operators: Callable[[OperatorNode], Operator]
    has_one_partition: bool
    """Whether all the task's records come from one partition of the app's input."""
    is_repartitioned: bool = False
    list_paths: Collection[str] = ()
    on_retraction: OnRetraction = lambda *_: None
    time_before_loop: Callable[[], int] = lambda: -1
    has_event_ids: Callable[[], bool] = lambda: True
    may_split_causes: Callable[[], bool] = lambda: True

    def operator_of[OperatorT: Operator](
        self, node: OperatorNode, kind: type[OperatorT]
    ) -> OperatorT:
        """The operator of another step or store of the task, which must be of this kind."""
        operator = self.operators(node)
        assert isinstance(operator, kind), node.name
        return operator
