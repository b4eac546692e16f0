"""Web console: one `Context` for each person, so that nobody gets an answer from another person's cache.

A `Context` holds the Kafka clients and caches that work with one login.
"""

from __future__ import annotations

import threading
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from flowlog.base.background import in_background
from flowlog.client.access.people import UNRESTRICTED, Actor, Person
from flowlog.client.errors import NOT_ALLOWED
from flowlog.client.settings import ClientSettings
from flowlog.errors import FlowlogError
from flowlog.registry.server.store import Store
from flowlog.web.gate import Caller

from .context import Context

CONTEXTS_MAX: Final = 32
"""Each has a sampler and connections. The one that was used longest ago makes room."""


class Contexts:
    """A cache that keeps a `Context` for each person.

    Thread-safe. A person's context closes when the login ends or has been idle.
    """

    def __init__(
        self, settings: ClientSettings, mode: str, workers: Sequence[str], schemas: Store | None
    ) -> None:
        """See `MountedConsole`."""
        self.mode = mode
        self.settings = settings = replace(settings, http=settings.http.without_login())
        self._workers = workers
        self._schemas = schemas
        self._own = Person(settings) if settings.http.admits_users else UNRESTRICTED
        self._open: dict[Actor, Context] = {}
        self._lock = threading.Lock()
        self._is_closed = False
        self._diff_lock = threading.Lock()

    def of(self, caller: Caller) -> Context:
        """The caller's context.

        It does not block. The token's holder gets the rights of the console's own login.

        Raises:
            FlowlogError: NOT_ALLOWED if there is no such login; NOT_READY after `close`.
        """
        if caller.actor is UNRESTRICTED:
            if self.settings.lacks_user:
                message = "this console has no login of its own, so its token has no rights"
                raise FlowlogError(message, code=NOT_ALLOWED, hint="log in with your own user")
            caller.actor = self._own
        actor = caller.actor
        with self._lock:
            if self._is_closed:
                raise FlowlogError("the console is stopping", code="NOT_READY")
            context = self._open.pop(actor) if actor in self._open else self._new(actor)
            self._open[actor] = context
            surplus = list(self._open)[:-CONTEXTS_MAX]
        for oldest in surplus:
            self._release(oldest)
        return context

    def close(self) -> None:
        with self._lock:
            contexts = self._open.values()
            self._open = {}
            self._is_closed = True
        for context in contexts:
            context.closing.set()
        for context in contexts:
            context.close()
        if isinstance(self._own, Person):
            self._own.close()

    def _new(self, actor: Actor) -> Context:
        settings = self.settings
        if isinstance(actor, Person):
            settings = actor.settings
            actor.on_close[self] = partial(self._release, actor)
        context = Context(
            settings, self.mode, self._workers, threading.Event(), actor, self._schemas
        )
        context.diff_lock = self._diff_lock
        return context

    def _release(self, actor: Actor) -> None:
        with self._lock:
            context = self._open.pop(actor, None)
        if context is not None:
            in_background(context.close, "flowlog-console")
