"""Opens a worker's `@app.resource` objects, such as clients, hands them to functions, and closes them."""

from __future__ import annotations

import inspect
import logging
from collections.abc import Callable, Sequence
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    asynccontextmanager,
    contextmanager,
)
from typing import Any, Final

from flowlog.errors import first_cause
from flowlog.streams.errors import ResourceError
from flowlog.streams.functions.signatures import Function, Parameter
from flowlog.streams.records import UNSET
from flowlog.streams.topology.graph.resources import DeclaredResource, find_resource

log: Final = logging.getLogger("flowlog.streams.tasks")


class OpenResources:
    """The `@app.resource` objects of one worker.

    `open` and `close` run in one asyncio task, as cancel scopes around a `yield` require.
    """

    def __init__(self, declared: Sequence[DeclaredResource] = ()) -> None:
        self._declared = declared
        self._values: dict[str, Any] = {}
        self._closers: list[tuple[str, AsyncExitStack]] = []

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
                raise ResourceError(
                    resource.name, "cannot be opened", first_cause(error)
                ) from error

    async def _open(self, resource: DeclaredResource, stack: AsyncExitStack) -> Any:
        if resource.fake is not UNSET:
            return resource.fake
        given = resource.function(*(self._values[name] for name in resource.needs))
        if not resource.yields:
            return await given if inspect.iscoroutine(given) else given
        manager = given  # It is one already under `@contextmanager`.
        if inspect.isasyncgen(given):
            manager = asynccontextmanager(lambda: given)()
        elif inspect.isgenerator(given):
            manager = contextmanager(lambda: given)()
        if isinstance(manager, AbstractAsyncContextManager):
            return await stack.enter_async_context(manager)
        return stack.enter_context(manager)

    async def close(self) -> ResourceError | None:
        """Close all in reverse order, also if some raise. Log those, and return the first."""
        failures = []
        while self._closers:
            name, stack = self._closers.pop()
            try:
                await stack.aclose()
            except Exception as error:
                failures.append(ResourceError(name, "has failed", first_cause(error)))
                log.error("%s", failures[-1], exc_info=error)
        return next(iter(failures), None)
