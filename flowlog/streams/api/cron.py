"""The `@app.cron` decorator, which calls a function on a schedule, on one of the app's workers.

It adds an empty topic of one partition, a clock, and an ordinary step.

The worker that is assigned the partition runs the clock.
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import Awaitable, Callable, Iterator
from typing import TYPE_CHECKING, Any, overload

from flowlog.errors import ConfigError
from flowlog.streams import on_error as policies
from flowlog.streams.functions.signatures import (
    Function,
    annotations_of,
    caller_locals,
    read_function,
)
from flowlog.streams.on_error import OnError
from flowlog.streams.operators.steps.cron_schedule import CronSchedule
from flowlog.streams.records import Rec
from flowlog.streams.serdes.serde import BYTES, INT, STR
from flowlog.streams.topology.graph.function_checks import check_returns
from flowlog.streams.topology.graph.names import (
    CRON_SUFFIX,
    application_id,
    checked_name,
    cron_topic,
    step_name,
)
from flowlog.streams.topology.graph.nodes.cron import CronNode

from .checked_results import Fitting, StepResult
from .stream import Output, Stream, StreamFunction

if TYPE_CHECKING:
    from .app import DeclaredApp


class CronDecorator[Written = Any]:
    """The decorator of `app.cron(expression)`, which makes a function a scheduled step."""

    def __init__(
        self,
        app: DeclaredApp,
        expression: str,
        *,
        tz: str,
        to: Output | None,
        name: str | None,
        on_error: OnError | None,
    ) -> None:
        self._app = app
        self._schedule = CronSchedule(expression, tz)
        self._to = to
        self._name = name
        self._on_error = None if on_error is None else policies.checked(on_error)

    # An `fl.Rec` is also a value, so order matters: the first matching overload wins.
    @overload
    def __call__[**P, K, R](  # type: ignore[overload-overlap]  # The narrower overload comes first, and wins.
        self, function: Fitting[P, Iterator[Rec[K, R]], P, StepResult[Written]]
    ) -> StreamFunction[P, Iterator[Rec[K, R]], K, R]: ...
    @overload
    def __call__[**P, R](
        self, function: Fitting[P, Iterator[R], P, StepResult[Written]]
    ) -> StreamFunction[P, Iterator[R], str, R]: ...
    @overload
    def __call__[**P, K, R](  # type: ignore[overload-overlap]  # The narrower overload comes first, and wins.
        self, function: Fitting[P, Awaitable[Rec[K, R] | None], P, StepResult[Written]]
    ) -> StreamFunction[P, Awaitable[Rec[K, R] | None], K, R]: ...
    @overload
    def __call__[**P, R](
        self, function: Fitting[P, Awaitable[R | None], P, StepResult[Written]]
    ) -> StreamFunction[P, Awaitable[R | None], str, R]: ...
    @overload
    def __call__[**P, K, R](  # type: ignore[overload-overlap]  # The narrower overload comes first, and wins.
        self, function: Fitting[P, Rec[K, R] | None, P, StepResult[Written]]
    ) -> StreamFunction[P, Rec[K, R] | None, K, R]: ...
    @overload
    def __call__[**P, R](
        self, function: Fitting[P, R | None, P, StepResult[Written]]
    ) -> StreamFunction[P, R | None, str, R]: ...
    def __call__(self, function: Callable[..., Any]) -> StreamFunction[..., Any, Any, Any]:
        """Add the cron.

        Raises:
            ConfigError: the function takes a value, or cannot be a step.
            TopologyError: types that do not fit.
        """
        name = checked_name(self._name or step_name(function), "cron")
        read = read_function(function, caller_locals(1))
        _check_takes_no_value(read)
        check_returns(read, wants_result=self._to is not None)
        clock = CronNode(
            name=name + CRON_SUFFIX,
            key_serde=STR,
            value_serde=INT,
            state_key_serde=BYTES,
            state_serde=BYTES,
            cron=self._schedule,
            key=name,
        )
        app = self._app
        ticks = Stream[str, int](app, clock)
        add_step = app.stream(ticks, to=self._to, name=name, on_error=self._on_error)
        step = add_step(_taking_tick(read, annotations_of(function, caller_locals(1))))
        step.__wrapped__ = function
        topic = cron_topic(application_id(app.name, app.version), clock.name)
        if topic not in app.topics:  # If it is, compiling reports the two steps of one name.
            app.topic(topic, value=bytes, partitions=1)
        app.topics[topic]._as_node().add(clock)
        return step


def _check_takes_no_value(read: Function) -> None:
    for parameter in read.parameters or ():
        if not parameter.is_injected and parameter.is_required:
            raise ConfigError(
                f"{read.name} takes {parameter.name}, but a cron has no value to pass",
                hint="the time of the tick is ctx.timestamp, with a parameter ctx: fl.Ctx",
            )


def _taking_tick(read: Function, annotations: dict[str, Any]) -> Callable[..., Any]:
    """The function as a step, which takes the tick and then what is injected."""
    function = read.call
    names = [parameter.name for parameter in read.parameters or () if parameter.is_injected]

    @functools.wraps(function)
    def step(_tick: int, *injected: Any) -> Any:
        return function(**dict(zip(names, injected, strict=True)))

    annotations = {"_tick": int, **annotations}
    parameters = [
        inspect.Parameter(name, inspect.Parameter.POSITIONAL_ONLY, annotation=annotations[name])
        for name in ("_tick", *names)
    ]
    step.__annotations__ = annotations
    step.__dict__["__signature__"] = inspect.Signature(parameters)
    return step
