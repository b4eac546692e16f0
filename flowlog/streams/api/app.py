"""Completes the API of an app: resources and crons, and `caught_up` and `forget` for a live app.

Its base classes declare the topics, streams and tables. `running/app.py` adds the ways to run it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import partial
from typing import TYPE_CHECKING, Any, Literal, overload

from flowlog.streams import on_error as policies
from flowlog.streams.durations import Duration
from flowlog.streams.functions.call_options import Retry, checked_options
from flowlog.streams.functions.signatures import caller_locals
from flowlog.streams.on_error import OnError
from flowlog.streams.topology.graph.resources import read_resource

from .app_joins import JoinMethods
from .app_tables import TableMethods
from .cron import CronDecorator
from .decorators import (
    BatchDecorator,
    StreamDecorator,
)
from .stream import Output, StreamLike

if TYPE_CHECKING:
    from flowlog.streams.control.commands.forget.forget_plan import ForgetStep


Order = Literal["key", "partition", "none"]


class DeclaredApp(TableMethods, JoinMethods):
    """The base class of `fl.App`, without the means to run it. `fl.App` describes the arguments."""

    # Steps

    @overload
    def stream[K, V, Written = Any](
        self,
        source: StreamLike[K, V],
        *more: StreamLike[K, V],
        to: Output[Written] | None = None,
        name: str | None = None,
        ttl: Duration | None = None,
        on_error: OnError | None = None,
        concurrency: int | None = None,
        ordered: Order | None = None,
        independent: bool = False,
        retry: Retry | None = None,
        timeout: Duration | None = None,
        rate: str | None = None,
    ) -> StreamDecorator[K, V, Written]: ...
    @overload
    def stream[Written = Any](
        self,
        source: str,
        *more: str,
        to: Output[Written] | None = None,
        name: str | None = None,
        ttl: Duration | None = None,
        on_error: OnError | None = None,
        concurrency: int | None = None,
        ordered: Order | None = None,
        independent: bool = False,
        retry: Retry | None = None,
        timeout: Duration | None = None,
        rate: str | None = None,
    ) -> StreamDecorator[str, Any, Written]: ...
    @overload
    def stream[K, V, Written = Any](
        self,
        source: StreamLike[K, V],
        *more: StreamLike[K, V],
        batch: int,
        within: Duration | None = None,
        to: Output[Written] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
        concurrency: int | None = None,
        ordered: Order | None = None,
        independent: bool = False,
        retry: Retry | None = None,
        timeout: Duration | None = None,
        rate: str | None = None,
    ) -> BatchDecorator[K, V, Written]: ...
    @overload
    def stream[Written = Any](
        self,
        source: str,
        *more: str,
        batch: int,
        within: Duration | None = None,
        to: Output[Written] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
        concurrency: int | None = None,
        ordered: Order | None = None,
        independent: bool = False,
        retry: Retry | None = None,
        timeout: Duration | None = None,
        rate: str | None = None,
    ) -> BatchDecorator[str, Any, Written]: ...
    def stream(
        self,
        source: str | StreamLike[Any, Any],
        *more: str | StreamLike[Any, Any],
        to: Output | None = None,
        name: str | None = None,
        ttl: Duration | None = None,
        on_error: OnError | None = None,
        concurrency: int | None = None,
        ordered: Order | None = None,
        independent: bool = False,
        retry: Retry | None = None,
        timeout: Duration | None = None,
        rate: str | None = None,
        batch: int | None = None,
        within: Duration | None = None,
    ) -> Any:
        """Decorate a function that is called with every value of the source, or of several.

        A plain function maps (`None` drops, `fl.Tombstone` deletes, `fl.rec` sets key, time and
        headers), a generator gives any number of values, an `async def` may wait. A function that takes
        a `polars.DataFrame` or a `pyarrow.Table` gets many records at once, as columns.

            @app.stream(orders, to="alerts")
            def large(order: Order) -> str | None:
                return f"{order.customer} has spent {order.amount}" if order.amount > 100 else None

        Args:
            source: a stream, a table's changes, a topic; or a topic's name, whose values are then
                of the type that the function takes.
            to: a topic for the results, its name, or a sink of `fl.io`.
            name: the step's name; defaults to the function's.
            ttl: forget a key's `fl.State` after this long in stream time without a record, e.g.
                "7d", and each entry of an `fl.StateMap` that has not been set or changed for so long.
            on_error: this step's error policy; defaults to the app's.
            concurrency: how many calls run at a time in one worker: for an `async def` 16 unless
                given, for a plain function 1. A plain function runs in threads if it has this
                option, `retry`, `timeout`, `rate` or `batch`.
            ordered: which of its calls run one after the other: those of one "key" (the default),
                those of one "partition", or "none". With state, it is always "key".
            independent: nothing has to wait for the call of another key. Results leave as their calls
                end, and other readers of the input go on. A batch takes records of all the worker's
                partitions, and one that fails is called again in parts, to find the bad record.
            retry: `fl.retry(5, backoff="200ms")` calls it again before `on_error` applies.
            timeout: an attempt that takes longer fails with a `TimeoutError`.
            rate: the most attempts that the whole app makes, as "120/s", "500/m" or "10/5s".
            batch: call it with an `fl.Batch` of at most so many values of one partition. It returns
                None, or a list with a result for each value.
            within: how long a batch that is not full waits for more records; by default it does not.
        """
        if on_error is not None:
            policies.checked(on_error)
        options = checked_options(
            concurrency=concurrency,
            ordered=ordered,
            independent=independent,
            retry=retry,
            timeout=timeout,
            rate=rate,
            batch=batch,
            within=within,
        )
        sources = (source, *more)
        for given in sources:
            self._check_source(given, "@app.stream(topic)")
        return StreamDecorator(self, sources, to, name, on_error, options, ttl=ttl)

    def resource[F: Callable[..., Any]](self, function: F) -> F:
        """Decorate a function that opens something for steps to share, such as an HTTP client.

        Each worker calls it once, when it starts. It may be async. If it yields the object, the code
        after the `yield` runs when the worker ends. A parameter `fl.Resource[T]` gets the resource
        whose result is annotated as T; among several, the one that has the parameter's name.

            @app.resource
            def prices() -> dict[str, int]:
                return {"tea": 3}

            @app.stream(orders)
            def priced(order: Order, prices: fl.Resource[dict[str, int]]) -> int:
                return order.amount * prices.get(order.item, 0)

        Raises:
            ConfigError: it has a parameter other than earlier resources.
            TopologyError: its result is not annotated, or its name is taken.
        """
        self._resources.append(read_resource(function, caller_locals(1), self._resources))
        self._changed()
        return function

    def cron[Written = Any](
        self,
        expression: str,
        *,
        tz: str = "UTC",
        to: Output[Written] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
    ) -> CronDecorator[Written]:
        """Decorate a function that is called on a schedule, by one of the app's workers.

        It takes no value, and may be a generator or an `async def`. Its results are a stream; each
        has the cron's name as its key and the tick as its time, which is also `ctx.timestamp`. Of
        several ticks that were missed, only the latest runs.

            @app.cron("0 * * * *", to="reminders")
            def hourly() -> str:
                return "check the stock"

        Args:
            expression: minute, hour, day, month and weekday; a sixth field in front is the second.
            tz: the time zone of the expression, such as "Europe/Berlin".
            to, name, on_error: as in `stream`.

        Raises:
            ConfigError: an invalid expression or time zone.
        """
        return CronDecorator(self, expression, tz=tz, to=to, name=name, on_error=on_error)

    # Use

    async def caught_up(self, *, timeout: Duration = "1m", sinks: bool = True) -> None:  # noqa: ASYNC109 - it names what is missing
        """Wait until all that was written to the app's topics before this call is processed and committed.

        That includes what it leads to in repartition topics and in the app's own inputs, and the
        windows that it closes. For those it may wait until partitions have been silent for the app's
        `wait`. The default of ten seconds does not count against the timeout.
        It first waits until each `fl.io.files` source has read the files that this process sees,
        and until the tables have written the rows that a resync has asked for.
        Input that keeps coming does not hold it up, so call it to read your own `send` or `execute`.

        Args:
            sinks: also wait until the sinks have written it, which may take a batch's time.

        Raises:
            ClientError: TIMED_OUT; the message names the partitions that are behind.
        """
        from flowlog.streams.connection import calls

        calls.refuse_in_step("app.caught_up()", "it would wait for itself")
        await calls.caught_up(self._connection(), self._live_queries(), timeout, sinks=sinks)

    async def forget(
        self,
        key: object,
        *,
        tables: Collection[object] | None = None,
        dry_run: bool = False,
        timeout: Duration = "5m",  # noqa: ASYNC109 - it names what is missing
    ) -> list[ForgetStep]:
        """Erase a key's rows, windows, timers and dead letters for good, also from the tables' sinks.

        Returns the plan: what happens to each table, and where bytes remain. Each entry has
        `action`, `kind`, `name` and `detail`.

        Args:
            tables: tables, aggregates or names of steps. By default all whose keys have this type.
            dry_run: only return the plan.

        Raises:
            StateError: CANNOT_FORGET; nothing has changed.
            ClientError: TIMED_OUT; the workers still erase the key.
        """
        import anyio.to_thread

        from flowlog.streams.connection import calls, forgetting

        calls.refuse_in_step("app.forget()", "it would wait for itself")
        run = partial(forgetting.forget, self._connection(), key, tables, timeout, dry_run=dry_run)
        return await anyio.to_thread.run_sync(run, abandon_on_cancel=True)
