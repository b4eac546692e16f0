"""`app.view(...)`: compiles an SQL query into steps of the app, and marks them as the view's."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from typing import Any

from flowlog.errors import ConfigError
from flowlog.streams import on_error as policies
from flowlog.streams.api.app_core import AppCore
from flowlog.streams.api.stream import Stream
from flowlog.streams.api.table import Table
from flowlog.streams.errors import RUN_CELLS_AGAIN, TopologyError
from flowlog.streams.on_error import OnError
from flowlog.streams.serdes.resolve import serde_for
from flowlog.streams.serdes.serde import BYTES
from flowlog.streams.topology.graph.names import checked_name
from flowlog.streams.topology.graph.nodes import Node, OperatorNode, StoreNode
from flowlog.streams.topology.graph.nodes.base import ViewPart
from flowlog.streams.topology.graph.nodes.sources import source_topics
from flowlog.streams.topology.graph.time_readers import without_local_times
from flowlog.streams.topology.upkeep.failed_rows import is_packed_row

from .building import clock, over, table_over, time_joins, unnest  # noqa: F401  # They add steps.
from .building.builder import Builder
from .building.results import add_result
from .building.values import RowType
from .building.windows import add_open_windows
from .expressions import Call, Functions, UnsupportedSqlError
from .expressions.errors import nested_too_deeply
from .expressions.rounding import new_rounding
from .over_plan import TableOver
from .plan import Query, Scan
from .plan_text import plan_text
from .reading.queries import Reader
from .reading.scopes import Scope
from .reading.syntax import parse
from .rewrites import rewritten
from .rewrites.empty_totals import empty_row_of, with_empty_totals_excused
from .rewrites.late_failures import with_late_failures
from .rewrites.totals import causes_of
from .sources import Source, find_source, named_steps, steps_before, steps_of, with_guessed_time
from .terms import ref
from .time_plan import Timing

GivenFunctions = Iterable[Callable[..., Any]] | Mapping[str, Callable[..., Any]]
Find = Callable[[str], Source]


def add_view(
    app: AppCore,
    name: str,
    sql: str,
    *,
    value: Any,
    functions: GivenFunctions,
    keep_streams: bool,
    on_error: OnError | None,
    backfill: bool,
    partitioned: bool,
    timing: Timing,
) -> Table[Any, Any] | Stream[Any, Any]:
    """Add a view's steps to the app; see `App.view`. A refused view leaves the app as it was."""
    if checked_name(name, "view") in named_steps(app) or name in app._roots:
        raise TopologyError(
            f"{app.name} already has a step or an input named {name}",
            code="NAME_TAKEN",
            hint=f"give the view another name. {RUN_CELLS_AGAIN}",
        )
    policy = None if on_error is None else policies.checked(on_error)
    by_name = _by_name(functions)
    known_topics = set(app._topics)
    has_grace = timing.grace is not None

    def add_steps(find: Find, *, may_sort: bool = True) -> tuple[Node, list[Node]]:
        builder = Builder(app, name, keep_streams=keep_streams, has_grace=has_grace)
        with _naming(name), _new_steps(app) as added, new_rounding() as rounding:
            query = plan_of(app, sql, by_name, timing, find)
            if not may_sort and any(isinstance(node, TableOver) for node in query.plan.walk()):
                raise UnsupportedSqlError("an OVER does not go by event time", hint="")
            plan = with_empty_totals_excused(with_late_failures(query.plan), name)
            add = add_open_windows if timing.emit == "update" else add_result
            try:
                result = add(builder, replace(query, plan=plan), RowType.of(query, value))
            except UnsupportedSqlError as error:
                raise error.at(parse(sql)) from None
            steps = added()
            part = ViewPart(
                name,
                plan_text(query),
                _called(query, by_name),
                value_type=value,
                causes=causes_of(query.plan),
                empty_row=empty_row_of(query),
                has_grace=has_grace,
                is_partitioned=partitioned,
                rounding=rounding,
                only_reads=all(column.type.is_ordered for column in query.columns),
            )
            for step in steps:
                step.on_error = policy
                step.in_view = replace(
                    part,
                    bound=builder.bounds.get(step, ""),
                    time_column=_time_name(query) if step is result else "",
                    needs=builder.needs.get(step),
                    may_fail=step in builder.failing,
                )
            if backfill:
                _set_backfill(name, steps)
        if has_grace:
            _refuse_local_times(app, query)
        return result, steps

    result, steps = _guessing_times_if_needed(add_steps, partial(find_source, app), has_grace)
    if isinstance(timing.late, str) and timing.late not in known_topics:
        _fit_late_topic(steps)
    return (
        Table(app, result)
        if isinstance(result, StoreNode) and result.emits_updates
        else Stream(app, result)
    )


def _guessing_times_if_needed[T](add: Callable[..., T], find: Find, has_grace: bool) -> T:
    """Call `add` with the sources as declared, or else with guessed event times.

    A view that can do without the times of steps keeps that plan, because it may be stored.

    But an OVER that could go by such a time does, and does not keep all rows.
    """
    if not has_grace:
        return add(find)

    def guess(name: str) -> Source:
        return with_guessed_time(find(name))

    for finder, may_sort in (find, False), (guess, False), (find, True):
        with suppress(UnsupportedSqlError):
            return add(finder, may_sort=may_sort)
    return add(guess)


def plan_of(app: AppCore, sql: str, functions: Functions, timing: Timing, find: Find) -> Query:
    """The plan whose text is stored."""
    reader = Reader(find, functions, app.name)
    return rewritten(reader.query(parse(sql), Scope()), reader.namer, timing)


def _by_name(functions: GivenFunctions) -> Functions:
    if isinstance(functions, Mapping):
        named = dict(functions)
    else:
        listed = [None] if callable(functions) else functions
        named = {getattr(function, "__name__", ""): function for function in listed}
    if not all(name.isidentifier() and callable(function) for name, function in named.items()):
        raise ConfigError(
            "functions= takes functions with names", hint='as in [domain], or {"domain": domain_of}'
        )
    return {name.lower(): function for name, function in named.items()}


def _time_name(query: Query) -> str:
    named = zip(query.names, query.columns, strict=True)
    time = query.plan.time_column if query.plan.only_grows else None
    return next((name for name, column in named if ref(column) == time), "")


def _called(query: Query, functions: Functions) -> tuple[Callable[..., Any], ...]:
    exprs = (
        part for node in query.plan.walk() for expr in node.expressions for part in expr.walk()
    )
    names = {expr.name for expr in exprs if isinstance(expr, Call) and expr.function.is_python}
    return tuple(functions[name] for name in sorted(names))


def _refuse_local_times(app: AppCore, query: Query) -> None:
    """The steps go by the records' timestamps, which must be the times that the expressions read."""
    sources = (
        node.source for node in query.plan.walk() if isinstance(node, Scan) and _is_utc(node.source)
    )
    for name in {name for source in sources for name in source_topics(source.node())}:
        if (topic := app._topics.get(name)) and topic.timestamp_of is not None:
            topic.timestamp_of = without_local_times(topic.timestamp_of)


def _is_utc(source: Source) -> bool:
    """Whether its event time cannot be read as local: it has no zone, or a view has read it as UTC."""
    if not source.time_column or source.is_time_guessed:
        return False
    views = (step.in_view for step in steps_before(source) if step.in_view)
    return source.types[source.time_column].kind == "timestamp" or not all(
        view.has_grace for view in views
    )


def _fit_late_topic(steps: list[Node]) -> None:
    """Widen the types of a new late topic if the steps that write it do not agree on them.

    The topic begins with the types of its first step's input.
    """
    writers = [step for step in steps if isinstance(step, OperatorNode) and step.late_topic]
    values = [serde for writer in writers for serde in writer.input_serdes if serde]
    topic = writers[0].late_topic
    assert topic is not None, "a view with late= has a step that goes by time"
    if any(serde.name != values[0].name or is_packed_row(serde) for serde in values):
        topic.value_serde = serde_for(dict[str, Any])
    if any(writer.parents[0].key_serde != topic.key_serde for writer in writers):
        topic.key_serde = BYTES


def _set_backfill(name: str, steps: list[Node]) -> None:
    """Mark for a backfill the stores that read the sources directly. The others follow them."""

    def reads_a_source(step: Node) -> bool:
        return any(
            parent not in steps or (not parent.has_store and reads_a_source(parent))
            for parent in step.parents
        )

    first = [step for step in steps if isinstance(step, StoreNode) and reads_a_source(step)]
    if not first:
        raise ConfigError(
            f"view {name} has no store to backfill", hint="give its sink backfill=True instead"
        )
    for store in first:
        store.backfill = True


@contextmanager
def _naming(view: str) -> Iterator[None]:
    """Put the view's name before a refusal."""
    try:
        yield
    except UnsupportedSqlError as error:
        raise error.in_view(view) from None
    except RecursionError:
        raise nested_too_deeply().in_view(view) from None


@contextmanager
def _new_steps(app: AppCore) -> Iterator[Callable[[], list[Node]]]:
    """Gives a function that lists the steps added so far. An exception takes them out again."""
    roots = dict(app._roots)
    rekeyed = dict(app._rekeyed_tables)
    before = set(steps_of(app))

    def added() -> list[Node]:
        states = (child for step in before if step.events for child in step.children)
        old = {*before, *app._roots.values(), *app._rekeyed_tables.values(), *states}
        return [step for step in steps_of(app) if step not in old]

    try:
        yield added
    except BaseException:
        for step in before:
            step.children[:] = [child for child in step.children if child in before]
        app._roots = roots
        app._rekeyed_tables = rekeyed
        raise
    finally:
        app._changed()
