"""The base classes of the nodes in an app's graph, each of which is one step.

A node states facts about itself. The compiler and the runtime ask for these, and never for its class.

A new kind of step extends `OperatorNode`, or `StoreNode` if it has state. It overrides the facts in
which it differs, and `build`. One with state also has to `declare_rows`.

*Changing rows* are the additions and retractions of rows that steps exchange, as in SQL views. A *pane*
is a key's partial aggregate for a slice of time that overlapping windows share.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterator, Sequence
from copy import copy
from dataclasses import dataclass, field, is_dataclass, replace
from functools import cached_property, lru_cache
from hashlib import sha256
from typing import Any, Final

from flowlog.streams.errors import StateError, TopologyError
from flowlog.streams.functions.signatures import Form, Function
from flowlog.streams.on_error import OnError
from flowlog.streams.operators.group_fold import GroupFold
from flowlog.streams.operators.operator import Operator, Results, Table
from flowlog.streams.operators.partial_aggregates import Combiner, PartialAggregate
from flowlog.streams.operators.schedule import Schedule
from flowlog.streams.operators.steps.parked_records import PARKED
from flowlog.streams.operators.steps.timers import key_of_timer
from flowlog.streams.records import UNSET
from flowlog.streams.serdes.round_trip import plain_json_reader, with_round_trips
from flowlog.streams.serdes.serde import BYTES, Serde
from flowlog.streams.serdes.shapes import without_shape
from flowlog.streams.serdes.typed_json import type_name
from flowlog.streams.serdes.windowed import START_BYTES
from flowlog.streams.state.entry import unpack_value
from flowlog.streams.state.layout import (
    PARTITION,
    Expiry,
    LogForm,
    RowKind,
    StoreLayout,
    row_per_key,
)
from flowlog.streams.state.store import Store, StoreReader
from flowlog.streams.topology.graph import wiring
from flowlog.streams.topology.graph.declarations import Declaration, running_declarations
from flowlog.streams.topology.graph.former_lists import (
    DequePlace,
    deque_places,
    has_deques,
    with_former_lists,
)
from flowlog.streams.topology.graph.indexes import TableIndex
from flowlog.streams.topology.graph.migrations import StateMigration, chained
from flowlog.streams.topology.graph.table_rows import repeatable
from flowlog.streams.topology.graph.topics import Topic
from flowlog.streams.windows.keys import SPAN_BYTES
from flowlog.streams.windows.kinds import SessionWindow, WindowKind
from flowlog.streams.windows.panes import MergedWindows, Panes
from flowlog.streams.windows.stored import find_windows

from .facts import CodeFacts, EventFacts, FoldFacts, KeyingFacts, PairingFacts, RowFacts, TimeFacts
from .step_context import StepContext

_TIMELESS: Final = TimeFacts()
SORT_FIRST: Final = 'put .in_order(grace="{grace}", name="...") before it, after any by'
"""See `Node.order_remedy`. `OrderWatch` fills in the grace."""


@dataclass(frozen=True, slots=True)
class RecordNeeds:
    """The conditions that a record's key and time must meet in a step of an SQL view.

    It would count other records differently than SQL does, so they fail.

    earliest_ms: an earlier record belongs to a window that starts before 1970.
    """

    has_key: bool = False
    earliest_ms: int = 0

    def error_of(self, key: bytes | None, time_ms: int) -> ValueError | None:
        """The error for a record that does not meet the needs; None if it does."""
        if key is None and self.has_key:
            return ValueError(
                "the record has no key, and _key alone cannot be a NULL group: write"
                " WHERE _key IS NOT NULL, or group by coalesce(_key, ...)"
            )
        if time_ms < self.earliest_ms:
            return ValueError(
                f"the event time {time_ms} ms is in a window that starts before 1970, which a view"
                f" cannot have: use times from {self.earliest_ms} ms on"
            )
        return None


@dataclass(eq=False)
class ViewRounding:
    """The setting for how one SQL view rounds floats to decimal digits.

    All its steps share this object.

    A row must be retracted as it was added. So before a worker processes any, `choose_rounding`
    switches each view to the rounding of its stored state.

    is_exact: it rounds as DuckDB does.
    is_used: its query rounds floats.
    """

    is_exact: bool = True
    is_used: bool = False

    undigested_fields = ("is_exact",)  # The worker's choice is no edit of the code.


@dataclass(frozen=True, slots=True)
class ViewPart:
    """The metadata of a step that belongs to an SQL view.

    The step's functions are generated, so code changes are judged by this instead.

    plan: the text of the view's whole plan, with the version of its format.
    functions: the user's functions that the view calls.
    bound: for a step with a store, what limits its size, in words.
    value_type: the class of the view's rows, if it has one.
    time_column: for the last step of a stream, the column that is its event time; "" if there is none.
    needs: what the step asks of each record, if anything.
    causes, empty_row: see `Source` in `flowlog.views`.
    has_grace: the view goes by event time.
    may_fail: the step takes changing rows, and its expressions can fail for some.
    only_reads: the view shows no list, struct or JSON, which a later step could change. Its
        functions get copies.
    is_partitioned: the user has asked not to gather the view in one task.
    """

    view: str
    plan: str
    functions: tuple[Callable[..., Any], ...] = ()
    bound: str = ""
    value_type: Any = None
    time_column: str = ""
    needs: RecordNeeds | None = None
    causes: tuple[str, ...] = ()
    empty_row: tuple[tuple[str, Any], ...] = ()
    has_grace: bool = False
    may_fail: bool = False
    only_reads: bool = False
    is_partitioned: bool = False
    rounding: ViewRounding = field(default_factory=ViewRounding)

    @property
    def facts(self) -> list[wiring.Fact]:
        """What the state of its stores depends on."""
        if self.rounding.is_used and self.rounding.is_exact:
            return [self.fact, wiring.ExactRounding()]
        return [self.fact]

    @property
    def fact(self) -> wiring.ViewSql:
        """The fact that stands for its query."""
        return wiring.ViewSql(self.view, sha256(self.plan.encode()).hexdigest()[:12])


@dataclass(eq=False, kw_only=True)
class Node:
    """The base class of the nodes in an app's graph, each of which is one step.

    What it emits has keys and values of `key_serde` and `value_serde` (None: not known).

    window: the windows that it folds records into.
    late_topic: where its late records go; None: they are dropped and counted.
    idle_close_ms: close all its windows after so long without records; None: never.
    schedule: a second store, for its timers or the updates that it holds back.
    owner: the aggregate, if it reads one of that aggregate's own topics.
    declared_at: the user's lines that have made it.
    """

    name: str
    key_serde: Serde[Any] | None
    value_serde: Serde[Any] | None
    parents: list[Node] = field(default_factory=list)
    children: list[Node] = field(default_factory=list)
    on_error: OnError | None = None
    takes_deletes: bool = False
    """Whether its function is called with None for a record without a value."""
    window: WindowKind | None = None
    late_topic: Topic[Any, Any] | None = None
    idle_close_ms: int | None = None
    schedule: ScheduleNode | None = None
    owner: Node | None = None
    in_view: ViewPart | None = None
    key_timed: Node | None = field(default=None, repr=False)
    """The nearest step before it whose windows go by the time of each key."""
    declared_at: tuple[Declaration, ...] = field(default_factory=running_declarations, repr=False)

    # What holds for all steps of a class
    decodes_stream = False
    """Whether it reads a topic as a stream. No function has seen a record that fails here."""
    mirrors_topic = False
    """Whether it keeps the latest rows of a topic, and so needs that topic from its start."""
    has_store = False
    has_own_name = True
    """Whether a topic or a store may be named after it, so that its name must be unique."""
    is_merge = False
    is_filter = False
    is_outbox = False
    """Whether the compiler has put it before an async step, to give that a task of its own."""
    skips_deletes = False
    """Whether a record without a value ends here, unless it `takes_deletes`."""
    orders_by_commit = False
    """Whether it needs at most one change of a table's row in each commit."""
    backfill = False
    """Whether it first gets the earlier records or rows, if it is added to an app that has run."""
    is_side = False
    """Whether it only hands records to one side of the next step, a join."""
    is_clock = False
    """Whether it emits ticks. A rebuild hands the last tick to the next version."""
    takes_frames = False
    """Whether its function takes a whole batch as a frame."""
    replay_role = ""
    """See `StepInput.role`."""
    keeps_values = False
    """Whether it emits the values that it gets."""
    carries_rows = False
    """Whether it passes on each change of a table as the old and the new row."""
    emits_changes = False
    """Whether it emits `RowChange`s; see `api/row_steps.py`."""
    takes_changes = False
    """Whether it takes them."""
    emits_results = False
    """Whether it emits what a function may return, with headers, and not a table's updates."""
    expires_windows = False
    """Whether it keeps the windows that it gets as rows, until stream time passes their retention."""
    keeps_versions = False
    """Whether it is a join that gets every record of a table's topic, and not its updates."""

    def add(self, child: Node) -> None:
        """Add a downstream step. Raises as `check_key_times`."""
        child.check_key_times([*child.parents, self])
        self.children.append(child)
        child.parents.append(self)

    def check_key_times(self, parents: Sequence[Node]) -> None:
        """Raises TopologyError if it goes by stream time, behind windows that go by the time of each key."""
        own = (parent if parent.time.is_per_key else parent.key_timed for parent in parents)
        self.key_timed = table = next(filter(None, own), None)
        if table is not None and (self.time.affects_results or self.expires_windows):
            raise TopologyError(
                f"{self.public_name} goes by event time, so it would lose results of {table.name}:"
                " with time_per_key=True, those of a slow key come any time later",
                code="AFTER_TIME_PER_KEY",
                hint=f"compute it from the input of {table.name}, or leave out time_per_key=True."
                " Filters, maps, sinks and tables without window= or ttl= can follow",
            )

    def check(self) -> None:
        """Raises TopologyError if the step is not complete when the app is compiled."""

    @property
    def kind(self) -> str:
        """What `flowlog topology` calls it."""
        return "step"

    # Facts by subject. None: the subject does not apply to this step.

    @property
    def time(self) -> TimeFacts:
        return _TIMELESS

    @property
    def code(self) -> CodeFacts:
        return CodeFacts()

    @property
    def keying(self) -> KeyingFacts | None:
        return None

    @property
    def folding(self) -> FoldFacts | None:
        return None

    @property
    def pairing(self) -> PairingFacts | None:
        return None

    @property
    def rows(self) -> RowFacts | None:
        return None

    @property
    def events(self) -> EventFacts | None:
        return None

    @property
    def store(self) -> StoreNode | None:
        """The step itself, if it has a store."""
        return None

    # Records

    @property
    def read_topic(self) -> Topic[Any, Any] | None:
        """The topic that it reads, as a stream or as a table."""
        return None

    @property
    def given_serde(self) -> Serde[Any] | None:
        """The serde of the values that the next step's function gets."""
        return self.value_serde

    @property
    def buffers(self) -> bool:
        """Whether it gathers records to process them as a batch."""
        return False

    @property
    def concurrency(self) -> int:
        """How many of its calls may be in flight; 0 if the task makes them itself."""
        return 0

    @property
    def reads_values(self) -> bool:
        """Whether it needs its values decoded."""
        return True

    @property
    def used_fields(self) -> set[str] | None:
        """The fields that it reads of its values; None if it may need the values themselves."""
        return None

    @property
    def changes_key(self) -> bool:
        """Whether records may leave it with another key than they came with."""
        return False

    @property
    def is_by(self) -> bool:
        """Whether it is the `by=` of the next step, whose name it has."""
        named = (child for child in self.children if child.name == self.name)
        return self.changes_key and any(child.kind != "sink" for child in named)

    @property
    def reuses_results(self) -> bool:
        """Whether it keeps what it emits, or may emit it again: later steps must not change that."""
        return False

    @property
    def given_key_serde(self) -> Serde[Any] | None:
        """The serde of the keys that it gets."""
        return self.key_serde

    @property
    def functions(self) -> list[Function]:
        """Its functions that may ask for resources."""
        return []

    @property
    def senders(self) -> list[Callable[..., Any]]:
        """Its functions that take an `fl.Ctx`, and so may call `ctx.send`."""
        return []

    @property
    def record_function(self) -> Function | None:
        """The function that it calls for each record, if it is a step without state."""
        return None

    @property
    def passes_on(self) -> bool:
        """Whether it emits at most one record for each that it gets, and no others."""
        return False

    @property
    def written_topic(self) -> Topic[Any, Any] | None:
        """The topic that it writes, if it is a sink."""
        return None

    @property
    def sink_topics(self) -> list[Topic[Any, Any]]:
        """The topics that its results are written to."""
        return [child.written_topic for child in self.children if child.written_topic is not None]

    @property
    def runs_ahead(self) -> bool:
        """Whether it needs only a record's value, so that it may run before the task takes it."""
        return self.passes_on

    def preview(self, key: Any, value: Any) -> tuple[Any, bool, Any]:
        """Run ahead: its function's result or UNSET, whether the record goes on, and its key."""
        return UNSET, True, key

    @property
    def group_fold(self) -> GroupFold | None:
        """How it folds all records of a key and pane at once; None if it needs them one by one."""
        return None

    @property
    def selector(self) -> Callable[[Any], Any] | None:
        """Its function, if all that it does is to filter records, or to give them a new key."""
        return None

    def repeatable(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """See `table_rows.repeatable`. What a view generates by itself needs no such guard."""
        return function if self.is_generated else repeatable(self.name, function)

    @property
    def is_generated(self) -> bool:
        """Whether it belongs to a view that calls none of the user's functions."""
        return self.in_view is not None and not self.in_view.functions

    @property
    def only_reads(self) -> bool:
        """Whether nobody changes a value that it gets, so that it may share one with other such steps."""
        return self.in_view is not None and self.in_view.only_reads

    # Dead letters and backfills

    @property
    def public_name(self) -> str:
        """What the user has declared it as a part of, such as its view."""
        return self.name if self.in_view is None else self.in_view.view

    @property
    def takes_replays(self) -> bool:
        """Whether a replay may enter here: a failed record left no trace, and is no table's row."""
        return False

    # Tables

    @property
    def tables_read(self) -> tuple[StoreNode, ...]:
        """The tables that it looks values up in."""
        return ()

    @property
    def global_table_read(self) -> Node | None:
        """The global table that it looks values up in."""
        return None

    @property
    def history_read(self) -> StoreNode | None:
        """The store in which it looks up a table's earlier rows; see `loops`."""
        return None

    @property
    def has_history(self) -> bool:
        """Whether joins look up its earlier rows, so that each row of a key counts."""
        return any(child.keeps_versions for child in self.children)

    @property
    def follows_tables(self) -> bool:
        """Whether its rows are computed from the current rows of other tables, and go when those go."""
        return False

    @property
    def tables_of_rows(self) -> list[StoreNode]:
        """The stores whose rows it regroups or copies."""
        tables: list[StoreNode] = []
        for parent in self.parents:
            if parent.store:
                if self.carries_rows or parent.emits_changes:
                    tables.append(parent.store)
            elif parent.carries_rows or parent.emits_changes:
                tables += parent.tables_of_rows
        return tables

    @property
    def reads_old_rows(self) -> bool:
        """Whether it needs the row of a retraction, and not only its identity."""
        return True

    @property
    def right_side(self) -> Node | None:
        """For a join by key, the step that gives its right side."""
        return None

    @property
    def window_of_rows(self) -> WindowKind | None:
        """The kind of windows, if its rows are windows: see `WindowedTable.to_table`."""
        return None

    @cached_property
    def window_bytes(self) -> int:
        """How many bytes at the end of the keys that it gets are the times of earlier windows."""
        sizes = [0]
        for parent in self.parents:
            if parent.changes_key:
                continue
            size = SPAN_BYTES if isinstance(parent.window, SessionWindow) else START_BYTES
            sizes.append(parent.window_bytes + (0 if parent.window is None else size))
        return max(sizes)

    @property
    def side_stores(self) -> list[SideStoreNode]:
        """Its stores, except the one that has its name."""
        return []

    # Order

    @property
    def follows_merge(self) -> bool:
        """Whether its records come by several ways, so that they may overtake each other."""
        return len(self.parents) > 1 or any(parent.follows_merge for parent in self.parents)

    @property
    def has_held_input(self) -> bool:
        """Whether an earlier step, in any task, may keep its records beyond a commit."""
        return any(parent.time.holds_results or parent.has_held_input for parent in self.parents)

    @property
    def needs_order(self) -> bool:
        """Whether its results may depend on the order of a key's records."""
        return self.time.measures_gaps

    @property
    def order_remedy(self) -> str:
        """What to do if a key's records reach it out of the order of time; "" if that does no harm."""
        return ""

    @property
    def sorted_by(self) -> Node | None:
        """The sorter, if it is sure to emit in that step's order, and a key's equal times together."""
        return None

    @property
    def emits_updates(self) -> bool:
        """Whether it emits the rows of a table as they change."""
        return False

    @property
    def emits_on_close(self) -> bool:
        """Whether it emits each window once, when the window closes."""
        return False

    # What later steps may leave out. Behind a step that states nothing, they leave out nothing.

    @property
    def emits_latest_rows(self) -> bool:
        """Whether only a key's latest result counts, so that it may replace an earlier one that waits."""
        return False

    @property
    def may_flush_early(self) -> bool:
        """Whether its operator may be flushed several times before a commit, to emit its updates sooner."""
        return False

    @property
    def keeps_records_whole(self) -> bool:
        """Whether each of its results stands alone, and is not one of several parts of a record.

        A view behind such steps may stay partitioned, because no commit can show half a record.
        """
        return self.passes_on


@dataclass(eq=False, kw_only=True)
class FunctionNode(Node):
    """A step that calls a user function and emits its results."""

    function: Function
    emits_results = True

    @property
    def code(self) -> CodeFacts:
        return CodeFacts(self.function)

    @property
    def changes_key(self) -> bool:
        return self.function.key_type is not UNSET

    @property
    def reuses_results(self) -> bool:
        return self.function.form is Form.GENERATOR

    @property
    def functions(self) -> list[Function]:
        return [self.function]

    @property
    def senders(self) -> list[Callable[..., Any]]:
        return [function.call for function in self.functions if function.takes_context]


@dataclass(eq=False, kw_only=True)
class OperatorNode(Node):
    """A step that is run by an object of its own (an `Operator`), and not by generated code.

    It gets `Record`s if it `emits_results`, and else `Row`s.
    """

    follows_rows = False
    """Whether a `JoinInputNode` tells it only which keys of a table have changed."""
    keyless_advice = "set a key in the producer"
    """What to do about records that it drops because they have no key."""

    def build(self, context: StepContext) -> Operator:
        """Make its operator for one task."""
        raise NotImplementedError

    def log_form(self, context: StepContext) -> LogForm | None:
        """For its store in one task; see `StoreLayout.log_form`."""
        return None

    @property
    def buffers(self) -> bool:
        return True

    @property
    def input_serdes(self) -> Sequence[Serde[Any] | None]:
        """The serde of the values on each of its sides."""
        return (self.parents[0].value_serde if self.parents else None,)

    @property
    def changes_values(self) -> bool:
        """Whether it may change or keep a value that it gets, so that a shared one is copied."""
        return self.emits_results

    @property
    def emits_deletes(self) -> bool:
        """Whether its updates may be tombstones."""
        return True

    def emitter(self, then: Callable[[Results], None]) -> Callable[[Results], None]:
        """The function that takes its operator's results, given the one that runs the next steps."""
        return then


@dataclass(eq=False, kw_only=True)
class StoreNode(OperatorNode, ABC):
    """A step with a store of its own; `name` is the store's.

    state_key_serde: of the keys in the store, where `key_serde` may be windowed.
    ttl_ms: keys expire after this long without a change; None: never.
    backfilled_outputs: the topics that first get its existing rows.
    keeps_rows: its rows are those of the table that it is derived from, unchanged.
    indexes: its indexes and rankings, by name.
    first_key: for a fold behind a repartition topic, a key that has a row even before any input.
    """

    state_key_serde: Serde[Any]
    state_serde: Serde[Any]
    ttl_ms: int | None = None
    backfill: bool = False
    backfilled_outputs: set[str] = field(default_factory=set)
    keeps_rows: bool = False
    own_migrations: list[StateMigration] = field(default_factory=list)
    indexes: dict[str, TableIndex] = field(default_factory=dict)
    first_key: bytes | None = None

    has_store = True
    has_keys = True
    """Whether its rows belong to keys, so that an erasure has to visit it."""
    has_user_keys = False
    """Whether its store has keys of a type that the user chose, and may change."""
    rename_advice = 'name="{}"'
    """What keeps the state that it had under another name."""

    @property
    def is_table(self) -> bool:
        """Whether the store can be queried by key; otherwise it is private to the step."""
        return True

    @property
    def emits_updates(self) -> bool:
        return self.is_table and not (self.emits_results or self.emits_on_close)

    @property
    def side_stores(self) -> list[SideStoreNode]:
        return [] if self.schedule is None else [self.schedule]

    @property
    def staged_table(self) -> StoreNode | None:
        """The table of a gathered view whose unpublished rows this store holds."""
        return None

    @property
    def combiner(self) -> Combiner | None:
        """How the writers of its `by=` make partial aggregates for it; None if it needs all their records."""
        return None

    @property
    def partial_aggregate_reader(
        self,
    ) -> Callable[[Any], list[tuple[PartialAggregate, int]]] | None:
        """See `read_partial_aggregate`. Earlier code may have had a `combiner` where it has none."""
        return None

    @property
    def result_serde(self) -> Serde[Any]:
        """The serde of the values that readers see, which may be derived from the state."""
        return self.state_serde

    @cached_property
    def shared_decode(self) -> Callable[[bytes], Any]:
        """A cached decoder of its rows.

        For the steps that `only_reads`. They get a change in turn, so it keeps one old and one new row.
        """
        return lru_cache(2)(self.result_serde.decode)

    @property
    def can_migrate(self) -> bool:
        """Whether it takes `@table.migrate`."""
        has_own_type = self.state_serde.format != "agg" and not self.keeps_rows
        return self.has_user_keys and self.is_table and has_own_type

    @property
    def migrations(self) -> list[StateMigration]:
        """What leads from the earlier types of its rows to the current one, oldest first."""
        return self.derived_from[0].migrations if self.keeps_rows else self.own_migrations

    def result_of(self, state: bytes) -> bytes:
        """Convert a stored state to the encoded value that readers see."""
        return self.plain_json(state) if self.may_have_shapes else state

    @cached_property
    def plain_json(self) -> Callable[[bytes], bytes]:
        """Converts a state that `may_have_shapes` to its plain JSON."""
        return plain_json_reader(self.state_serde, self.name)

    @cached_property
    def deque_places(self) -> list[DequePlace]:
        """The places in its states that hold deques, if the user has chosen their type."""
        return []

    @property
    def stored_serdes(self) -> Sequence[Serde[Any]]:
        """The serdes of the user's keys and values in its rows."""
        return self.state_key_serde, self.state_serde

    @property
    def may_have_shapes(self) -> bool:
        """Whether its stored states may be more than their JSON; see `shapes`."""
        return self.state_serde.format == "json"

    @property
    def served_step(self) -> Node:
        """The step whose state it holds. A key that is erased there is erased here."""
        return self

    @property
    def failing_steps(self) -> Sequence[Node]:
        """The steps whose failed rows it holds, until they are retracted or reported."""
        return ()

    @property
    def keeps_earlier_rows(self) -> bool:
        """Whether it holds the rows that its `served_step` had at earlier times."""
        return False

    @abstractmethod
    def declare_rows(self) -> StoreLayout:
        """Every kind of row that its operator writes. Read it as `layout`."""

    @cached_property
    def layout(self) -> StoreLayout:
        """Its rows, for a compiled app."""
        return replace(self.declare_rows(), window_bytes=self.served_step.window_bytes)

    def log_form(self, context: StepContext) -> LogForm | None:
        make = self.layout.log_form
        return None if make is None else make(context.stores[self.name])

    @property
    def panes(self) -> Panes | None:
        """How to read the panes that its store may have, also from earlier code."""
        return None

    @property
    def can_use_panes(self) -> bool:
        """Whether the merge of panes gives exactly the windows that its records give."""
        return False

    @property
    def uses_panes(self) -> bool:
        """Whether it stores panes. An index needs each open window as a row."""
        return self.can_use_panes and not self.indexes

    def visible(
        self, store: StoreReader, from_key: bytes = b"", to_key: bytes | None = None
    ) -> StoreReader:
        """A store in which each window of these keys is a row. With `panes`, pass a snapshot."""
        return store if self.panes is None else MergedWindows(store, self.panes, from_key, to_key)

    @property
    def ttl_expiry(self) -> Expiry:
        """For the rows that its `ttl_ms` applies to."""
        return Expiry.NEVER if self.ttl_ms is None else Expiry.WHEN_DUE

    def stored_key(self, key: bytes) -> bytes:
        """The store key for a key or a key prefix, in a table without windows."""
        return self.layout.main.begin + key

    def holds_back(self, store: Store, row_key: bytes, time_ms: int) -> bool:
        """Whether only its operator may emit this row, at a later time."""
        return False

    def expiry_time_ms(self, store: Store, row_key: bytes, time_ms: int) -> int:
        """The time by which a row's retention counts, in a store with this stream time."""
        return time_ms

    def keys_in(self, store: Store) -> Iterator[bytes]:
        """The keys in the store's order; one with several windows may come several times."""
        if self.window is not None:
            windows = find_windows(self.visible(store), self.window)
            return (window.key for _, window in windows if window is not None)
        main = self.layout.main
        return (self.layout.emitted_key(row_key) for row_key, _ in store.scan(main.begin, main.end))

    @property
    def stores_results(self) -> bool:
        """Whether a stored value is a timestamp, what readers see, and at most a shape."""
        is_own = type(self).stored_value is StoreNode.stored_value
        is_plain = self.plain_json is without_shape
        return is_own and is_plain and self.result_serde is self.state_serde

    def stored_value(self, stored: bytes) -> tuple[int, bytes]:
        """Split a stored value into its timestamp in ms and the value that readers see."""
        timestamp_ms, state = unpack_value(stored)
        return timestamp_ms, self.result_of(state)

    @property
    def given_key_serde(self) -> Serde[Any] | None:
        return self.state_key_serde

    @property
    def time(self) -> TimeFacts:
        return TimeFacts(
            has_windows=self.window is not None,
            own_delay_ms=0,
            lateness_ms=None if self.window is None else self.window.grace_ms,
            closes_when_idle=self.idle_close_ms is not None,
        )

    @property
    def store(self) -> StoreNode:
        return self

    @property
    def follows_tables(self) -> bool:
        return self.follows_rows

    @property
    def starts_from_rows(self) -> bool:
        """Whether its backfill is a scan of the rows of other tables; see `row_paths`."""
        return bool(self.derived_from)

    @property
    def has_state_type(self) -> bool:
        """Whether its values are of a type that the user has named, and may change."""
        return False

    def as_updates(self) -> StoreNode:
        """A copy whose results are any updates of its rows, deletes too."""
        return copy(self)

    @property
    def emits_old_values(self) -> bool:
        """Whether a step downstream needs a row's old value."""
        return any(child.carries_rows for child in self.children)

    @property
    def derived_from(self) -> list[StoreNode]:
        """The tables whose rows it must have seen from the beginning."""
        return [*self.tables_read, *self.tables_of_rows]

    @property
    def expiring_tables(self) -> list[StoreNode]:
        """The tables with a `ttl` that are read when a key is looked up in this one."""
        return [] if self.ttl_ms is None else [self]

    def wiring_facts(self, delay_ms: int) -> Iterator[wiring.Fact]:
        """What its stored state depends on. `delay_ms`: how far its time is behind its task's."""
        return (wiring.RowsOf(table.name) for table in self.tables_of_rows)

    def lookup(self, context: StepContext) -> Callable[..., Any]:
        """A function that returns a key's value or None, and the row's time.

        With `expiring_tables` it also takes the stream time; for a history, the record's time.
        These two return only the value.
        """
        return context.operator_of(self, Table).row_of

    def checked_serde(
        self, context: StepContext, serde: Serde[Any], *, keeps_shapes: bool = False
    ) -> Serde[Any]:
        """For values that it stores: refuses those that would not be read back as they are.

        Without `keeps_shapes`, the bytes are its results too.
        """
        checked = with_round_trips(
            serde, "value", self.name, keeps_shapes=keeps_shapes, is_output=not keeps_shapes
        )
        return context.heartbeat.before_serde(checked)

    def refusal_as_new(self, topic: str) -> StateError | None:
        """The error if it cannot be added to an app that has read this input."""
        return None


@dataclass(eq=False, kw_only=True)
class UserStateNode(StoreNode):
    """A store whose values are of a type that the user chose, and may change."""

    @property
    def has_state_type(self) -> bool:
        return True

    def check(self) -> None:
        """Order the migrations, and look for an attribute that lacks its annotation."""
        if self.own_migrations:
            self.own_migrations = chained(self.name, self.own_migrations, self.state_serde)
        if is_dataclass(self.state_serde.type):
            annotated = self.state_serde.type.__dataclass_fields__
            for name, value in vars(self.state_serde.type).items():
                is_data = isinstance(value, int | float | str | list | dict | set | None)
                if is_data and name[0].islower() and name not in annotated:
                    raise TopologyError(
                        f"{name} in the state of {self.name} has no annotation, so it is not stored",
                        code="TYPE_UNKNOWN",
                        hint=f"annotate it, as in {name}: int = 0; a constant with ClassVar",
                    )

    def columns_not_in(self, state: bytes) -> list[str]:
        """The aggregate columns added since this state was written, such as "sum ms"."""
        return []

    def first_state(self) -> Any:
        """The state of a new key; None if the step's function makes it."""
        return None

    @cached_property
    def deque_places(self) -> list[DequePlace]:
        has_any = has_deques(self.state_serde)
        return deque_places(self.state_serde, self.first_state()) if has_any else []

    def stored_serde(self, app: str, list_paths: Collection[str] = ()) -> Serde[Any]:
        """The serde for stored states, which an older version may have written.

        `list_paths`: see `StepContext`.
        """
        checked = with_round_trips(self.state_serde, "state", self.name, keeps_shapes=True)
        if list_paths:
            checked = with_former_lists(checked, self.deque_places, list_paths)
        decode = checked.decode
        migrate = "add a migration, " if self.can_migrate else ""

        def decode_stored(state: bytes) -> Any:
            try:
                return decode(state)
            except Exception as error:
                raise StateError(
                    f"table {self.name} holds a state that is not of type"
                    f" {type_name(self.state_serde.type)}: {error}",
                    code="STATE_TYPE_CHANGED",
                    hint=f"make the new type accept the old values, {migrate}or recompute: start"
                    f" the previous code of {app}, then raise the new code's version= and run flowlog app rebuild",
                    try_command=f"flowlog app rebuild APP --table {self.name}",
                ) from error

        return replace(checked, decode=decode_stored)

    def running_serde(self, context: StepContext) -> Serde[Any]:
        """`stored_serde`, for its operator."""
        return context.heartbeat.before_serde(self.stored_serde(context.app, context.list_paths))

    def needs_guard(self, context: StepContext) -> bool:
        """Whether a state must be copied before a function runs, to undo the call if it raises."""
        return context.goes_on and not self.state_serde.is_immutable


@dataclass(eq=False, kw_only=True)
class SideStoreNode(StoreNode):
    """An auxiliary state store of another step, as for its timers. It is no part of the graph.

    step: that step. The compiler sets it.
    """

    step: Node | None = field(default=None, repr=False)
    key_serde: Serde[Any] | None = None
    value_serde: Serde[Any] | None = None
    state_key_serde: Serde[Any] = BYTES
    state_serde: Serde[Any] = BYTES

    @cached_property
    def window_bytes(self) -> int:
        assert self.step is not None, f"{self.name} is not compiled"
        return self.step.window_bytes

    @property
    def served_step(self) -> Node:
        return self.step or self

    @property
    def is_table(self) -> bool:
        return False


@dataclass(eq=False, kw_only=True)
class ScheduleNode(SideStoreNode):
    """An auxiliary state store for a step's timers, or for updates that it holds back."""

    def declare_rows(self) -> StoreLayout:
        if self.served_step.folding:
            return row_per_key(Expiry.WHEN_DUE)
        return StoreLayout(
            RowKind("timer", key_of_timer, Expiry.WHEN_DUE, end=PARKED),
            others=(RowKind("parked record", PARTITION, Expiry.WHEN_DUE, PARKED),),
        )

    def build(self, context: StepContext) -> Schedule:
        return Schedule(context.stores[self.name], self.layout.main.end, context.cache_entries)
