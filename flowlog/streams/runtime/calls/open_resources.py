"""Opens a worker's `@app.resource` objects, such as clients, hands them to functions, and closes them.

Some plain functions need the running event loop, as `aiohttp.ClientSession()` does. Others refuse it, as
Django's ORM and `asyncio.run` do. Only a call tells them apart, so one that refuses is called again while
the loop stands still. The thread stays the same, because objects such as SQLite's are bound to it.
"""

from __future__ import annotations

import asyncio
import dis
import inspect
import logging
import traceback
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    asynccontextmanager,
    contextmanager,
)
from functools import partial
from itertools import pairwise
from typing import Any, Final

from flowlog.errors import first_cause
from flowlog.streams.errors import ResourceError
from flowlog.streams.functions.signatures import Function, Parameter
from flowlog.streams.records import UNSET
from flowlog.streams.runtime.results.failures import line_of_user
from flowlog.streams.topology.graph.resources import DeclaredResource, find_resource

log: Final = logging.getLogger("flowlog.streams.tasks")

_LOOP_REFUSALS: Final = (
    "SynchronousOnlyOperation",  # Django
    "cannot be called from a running event loop",  # asyncio.run
    "while another loop is running",  # run_until_complete
    "Already running asyncio in this thread",  # anyio.run
    "in the same thread as an async event loop",  # asgiref's async_to_sync
)


class OpenResources:
    """The `@app.resource` objects of one worker.

    `open` and `close` run in one asyncio task, as cancel scopes around a `yield` require.
    """

    def __init__(self, declared: Sequence[DeclaredResource] = ()) -> None:
        self._declared = declared
        self._values: dict[str, Any] = {}
        self._closers: list[tuple[str, AsyncExitStack]] = []
        self._outside_loop: tuple[Callable[[], Any], Future[Any]] | None = None

    def get(self, parameter: Parameter) -> Any:
        """The object for a parameter `fl.Resource[T]`."""
        return self._values[find_resource(self._declared, parameter, "a step").name]

    def bind(self, function: Function) -> Callable[..., Any]:
        """The function with its resources filled in; it takes its other arguments by position."""
        parameters = enumerate(function.parameters or ())
        places = [(at, self.get(one)) for at, one in parameters if one.is_resource]
        if not places:
            return function.call

        def call(*given: Any) -> Any:
            arguments = list(given)
            for at, resource in places:
                arguments.insert(at, resource)
            return function.call(*arguments)

        return call

    async def open(self) -> None:
        """Open all, in the order of their declaration. Call `close` afterwards in any case.

        Raises:
            ResourceError: a function raised.
        """
        for resource in self._declared:
            stack = AsyncExitStack()
            self._closers.append((resource.name, stack))
            try:
                self._values[resource.name] = await self._open(resource, stack)
            except Exception as error:
                raise _failure(resource.name, "cannot be opened", error) from error

    async def _open(self, resource: DeclaredResource, stack: AsyncExitStack) -> Any:
        if resource.fake is not UNSET:
            return resource.fake
        call = partial(self._call, resource)
        refuses_loop = False
        try:
            given, manager = call()
        except Exception as error:
            if not _is_loop_refusal(error):
                raise
            _close_unstarted_coroutines(error)
            refuses_loop = True
        if refuses_loop:
            log.info("resource %s is opened again, outside the event loop", resource.name)
            given, manager = await self._call_outside_loop(call)
        if manager is None:
            return await given if inspect.iscoroutine(given) else given
        if isinstance(manager, AbstractAsyncContextManager):
            return await stack.enter_async_context(manager)
        if refuses_loop or _names_asyncio_run(resource.function):  # Closing has no second try.
            close = partial(manager.__exit__, None, None, None)
            stack.push_async_callback(self._call_outside_loop, close)
        else:
            stack.push(manager)
        return given

    def _call(self, resource: DeclaredResource) -> tuple[Any, Any]:
        """Run what is not async. Return the result so far, and the context manager if it yields."""
        given = resource.function(*(self._values[name] for name in resource.needs))
        if not resource.yields:
            return given, None
        manager = given  # It is one already under `@contextmanager`.
        if inspect.isasyncgen(given):
            manager = asynccontextmanager(lambda: given)()
        elif inspect.isgenerator(given):
            manager = contextmanager(lambda: given)()
        if isinstance(manager, AbstractAsyncContextManager):
            return None, manager
        return manager.__enter__(), manager

    async def _call_outside_loop(self, function: Callable[[], Any]) -> Any:
        outcome = Future[Any]()
        self._outside_loop = function, outcome
        asyncio.get_running_loop().stop()
        await asyncio.sleep(0)  # This returns when the loop runs again.
        return outcome.result(timeout=0)

    def run_outside_loop(self) -> bool:
        """Call the function for which the loop has stopped, if any. Then the loop must run again."""
        if self._outside_loop is None:
            return False
        function, outcome = self._outside_loop
        self._outside_loop = None
        try:
            outcome.set_result(function())
        except BaseException as error:
            outcome.set_exception(error)
        return True

    async def close(self) -> ResourceError | None:
        """Close all in reverse order, also if some raise. Log those, and return the first."""
        failures = []
        while self._closers:
            name, stack = self._closers.pop()
            try:
                await stack.aclose()
            except Exception as error:
                failures.append(_failure(name, "has failed", error))
                log.error("%s", failures[-1], exc_info=error)
        return next(iter(failures), None)


def _failure(name: str, what: str, error: Exception) -> ResourceError:
    return ResourceError(name, what, first_cause(error), place=line_of_user(error))


def _is_loop_refusal(error: Exception) -> bool:
    """Whether the error, or one that has led to it, says that no event loop may be running."""
    text = "".join(traceback.format_exception(error, limit=0))
    return any(refusal in text for refusal in _LOOP_REFUSALS)


def _close_unstarted_coroutines(error: Exception) -> None:
    """Keep Python from warning that the argument of a refused `asyncio.run` was never awaited."""
    for frame, _ in traceback.walk_tb(error.__traceback__):
        if frame.f_globals.get("__name__", "").startswith("asyncio."):
            for value in frame.f_locals.values():
                if inspect.iscoroutine(value):
                    value.close()


def _names_asyncio_run(function: Callable[..., Any]) -> bool:
    code = getattr(inspect.unwrap(function), "__code__", None)
    names = [instruction.argval for instruction in dis.get_instructions(code)] if code else []
    return ("asyncio", "run") in pairwise(names)
